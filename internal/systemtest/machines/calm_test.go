//go:build linux

package machines_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/netlab"
)

func TestOnlyADeadMachineLosesItsUnitsEarly(t *testing.T) {
	s := bootSite(t, 3, "")
	s.form()
	m1, m2 := s.machines[0], s.machines[1]
	write(t, m1, "/root/idle@.service", "[Service]\nExecStart=/bin/sleep infinity\n[X-Fleet]\nPrefer=hostname=m%i\n")
	run(t, m1, "cd /root && fleetctl start idle@1 idle@2 idle@3")
	s.awaitHealthy(m1, threeMembers)
	runs := func() (all []string) {
		for _, m := range s.machines {
			all = append(all, strings.TrimSpace(run(t, m, "journalctl --sync; journalctl -q -o cat -t systemd | grep -c '^St[a-z]*ed idle@' || true")))
		}
		return all
	}
	before := runs()

	const index = "curl -sfI 127.0.0.1:2379/v2/keys | grep -i ^x-raft-index"
	awaitOutput(t, m1, "a=$("+index+"); sleep 7; test \"$a\" = \"$("+index+")\" && echo nothing is written", "nothing is written")

	links := func(l netlab.Link, d time.Duration, others ...int) func() {
		return func() {
			for _, other := range others {
				s.network.SetBoth(s.hosts[1], s.hosts[other], l)
			}
			time.Sleep(d)
			s.network.Heal()
		}
	}
	script := func(text string) func() { return func() { run(t, m2, text) } }
	const closePorts = "nft add table ip closed; nft add chain ip closed in '{ type filter hook input priority 0; }'; " +
		"nft add rule ip closed in iif != lo tcp dport '{ 2379, 2380, 49153 }' drop"
	for _, fault := range []struct {
		name string
		do   func()
	}{
		{"a stopped daemon", script("systemctl stop strake; sleep 4; systemctl start strake")},
		{"a frozen daemon", script("pkill -STOP -x strake; sleep 5; pkill -CONT -x strake")},
		{"closed ports", script(closePorts + "; sleep 12; nft delete table ip closed")},
		{"a cut link", links(netlab.Link{Cut: true}, 12*time.Second, 2)},
		{"30 % packet loss", links(netlab.Link{Loss: 0.3}, time.Minute, 0, 2)},
	} {
		fault.do()
		s.awaitHealthy(m1, threeMembers)
		if got := runs(); fmt.Sprint(got) != fmt.Sprint(before) {
			t.Fatalf("after %s on m2: got %v starts and stops, want %v\n%s", fault.name, got, before, run(t, m1, "fleetctl events"))
		}
	}

	time.Sleep(15 * time.Second) // the loss may have broken the connection for the pulses, which has this long to return
	s.powerOff(1)
	awaitOutput(t, m1, "fleetctl list-units --no-legend --fields=host,sub | grep -v m2 | grep -c running", "3")
	if verdicts := run(t, m1, "journalctl -q -u strake") + run(t, s.machines[2], "journalctl -q -u strake"); !strings.Contains(verdicts, `no machine reaches this one, so its units move now" machine=m2`) {
		t.Errorf("the units of m2 have waited for its TTL:\n%s", verdicts)
	}
}
