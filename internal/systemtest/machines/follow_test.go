//go:build linux

package machines_test

import "testing"

func TestTheStatusAndTheJournalFollowAnApplication(t *testing.T) {
	s := bootPools(t, 3, quickCopies)
	s.form()
	m := s.unpack("follow.txtar")
	transcript(t, m, `
$ fleetctl cordon m1 && fleetctl apply shop && fleetctl apply wiki
$ systemd-run -u follow -p StandardOutput=file:/root/lines -p StandardError=file:/root/errors fleetctl journal -f --lines=-1 --output short-precise shop
$ eventually strake status
\AAPPLICATION +WORKS +URL +SURVIVES ITS MACHINE +BACKUP$
^shop +yes +- +yes, loses last writes +none$
^wiki +yes +\*:8080 +yes +no data$
^  shop: m3 would go on with its copy of volume
$ strake recovery-key >/root/key && strake backup --to /mnt/backup/restic && strake backup --now && strake status
^shop +yes .* \d+[sm] old, current$
$ fleetctl drain m2 && strake status
# Only data goes to a drained machine, as the last resort.
^shop +yes +- +yes, loses last writes
^  shop: m2 would go on with its copy
^wiki +yes +\*:8080 +no
^  wiki: wiki.container would find no place without m3: m1 is cordoned; m2 is draining$
$ fleetctl uncordon m2
$ eventually grep ' m3 .*: tick 9$' lines
$ eventually strake status
^shop +yes +- +yes, loses last writes`)

	run(t, s.machines[2], "journalctl --sync")
	s.powerOff(2)
	transcript(t, m, `
$ eventually grep ': tick 9$' lines | awk '{print $4}' | xargs
^m2 m3 m2$
$ eventually ! strake status
^shop +yes +- +by command
^wiki +yes +\*:8080 +no
^  shop, wiki: without m2, the store would lose its quorum`)
	s.powerOn(2)

	// The followed journal has the same lines as a later read. Only those of the lost machine may be late.
	transcript(t, m, `
$ fleetctl stop db.container
$ eventually fleetctl journal --grep tick --output short-precise shop >all && grep ' m3 ' all >/dev/null && diff <(grep -v ' m3 ' all) <(grep tick lines | grep -v ' m3 ')
$ eventually test -z "$(comm -23 <(sort all) <(sort lines))$(sort lines | uniq -d)"
$ grep -v ' m3 ' lines | awk '{print $1, $2, $3}' | sort -c
$ grep rows-volume lines && cat errors
^Error reading journal of db.container on m3
$ fleetctl start flood.service
$ eventually ! fleetctl journal --grep error flood
Suppressed \d+ messages from flood.service
^journald on m2 has dropped \d+ lines of flood.service
^The search is incomplete
$ until=$(fleetctl journal --output json --lines=-1 flood | sed -n 's/.*"MESSAGE":"1",.*TIMESTAMP":"\([0-9]*\)[0-9]\{6\}".*/\1/p') && ! fleetctl journal --until "$(date -Is -d @$((until + 2)))" flood
^journald on m2 has dropped`)
}
