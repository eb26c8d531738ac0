//go:build linux

package machines_test

import (
	"os/exec"
	"path"
	"testing"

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

// diaryProject has a service that is not root. Its volume has the owner of the folder in the image.
const diaryProject = `
services:
  web:
    image: localhost/web
    init: true
    restart: always
    user: "70"
    command: [sh, -c, "echo start >>/rows/starts && exec busybox sleep 1d"]
    volumes: [rows:/rows]
    x-fleet: {HealthGrace: 1s}
volumes: {rows: {driver_opts: {o: "uid=70"}}}
`

const diaryFiles = "/var/lib/containers/storage/volumes/diary_rows/_data"

// openDiary deploys diaryProject without any option for its data.
func openDiary(t *testing.T, machines int, adjust ...func(*machinelab.Config)) (*site, *machinelab.Machine) {
	s := bootPools(t, machines, quickCopies, adjust...)
	for _, m := range s.machines {
		run(t, m, makeImage)
	}
	if machines == 1 {
		run(t, s.machines[0], "cd /root && ./strake up")
	} else {
		s.form()
	}
	write(t, s.machines[0], "/root/diary/compose.yaml", diaryProject)
	run(t, s.machines[0], "cd /root && fleetctl apply diary")
	m := s.machines[s.indexOf("diary-web")]
	transcript(t, m, "\n$ stat -fc %T "+diaryFiles+"\n^btrfs$") // so no test fills another disk
	return s, m
}

// The files of fallocate cost the host nothing.
func TestAVolumeFillsTheDiskAndGivesItBack(t *testing.T) {
	_, m := openDiary(t, 1, func(c *machinelab.Config) { c.Disk = "12G" })
	const gibibytesFree = "echo $(($(stat -fc '%a*%S' "
	transcript(t, m, `
$ `+gibibytesFree+diaryFiles+`) >> 30)) && `+gibibytesFree+`/var/lib/containers) >> 30))
\A5\n6$
$ cd `+diaryFiles+`; i=0; while fallocate -l 100M large$i; do i=$((i+1)); sleep 0.1; done; echo $((i/10)) thousand MiB
^10 thousand MiB$
$ eventually ! strake status
^Problem: m1 has a full pool: its disk has no more room
$ etcdctl set /store has-room && podman run --rm localhost/web busybox true
$ rm `+diaryFiles+`/large*
$ eventually test $(stat -c %s /var/lib/strake-pool.img) -lt 7000000000
$ eventually strake status
$ podman exec diary-web-1 busybox cat /rows/starts
\Astart$`)
}

func TestAVolumeIsAtItsUsualPathAlsoWithoutStrake(t *testing.T) {
	s, m := openDiary(t, 1)
	const starts = "tar -C /var/lib/containers/storage/volumes -c diary_rows | tar -xO diary_rows/_data/starts | wc -l"
	transcript(t, m, `
$ `+starts+`
^1$
$ eventually grep rbind /var/lib/strake-pool.fstab
$ fleetctl stop diary-web && { podman system prune --force --volumes; ! podman volume exists diary_rows; }
$ fleetctl start diary-web
$ eventually test $(`+starts+`) = 2
$ systemctl disable strake
$ eventually ! strake status
^Problem: m1 would start no unit after a reboot: strake.service is disabled\n.*systemctl enable strake$
$ mv /etc/systemd/system/strake.service . && sync`) // the lab starts the service by a kernel parameter
	s.powerOff(0)
	s.powerOn(0)
	transcript(t, m, `
$ systemctl start multi-user.target && ! systemctl is-active strake && `+starts+`
^2$
$ echo by-hand >>`+diaryFiles+`/starts && mv strake.service /etc/systemd/system && systemctl enable --now strake
$ eventually test $(`+starts+`) = 4
$ eventually strake status
$ fleetctl application destroy --yes --data diary
$ eventually ! ls -d /var/lib/containers/storage/volumes/diary* /var/lib/strake-pool.fstab /etc/systemd/system/strake-pool.service 2>/dev/null | grep .
$ ! findmnt | grep diary`)
}

// failWrites lets the disk of a machine refuse the writes of its pool.
func failWrites(t *testing.T, m *machinelab.Machine) (mend func()) {
	image := m.BelowOverlay("/var/lib/strake-pool.img")
	ok(t, exec.CommandContext(t.Context(), "chattr", "+i", image).Run())
	return func() { ok(t, exec.CommandContext(t.Context(), "chattr", "-i", image).Run()) }
}

func TestAPoolHealsAfterFailedWritesAndHasACopyByDefault(t *testing.T) {
	s, m := openDiary(t, 3)
	transcript(t, m, `
$ eventually fleetctl volume list --no-legend --fields=copies | grep current
$ echo before >>`+diaryFiles+`/starts && sync -f `+diaryFiles)
	mend := failWrites(t, m)
	transcript(t, m, `
$ ! { echo lost >>`+diaryFiles+`/starts && sync -f `+diaryFiles+`; }
$ eventually strake status | grep 'has a broken pool'
$ eventually strake status | grep 'Wait until Strake has mounted the pool again'`)
	mend()
	transcript(t, m, `
$ eventually podman exec diary-web-1 busybox cat /rows/starts | xargs | grep -x 'start before start'
$ eventually strake status
$ eventually `+allCopied)
	_, holder := s.placesOf(m, "diary_rows")
	transcript(t, s.machines[holder], `
$ cat /var/lib/strake-pool/*/snap-*/diary_rows/_data/starts | tail -3 | xargs
^start before start$`)
}

// releaseWithLinks is 0.5.0.
const releaseWithLinks = "55badb36"

func TestAnUpgradeBringsMountsAndCopiesWithoutARestart(t *testing.T) {
	s, m := openDiary(t, 3, withRelease(t, releaseWithLinks))
	const run = "systemctl show -P InvocationID diary-web"
	transcript(t, m, "\n$ test -L "+path.Dir(diaryFiles)+" && "+run+" >before")
	transcript(t, s.machines[0], "\n$ new/strake upgrade")
	transcript(t, m, `
$ eventually tar -C /var/lib/containers/storage/volumes -c diary_rows | tar -xO diary_rows/_data/starts | grep start
$ eventually grep rbind /var/lib/strake-pool.fstab
$ eventually fleetctl volume list --no-legend --fields=copies | grep current
$ `+run+` | cmp before
$ podman exec diary-web-1 sh -c 'echo later >>/rows/starts' && fleetctl restart diary-web && xargs <`+diaryFiles+`/starts
^start later start$
$ eventually strake status`)
}
