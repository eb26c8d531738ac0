//go:build linux

package machines_test

import (
	"crypto/tls"
	"fmt"
	"slices"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/kv"
)

func TestARollingUpgradeRestartsNothingAndTheNextApplyBringsTheSafeDefaults(t *testing.T) {
	t.Parallel()
	shared := map[string]string{"/mnt/backup": t.TempDir()}
	const alerts = "alert: {command: 'true'}\n"
	r := bootRack(t, 3, quickCopies+alerts, withLoopDevices, withTwoReleases(t), func(c *machinelab.Config) { c.Devices = shared })
	r.form()
	m := r.unpack("defaults.txtar")
	transcript(t, m, `
$ eventually strake status
^Cluster level: 6$
$ mkdir -p /mnt/media && echo film >/mnt/media/film && strake https `+floatingAddr+` && `+setOwnCertificate+`
$ for folder in store watch books; do fleetctl apply $folder || exit; done
$ fleetctl exec store-db -- sh -c 'echo row >/rows/first' && fleetctl exec store-web -- sh -c 'echo photo >/uploads/photo'
$ `+toRepository+`
$ eventually ./reach.sh
\Astore\ncache\nend\n\z`)
	runs := func() (all []string) {
		for _, m := range r.machines {
			all = append(all, run(t, m, "systemctl show -p Id,InvocationID 'store-*' 'watch-*' ledger ingress | sort"))
		}
		return all
	}
	before := runs()
	client := r.client(&tls.Config{InsecureSkipVerify: true})
	client.Timeout = enough // the proxies hold requests during an update
	visitors := r.startRequests(client, byName)

	transcript(t, m, `
$ ! new/strake upgrade
upgrade all machines to version 0.5.0 first
$ last/strake upgrade && new/strake upgrade --only m1
^Cluster level: 7$
$ new/strake upgrade
$ eventually strake status
^Cluster level: `+fmt.Sprint(kv.MaxLevel)+`$
^Warning: the folder /mnt/media \(.*\) is outside its project, and in no backup\n.*Backup=/mnt/media.*NoBackup=/mnt/media
^  Code: unit-has-store$
^  Code: backup-no-key$
$ eventually fleetctl volume list --fields=volume,backup
^/var/lib/ledger\s+\S+ old
^store.compose/uploads\s+\S+ old
^store_rows\s+\S+ old
$ ! fleetctl backup && ! restic -r /mnt/backup/restic -p /mnt/backup/key find film | grep /film
/mnt/media
$ strake alerts
^Alerts go to the command: true
$ ./reach.sh
\Astore\ncache\nend\n\z`)
	visitors.wantNoLoss("the upgrade")
	if got := runs(); !slices.Equal(got, before) {
		t.Errorf("the upgrade has restarted units: got the runs\n%s\nwant\n%s", got, before)
	}

	transcript(t, m, `
$ ! fleetctl diff store && ! fleetctl diff watch
^\+Admit=own$
^\+PrivatePorts=yes$
^\+Pool=auto$
^\+Store=no$
$ sed -i 's|Host: |Backup: /mnt/media, &|' store/compose.yaml && for folder in store watch books; do fleetctl apply $folder || exit; done
$ for folder in store watch books; do fleetctl diff $folder || exit; done
$ fleetctl exec store-db -- busybox cat /rows/first && fleetctl exec store-web -- busybox cat /uploads/photo /media/film
\Arow\nphoto\nfilm\n\z
$ ./reach.sh
\Aend\n\z
$ fleetctl backup && ls /var/lib/strake-pool/*/live-* && ! findmnt /mnt/media
^store_rows$
$ eventually strake status`)
	visitors.wantNoLoss("the next apply")
}
