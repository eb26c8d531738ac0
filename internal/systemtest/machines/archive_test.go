//go:build linux

package machines_test

import "testing"

func TestAnExportBringsDataBack(t *testing.T) {
	t.Parallel()
	r := bootRack(t, 3, calm)
	m1, m2 := r.machines[0], r.machines[1]
	run(t, m1, "/root/strake up")
	r.join(m2, m1)
	r.join(r.machines[2], m1)
	write(t, m1, "/root/db/db.container", dbWithVolumes)
	run(t, m2, "mkdir /srv/wal")
	run(t, m1, "fleetctl apply /root/db")
	transcript(t, m1, "\n$ eventually strake status\n^Cluster level: [5-9]")
	const list = `podman exec db sh -c 'busybox find /rows /wal -exec busybox stat -c "%n %a %u:%g" {} + | busybox sort; busybox cat /*/mine'`
	run(t, m2, `podman exec db sh -c 'for d in /rows /wal; do echo $d >$d/mine; busybox chown -R 70:71 $d; busybox chmod 750 $d; done'`)
	want := run(t, m2, list)
	transcript(t, m1, `
$ fleetctl volume export rows rows.tar && fleetctl volume export /srv/wal >wal.tar && tar -tf rows.tar
^\./mine$
$ ! fleetctl volume import --yes rows rows.tar
in use. First run: fleetctl stop db.container`)

	run(t, m2, `head -c 30M /dev/urandom >/srv/wal/big && systemd-run -u busy sh -c 'while :; do echo >>/srv/wal/mine; done'`)
	transcript(t, m1, `
$ sum=$(cksum wal.tar) && ! fleetctl volume export /srv/wal wal.tar && test "$sum" = "$(cksum wal.tar)"
would not be consistent. First run: fleetctl stop db.container`)
	run(t, m2, "systemctl stop busy")
	transcript(t, m1, `
$ fleetctl stop db.container && ! head -c 2k wal.tar | fleetctl volume import --yes /srv/wal
the tar file is incomplete
$ gzip <wal.tar | fleetctl volume import --yes /srv/wal && fleetctl start db.container && strake status
^The former ones stay there, in /srv/wal.kept-1$`)
	if got := run(t, m2, "test -s /srv/wal.kept-1/big && "+list); got != want {
		t.Errorf("after the import: got\n%swant\n%s", got, want)
	}

	r.powerOff(1)
	transcript(t, m1, `
$ eventually fleetctl volume accept --yes rows m1
$ fleetctl volume import --yes /srv/wal wal.tar
$ eventually ! strake status
volume rows is missing
$ (head -c 1024 rows.tar; sleep 4; tail -c +1025 rows.tar) | fleetctl volume import --yes rows
$ eventually podman exec db busybox true`)
	if got := run(t, m1, list); got != want {
		t.Errorf("on the other machine: got\n%swant\n%s", got, want)
	}
}
