//go:build linux && soak

package machines_test

import (
	"context"
	"fmt"
	"os/exec"
	"testing"
	"time"
)

// stutter lets the device work for a moment every four seconds. The quick requests of that moment can bring the
// average below a second, so eight writers always wait. With lazytime, they wait in the device, not for the journal.
const (
	stutter = `mount -o remount,lazytime /upper && for i in 1 2 3 4 5 6 7 8; do
	put="dd if=/dev/zero of=/upper/load$i bs=4k count=1 oflag=direct conv=notrunc status=none"
	$put && sync /upper/load$i && systemd-run -u load$i sh -c "while $put; do sleep 0.5; done" || exit
done && systemd-run -u stutter sh -c 'while fsfreeze -f /lower; do sleep 4; fsfreeze -u /lower; done'`
	endStutter = "systemctl stop stutter; fsfreeze -u /lower; systemctl stop 'load?.service'" // it may be thawed already
)

// diskFault has the commands that begin and end a fault, and patterns for what the status says meanwhile.
type diskFault struct{ name, begin, end, problem, role string }

// Each fault gets a new cluster, in which m1 leads the store and the engine, and watches its own member.
func TestSoakOfASlowAndAHungDisk(t *testing.T) {
	for _, fault := range []diskFault{
		{"slow disk", stutter, endStutter, "is slow", "member"},
		{"hung disk", "fsfreeze -f /lower", "fsfreeze -u /lower", "does not answer", `member \(down\)`},
	} {
		t.Run(fault.name, fault.test)
	}
}

// The state of m1 is on a file system in an image. That image is on a second one. While the second is frozen, the
// device of the first completes no write.
func (fault diskFault) test(t *testing.T) {
	r := bootRack(t, 3, "reboot: {enabled: false}\n")
	bad, m := r.machines[0], r.machines[1]
	pid, err := bad.PID()
	ok(t, err)
	run(t, bad, "mknod /dev/loop-control c 10 237 && for i in $(seq 0 63); do mknod /dev/loop$i b 7 $i; done")
	for _, disk := range [][3]string{{"/var/lib/containers/lower", "2G", "/lower"}, {"/lower/upper", "1G", "/upper"}} {
		ok(t, exec.Command("mkfs.ext4", "-q", fmt.Sprint("/proc/", pid, "/root", disk[0]), disk[1]).Run())
		run(t, bad, fmt.Sprintf("mkdir -p %[2]s && mount -o loop %[1]s %[2]s", disk[0], disk[2]))
	}
	run(t, bad, "cp -ax /var/lib/. /upper && mount --rbind /var/lib/containers /upper/containers && mount --rbind /upper /var/lib")
	t.Cleanup(func() {
		_, _ = bad.Run(context.Background(), "", "sh", "-c", endStutter)
	})
	r.deployShop(3, guardedUnit)
	l := r.startClients(byPort, byName)
	begin := time.Now()
	run(t, bad, fault.begin)
	transcript(t, m, "\n$ eventually etcdctl set /beat 1; ! strake status\n^Problem: m1 cannot write: the disk of /var/lib/strake "+fault.problem)
	t.Logf("%s: reported after %.0f s", fault.name, time.Since(begin).Seconds())
	write(t, m, "/root/new.service", "[Service]\nExecStart=/bin/sleep infinity\n[X-Fleet]\nPrefer=hostname=m1\n")
	transcript(t, m, `
$ sleep 6 && fleetctl start new.service && fleetctl list-units --fields=unit,host,active
^new.service\s+m[23]\s+active
$ ! strake status
^m1 .* `+fault.role)
	t.Log(run(t, m, "strake status; true"))
	run(t, bad, fault.end)
	r.awaitGreen(m)
	l.wantNoLoss(fault.name)
	r.lives()
}
