//go:build linux

package machines_test

import (
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

func TestAMachineWithoutLoopDevicesIsNamed(t *testing.T) {
	s := bootPools(t, 1, quickCopies, func(c *machinelab.Config) { delete(c.Files, "/etc/tmpfiles.d/loop.conf") })
	transcript(t, s.unpack("copies.txtar"), `
$ ./strake up && echo Copies=1 >>wiki/wiki.container
$ ! fleetctl apply wiki
wiki.container: line 10: m1 lacks loop devices$
$ mknod /dev/loop-control c 10 237 && for i in $(seq 0 127); do mknod /dev/loop$i b 7 $i; done
$ eventually fleetctl apply -n wiki
$ fleetctl apply wiki && podman exec wiki busybox grep btrfs /proc/mounts
$ rm /dev/loop* && systemctl restart strake && sed -i '/^Image/a Environment=V=2' wiki/wiki.container
$ eventually strake status
$ fleetctl apply wiki`)
}

// useSmallDisk moves /var/lib to the file /mnt/small/disk.
const useSmallDisk = `set -e
mount --mkdir --make-private -o loop,noinit_itable /mnt/small/disk /mnt/disk
cp -ax /var/lib/. /mnt/disk
mount --rbind /var/lib/containers /mnt/disk/containers
mount --rbind /mnt/disk /var/lib`

func TestThePoolGivesAFullDiskItsSpaceBack(t *testing.T) {
	s := bootPools(t, 1, "reboot: {enabled: false}\n", func(c *machinelab.Config) {
		dir := t.TempDir()
		c.Devices["/mnt/small"] = dir
		// The file is sparse, so the files of fallocate cost the host nothing.
		out, err := exec.CommandContext(t.Context(), "mkfs.ext4", "-q", "-m", "0", "-E", "lazy_journal_init", dir+"/disk", "12G").CombinedOutput()
		if err != nil {
			t.Fatalf("mkfs.ext4: %v\n%s", err, out)
		}
	})
	m := s.unpack("copies.txtar")
	imageSize := func() int64 {
		size, err := strconv.ParseInt(strings.TrimSpace(run(t, m, "stat -c %s /var/lib/strake-pool.img")), 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		return size
	}
	run(t, m, useSmallDisk)
	transcript(t, m, `
$ ./strake up && echo Copies=1 >>wiki/wiki.container && fleetctl apply wiki && podman exec wiki sh -c 'echo one >/pages/page'
$ ln -s /var/lib/strake-pool/*/live-*/*pages/_data pages`)
	for i := range 10 {
		transcript(t, m, "\n$ eventually fallocate -l 1G pages/large"+strconv.Itoa(i)+" && sync -f pages/")
	}
	transcript(t, m, `
$ eventually fallocate -l 700M pages/large && sync -f pages/
$ eventually strake status; true
^Warning: the disk of \S+ on m1 is filling up
The pool takes \d+ MiB, and shrinks
^Warning: on m1, the pool \S+ has no room`)
	large := imageSize()

	run(t, m, "rm /root/pages/large*")
	deleted := time.Now()
	for imageSize() >= 4e9 {
		if time.Since(deleted) > 6*time.Minute {
			t.Fatalf("got an image of %d bytes, want under 4 GB", imageSize())
		}
		time.Sleep(time.Second)
	}
	took := time.Since(deleted)
	transcript(t, m, `
$ eventually ! strake status | grep 'filling up\|no room'
$ podman exec wiki busybox cat /pages/page
^one$`)
	t.Logf("the image went from %d to %d MB, and was under 4 GB after %v", large/1e6, imageSize()/1e6, took.Round(time.Second))
}
