//go:build linux

package machines_test

import "testing"

func TestNoUnitStartsWithoutTheDataThatTheClusterHas(t *testing.T) {
	s := bootSite(t, 3, calm)
	s.form()
	m := s.unpack("olddata.txtar")
	fill := func(machine int, volume, text string) {
		run(t, s.machines[machine], "podman volume create "+volume+" && echo "+text+" >$(podman volume inspect -f '{{.Mountpoint}}' "+volume+")/row")
	}
	fill(2, "old_rows", "old")
	fill(1, "notes", "older")
	fill(2, "notes", "newer")
	for _, machine := range s.machines { // the lab has no NFS, and Podman takes a volume that exists
		run(t, machine, "podman volume create nas_files")
	}
	transcript(t, m, `
$ podman volume create old_rows
$ eventually strake status
$ fleetctl apply ledger && fleetctl volume list
^/var/lib/ledger\s+m2\s
^plain\s+m2\s
$ ! fleetctl drain m2 && fleetctl uncordon m2
fleetctl volume move \S+ MACHINE
$ fleetctl volume move /var/lib/ledger m1 && cat /var/lib/ledger/rows
^m2\nm1$
$ mkdir photos && echo photo >photos/a && tar -C photos -c . | fleetctl volume import --new --machine m3 old.compose/uploads
$ fleetctl apply old && fleetctl volume list
^old_rows\s+m3\s
$ ! fleetctl start notes.container && test -z "$(fleetctl list-unit-files | grep notes)"
notes.container: line 5: notes has files on m2, m3: choose one with MachineMetadata=hostname=m2 in \[X-Fleet\]
$ echo MachineMetadata=hostname=m3 >>notes.container && fleetctl start notes.container
$ fleetctl apply nas && fleetctl cat nas-web.container && strake status
^AtMostOnce=yes$
^nas\s.*none, data on the network$`)
	transcript(t, s.machines[2], `
$ podman exec old-db-1 busybox cat /rows/row /uploads/a && podman exec notes busybox cat /www/row
\Aold\nphoto\nnewer\n\z`)

	s.powerOff(2)
	transcript(t, m, `
$ eventually ! strake status
$ ! fleetctl apply --name second old
second_rows would start empty, but m3 may have the data
$ fleetctl apply --name second --start-empty old`)
}
