//go:build linux && soak

package machines_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/strakeproject/strake/kv"
)

func TestSoakAnUpgradeRestartsNothingAndLosesNoRequest(t *testing.T) {
	r := bootRack(t, 3, calm, withRelease(t, lastRelease))
	r.deployShop(3, guardedUnit)
	m := r.serveImages()
	write(t, m, "/root/notes/notes.container", "[Container]\nImage=10.77.0.1:5000/notes:latest\nRunInit=yes\nVolume=rows:/rows\n"+
		"Volume=%d/db-password:/password:ro\n[X-Fleet]\nSecrets=db-password\nMachineMetadata=hostname=m1\n")
	write(t, m, "/root/notes/job.service", "[Service]\nType=oneshot\nExecStart=/usr/bin/etcdctl mk --in-order /runs x\n[Install]\nWantedBy=multi-user.target\n[X-Fleet]\nOnce=yes\n")
	transcript(t, m, `
$ ./release.sh v1 && podman pull --quiet --authfile auth.json 10.77.0.1:5000/notes
$ `+setSecret+` && fleetctl apply notes && podman exec systemd-notes sh -c 'echo row >/rows/first'
$ ETCDCTL_API=3 etcdctl put color red && strake recovery-key >key && strake backup backup`)
	runs := func() (all []string) {
		for _, m := range r.machines {
			all = append(all, run(t, m, "systemctl show -P InvocationID 'web@*' db notes ingress | sort"))
		}
		return all
	}
	l, before := r.startClients(byPort, byName), runs()
	const whole = `
$ eventually fleetctl exec notes -- busybox cat /rows/first /password
\Arow\nhunter2\z
$ ETCDCTL_API=3 etcdctl get color && etcdctl ls /runs | wc -l
\Acolor\nred\n1\n\z`
	transcript(t, m, `
$ new/strake upgrade --only m1 && strake status
^Cluster level: 7$
$ new/strake upgrade
$ eventually strake status
^Cluster level: `+fmt.Sprint(kv.MaxLevel)+`$
$ eventually sh -c "fleetctl status notes | grep Image:.10.77.0.1:5000/notes@sha256:"
$ eventually tar --xattrs --xattrs-include='*' -cP /var/lib/containers/storage/volumes/rows | grep -qa trusted.strake`+whole)
	if l.wantNoLoss("upgrade"); !slices.Equal(runs(), before) {
		t.Errorf("the upgrade has restarted units: got the runs %q, want %q", runs(), before)
	}
	transcript(t, m, `
$ fleetctl apply shop && fleetctl apply notes && fleetctl application list
# This apply writes the safe defaults, and so replaces the containers.
^notes\s
^shop\s`+whole)
	l.wantNoLoss("the next apply")
	r.powerOff(1)
	r.powerOff(2)
	transcript(t, m, "\n$ strake leave --force && strake restore --key-file key backup"+whole)
}
