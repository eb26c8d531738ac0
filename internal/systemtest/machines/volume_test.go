//go:build linux

package machines_test

import (
	"strings"
	"testing"
)

func TestAMachineWithDataCanBeRetired(t *testing.T) {
	s := bootSite(t, 3, calm)
	s.form()
	m, old := s.unpack("volumes.txtar"), s.machines[1]
	run(t, old, "mkdir /srv/shop")
	run(t, m, "fleetctl apply /root/shop")
	const list = `podman exec db sh -c 'busybox find /rows /data /shop -exec busybox stat -c "%n %a %u:%g %Y" {} + | busybox sort; busybox cat /*/mine'`
	s.on("db", `podman exec db sh -c 'busybox rm /data/seed; for d in /rows /data /shop; do echo $d >$d/mine; busybox chown -R 70:71 $d; busybox chmod 750 $d; done'`, "")
	want := strings.Join(strings.Fields(run(t, old, list)), " ")
	transcript(t, old, `
$ ! strake leave
fleetctl volume move \S+ MACHINE`)
	transcript(t, m, `
$ ! fleetctl drain m2 && fleetctl uncordon m2
fleetctl volume move \S+ MACHINE
$ curl -sk -w '%{http_code}' https://10.77.0.2:49153/strake/v1/volume
403$
$ mount -t tmpfs -o size=1m small /srv && ! fleetctl volume move systemd-rows m1 && umount /srv
the target needs \d+ MiB in /srv, and has 1 MiB free
$ mount -t tmpfs -o size=1g,nr_inodes=3 small /srv && ! fleetctl volume move systemd-rows m1 && test -z "$(ls -A /srv)" && umount /srv
the target needs \d+ inodes in /srv, and has 2 free`)
	s.on("app", "cat /var/lib/app/starts", "m2")

	// The data outgrows the target after the first check, so the units stop and return.
	const dropIn = "/etc/systemd/system/app.service.d"
	run(t, old, "touch -r /srv/shop /root/stamp && mkdir -p "+dropIn+
		` && printf '[Service]\nExecStopPost=+/usr/bin/fallocate -l 8M /srv/shop/big\n' >`+dropIn+"/grow.conf && systemctl daemon-reload")
	transcript(t, m, `
$ mount -t tmpfs -o size=132m small /srv && ! fleetctl volume move systemd-rows m1 && test -z "$(ls -A /srv)" && umount /srv
the target needs 136 MiB in /srv, and has 132 MiB free`)
	run(t, old, "rm "+dropIn+"/grow.conf /srv/shop/big && touch -r /root/stamp /srv/shop && systemctl daemon-reload")
	transcript(t, m, `
$ fleetctl volume move systemd-rows m1 && podman volume ls -q --filter label=team=shop
^An old copy stays on m2: podman volume systemd-rows$
^An old copy stays on m2: /srv/shop$
^systemd-rows$`)
	s.on("db", list, want)
	run(t, m, "fleetctl volume move /srv/shop m2")
	run(t, m, "fleetctl volume move db.container/data m1")
	run(t, old, "strake leave && test -s /srv/shop/mine && test -s /srv/shop.kept-1/mine")
	s.on("db", list, want)
	s.on("app", "cat /var/lib/app/starts", "m2 m2 m1 m2 m1")
	transcript(t, m, `
$ sed -i s,localhost/web,localhost/typo, shop/db.container && id=$(podman ps -q) && ! fleetctl apply shop && test $id = $(podman ps -q)
the image localhost/typo does not exist`)
}
