//go:build linux

package machines_test

import "testing"

// flipBit damages each table of the store on a machine, and leaves the daemon running.
const flipBit = `for table in /var/lib/strake/store/member/state*/*.sst; do
	printf '\377\377' | dd of=$table bs=1 seek=10 conv=notrunc status=none; done`

func TestStrakeOutlivesBadDisksUnderTheStore(t *testing.T) {
	s := bootSite(t, 3, calm)
	s.form()
	m := s.machines[0]
	write(t, m, "/root/web.service", "[Service]\nExecStart=/bin/sleep infinity\n[X-Fleet]\nGlobal=yes\n")
	run(t, m, "cd /root && fleetctl start web && etcdctl set /color red")
	s.awaitHealthy(m, threeMembers)
	const runs = "systemctl show -P InvocationID web"
	before := run(t, s.machines[1], runs)

	run(t, s.machines[1], "systemctl restart strake && "+flipBit+" && systemctl restart strake")
	awaitOutput(t, m, "fleetctl events | grep -c 'm2 has given up its data'", "1")
	s.awaitHealthy(m, threeMembers)
	t.Log(run(t, m, "strake status; fleetctl events"))

	for _, bad := range s.machines[1:] {
		run(t, bad, "systemctl stop strake && "+flipBit)
	}
	for _, bad := range s.machines[1:] {
		run(t, bad, "systemctl start --no-block strake")
	}
	awaitOutput(t, m, "strake status | grep -c 'the data of the store on m. is bad'", "2")
	t.Log(run(t, m, "strake status; strake recover --yes"))
	s.awaitHealthy(m, threeMembers)

	for _, bad := range s.machines {
		run(t, bad, "systemctl stop strake && "+flipBit)
	}
	for _, bad := range s.machines {
		run(t, bad, "systemctl start --no-block strake")
	}
	awaitOutput(t, m, "strake status | grep -c 'the data of the store on m. is bad'", "3")
	t.Log(run(t, m, "strake recover --yes"))
	awaitOutput(t, m, "strake status | grep -c 'Code: store-salvaged'", "1")
	for _, salvaged := range s.machines {
		run(t, salvaged, "rm -rf /var/lib/strake/store.before-recovery")
	}
	s.awaitHealthy(m, threeMembers)
	if after := run(t, s.machines[1], runs); after != before {
		t.Errorf("the unit has restarted: got run %s, want %s", after, before)
	}
}
