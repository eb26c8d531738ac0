//go:build linux

package machines_test

import "testing"

func TestADeployLeavesTheFilesOfAContainer(t *testing.T) {
	m := bootPools(t, 1, "").unpack("shipped.txtar")
	transcript(t, m, `
$ ./strake up
$ fleetctl apply --compose notes && podman exec notes-app-1 sh -c 'echo production >/data/db' && ./started.sh >started

# The plan refuses.
$ echo laptop >notes/data/db && ! fleetctl apply --compose notes
data/db: a container has made or changed this file on m1: .*--overwrite

# The machine refuses a client that does not ask, and the old version runs on.
$ fleetctl cat notes-app.container >notes-app.container && printf '[X-File data/db]\nLine="laptop"\n' >>notes-app.container
$ ! fleetctl start --replace notes-app.container
notes.*/data/db; .*--overwrite
$ rm notes-app.container && ./started.sh | diff started - && podman exec notes-app-1 busybox cat /data/db
^production$

# A release fails after its container has changed a file that both versions ship.
$ rm notes/data/db && echo fail >notes/data/mode && ! fleetctl apply --compose notes
$ eventually podman exec notes-app-1 busybox cat /data/db /data/mode
^production\nrun on$
$ eventually fleetctl releases --no-legend --fields=cause,outcome notes | tail -1
^failure\s+succeeded$

# The permission is for one deploy.
$ echo run >notes/data/mode && echo laptop >notes/data/db && fleetctl apply --compose --overwrite notes
data/db: a container has made or changed this file on m1; that version moves to
$ podman exec notes-app-1 busybox cat /data/db /data/mode && fleetctl apply --compose notes
^laptop\nrun on$
^Nothing to change$
$ echo second >notes/data/db && fleetctl apply --compose notes && podman exec notes-app-1 sh -c 'echo orders >>/data/db'
$ echo third >notes/data/db && ! fleetctl apply --compose notes
data/db: a container has made or changed
$ fleetctl rollback notes && fleetctl restart notes-app.container && podman exec notes-app-1 busybox cat /data/db
^second\norders$`)
}

func TestALineThatSystemdRejectsFailsOnlyItsOwnRelease(t *testing.T) {
	m := bootPools(t, 1, "").unpack("shipped.txtar")
	transcript(t, m, `
$ ./strake up
$ fleetctl apply --compose notes
$ ! A=$(printf '\357\277\277') fleetctl apply --compose jobs
compose.yaml.* 6.*noncharacter U\+FFFF

# An earlier version has loaded such a file.
$ systemctl stop strake && printf '[Service]\nExecStart=/bin/echo \357\277\277\n' >/run/fleet/units/bad.service
$ ln -s /run/fleet/units/bad.service /run/systemd/system && systemctl daemon-reload && systemctl start strake
$ eventually test ! -e /run/fleet/units/bad.service -a ! -L /run/systemd/system/bad.service
$ eventually fleetctl releases notes
$ fleetctl restart notes-app.container

# A zone has a former name, and another one is missing on the machine.
$ A=1 fleetctl apply --compose jobs && systemctl show --property=TimersCalendar jobs-report.timer
Asia/Kolkata
$ mv /usr/share/zoneinfo/Asia/Tokyo . && sed -i s/Calcutta/Tokyo/ jobs/compose.yaml && ! A=1 fleetctl apply --compose jobs
systemd cannot read the time "\S+ \S+ Asia/Tokyo"
$ eventually systemctl is-active jobs-report.timer && systemctl show --property=TimersCalendar jobs-report.timer
Asia/Kolkata

# A first release has no way back, so it fails until the machine has the zone.
$ ! A=1 fleetctl apply --compose --name other jobs && ! A=1 fleetctl apply --compose --name other jobs
$ mv Tokyo /usr/share/zoneinfo/Asia && A=1 fleetctl apply --compose --name other jobs
$ systemctl show --property=TimersCalendar other-report.timer
Asia/Tokyo`)
}
