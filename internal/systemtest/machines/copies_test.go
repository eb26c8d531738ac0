//go:build linux

package machines_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

const quickCopies = "machine: {ttl: 30s, copy-interval: 2s}\nreboot: {enabled: false}\n"

// withLoopDevices lets a machine mount images, also after a reboot. All machines share the devices of the kernel.
func withLoopDevices(c *machinelab.Config) {
	nodes := "c /dev/loop-control 0600 - - - 10:237\n"
	for i := range 128 {
		nodes += fmt.Sprintf("b /dev/loop%d 0600 - - - 7:%[1]d\n", i)
	}
	c.Files["/etc/tmpfiles.d/loop.conf"] = machinelab.File{Content: nodes}
	c.TempDir = "/var/tmp" // the default may be in memory
	c.Disk = "32G"         // a pool takes half of the free space
}

// bootPools boots machines that can have pools, and that share the folder /mnt/backup.
func bootPools(t *testing.T, n int, config string, adjust ...func(*machinelab.Config)) *site {
	t.Parallel()
	shared := t.TempDir()
	s := newSite(t, n, func(c *machinelab.Config) {
		withLoopDevices(c)
		c.Files["/etc/strake.yaml"], c.Devices = machinelab.File{Content: config}, map[string]string{"/mnt/backup": shared}
		for _, f := range adjust {
			f(c)
		}
	})
	t.Cleanup(func() {
		for i, m := range s.machines {
			if t.Failed() {
				log, _ := m.Run(context.Background(), "", "sh", "-c", "journalctl -o short-precise -u strake -n 40 | cut -c-300; ls /var/lib/strake-pool/*; strake status; true") // it may be off
				t.Logf("m%d:\n%s", i+1, log)
			}
		}
	})
	return s
}

// allCopied succeeds when no holder lacks the writes that were made before it.
const allCopied = "sleep 3 && fleetctl volume list --output json >/tmp/list && grep -q holders /tmp/list && ! sed '/\"backup\"/,/}/d' /tmp/list | grep 'lacks\\|filling'"

func TestDataWithCopiesSurvivesItsMachine(t *testing.T) {
	s := bootPools(t, 3, quickCopies)
	s.form()
	m := s.unpack("copies.txtar")
	run(t, s.machines[1], "mkdir /srv/shop && echo old >/srv/shop/old")
	const read = "podman exec db busybox cat /rows/mine /data/mine /shop/mine /shop/old /data/seed /app.conf"
	add := func(word string) {
		s.on("db", "podman exec db sh -c 'for d in /rows /data /shop; do echo "+word+" >>$d/mine || exit; done'", "")
	}
	want := func(words string) string { return strings.Repeat(words+" ", 3) + "old grown second" }
	run(t, m, "fleetctl cordon m1 && fleetctl apply /root/shop")
	s.on("app", "cat /var/lib/app/starts /srv/shop.before-pool/old", "m2 old") // the first start is in the pool
	add("a")
	transcript(t, m, `
$ echo grown >shop/data/seed && echo second >shop/app.conf && fleetctl apply shop
$ eventually fleetctl volume list
^rows\s+m2\s.*m3 \(current
$ fleetctl volume export rows | tar -xO ./mine
^a$
$ ! fleetctl volume failover -y rows
m2 is up, and has the data`)
	add("b")
	run(t, m, "fleetctl drain m2 && fleetctl uncordon m2")
	s.on("db", "hostname && "+read, "m3 "+want("a b"))
	awaitOutput(t, s.machines[1], "ls /var/lib/strake-pool/* /srv | grep -c '^live\\|^kept\\|^shop$'; true", "0")

	add("c")
	transcript(t, m, "\n$ eventually "+allCopied)
	run(t, s.machines[2], "systemctl kill --kill-whom=main -s STOP strake && podman exec db sh -c 'echo unsent >>/rows/mine'")
	s.powerOff(2)
	transcript(t, m, `
$ eventually ! strake status
^Problem: volume \S+ has failed over at .*: it lacks what was written on m3 after
^  This covers all of these volumes: .*, rows\b
^db.container .* active on m2 +working`)
	s.on("db", read, want("a b c"))
	add("d")
	s.powerOn(2)
	transcript(t, m, `
$ eventually fleetctl volume list
^\w+\s+m3\s.*with the writes after
^rows\s+m2\s.*m3 \(current
$ kept=$(fleetctl volume list | awk '/writes after/ {print $1}') && fleetctl volume restore rows --kept $kept --to /mnt/backup/kept && xargs </mnt/backup/kept/rows/mine && fleetctl volume forget --yes --kept $kept
^a b c unsent$
$ eventually strake status
$ curl -s --unix-socket /run/fleet.sock http://m1/metrics
^strake_copy_age_seconds.*machine="m3",volume="rows"`)

	// Podman forgets the volume, and stops before its files.
	run(t, s.machines[1], "fleetctl stop app.service db.container && ! podman volume prune -f && fleetctl start db.container app.service")
	s.on("db", read, want("a b c d"))
	transcript(t, s.machines[1], `
$ rm /var/lib/strake-pool.img
$ eventually ! strake status
^Problem: m2 cannot write: the image of its pool is deleted
$ fleetctl destroy app.service db.container && strake leave`)
	transcript(t, m, `
$ fleetctl volume export rows | tar -xO ./mine | xargs
^a b c d$`)
}

func TestAClusterReturnsFromItsRepository(t *testing.T) {
	s := bootPools(t, 2, quickCopies)
	m, fresh := s.unpack("copies.txtar"), s.machines[1]
	const read = "podman exec wiki busybox cat /pages/page /files/logo | xargs"
	transcript(t, m, `
$ ./strake up && echo Pool=no >>wiki/wiki.container && fleetctl apply wiki
$ podman exec wiki sh -c 'echo one >/pages/page' && sed -i s/Pool=no/Copies=1/ wiki/wiki.container
$ mv /usr/sbin/mkfs.btrfs . && systemctl restart strake
$ eventually ! fleetctl apply -n wiki
wiki.container: line 10: m1 lacks btrfs-progs$
$ mv mkfs.btrfs /usr/sbin && systemctl restart strake
$ eventually fleetctl apply -n wiki
$ fleetctl apply wiki && strake status
^Warning: volume .+ gets no backups
$ strake recovery-key >/mnt/backup/key && strake backup --to /mnt/backup/restic && date '+%F %T' >first && sleep 1
$ podman exec wiki sh -c 'echo two >>/pages/page' && strake backup --now && fleetctl volume list
old, tested
$ sed -i '/^Image/a Environment=V=2' wiki/wiki.container && fleetctl apply wiki
$ podman exec wiki sh -c 'echo three >>/pages/page' && fleetctl volume restore --yes systemd-pages --at "$(cat first)" && `+read+`
^WARNING: wiki.container has changed since then
^one logo$
$ eventually fleetctl volume list
former data
$ fleetctl volume restore --yes systemd-pages --kept $(fleetctl volume list | awk '/former data/ {print $1}') && `+read+`
^one two three logo$
$ mkdir new && echo imported >new/logo && fleetctl stop wiki.container && tar -C new -c . | fleetctl volume import --yes wiki.container/files && fleetctl start wiki.container
$ strake backup --now`)
	s.powerOff(0)
	transcript(t, fresh, `
$ restic -r /mnt/backup/restic -p /mnt/backup/key restore latest --tag systemd-pages --target plain && xargs <plain/systemd-pages/_data/page
^one two three$
$ ./strake restore --from /mnt/backup/restic --key-file /mnt/backup/key && ! strake status
go on with the last backup: fleetctl volume restore
$ ! strake backup --now && ! fleetctl volume restore --all
m1 must be off
$ fleetctl volume restore --all --yes && podman volume ls -q --filter label=team=wiki && `+read+`
^systemd-pages$
^one two three imported$
$ mkdir -p wiki/files && echo logo >wiki/files/logo && printf '[Volume]\nLabel=team=wiki\n' >wiki/pages.volume`)
	write(t, fresh, "/root/wiki/wiki.container", "[Container]\nImage=localhost/web\nContainerName=wiki\nRunInit=yes\nVolume=pages.volume:/pages\nVolume=./files:/files\n[X-Fleet]\nHealthGrace=1s\nPool=no\n")
	transcript(t, fresh, `
$ fleetctl apply wiki && ! podman exec wiki busybox grep btrfs /proc/mounts && `+read+`
^one two three imported$
$ fleetctl volume restore systemd-pages --to /root/old && xargs <old/systemd-pages/page
^one two three$`)
}
