//go:build linux

package machines_test

import (
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/internal/lab/netlab"
)

// refuse runs a command that must fail within 15 seconds, and must leave no file of Strake. The output is in the
// file "advice", and must match the lines of want.
func refuse(t *testing.T, m *machinelab.Machine, command, want string) {
	t.Helper()
	begin := time.Now()
	transcript(t, m, "\n$ ! "+command+" 2>advice && cat advice\n"+want)
	took := time.Since(begin)
	t.Logf("after %.1f s:\n%s", took.Seconds(), run(t, m, "cat /root/advice"))
	if took > 15*time.Second {
		t.Error("want a refusal within 15 s")
	}
	run(t, m, "! test -e /etc/systemd/system/strake.service && ! ls /var/lib | grep strake")
}

// joinLine returns the command that joins a cluster.
func joinLine(t *testing.T, inviter *machinelab.Machine) string {
	return "./" + strings.TrimSpace(run(t, inviter, "strake token"))
}

func TestMachinesJoinThroughOneToOneNATAndOtherNATIsRefused(t *testing.T) {
	t.Parallel()
	r := bootRented(t, calm, []netlab.Access{netlab.OneToOneNAT, netlab.Public, netlab.OneToOneNAT, netlab.NAT})
	m1, m2, m3, m4 := r.machines[0], r.machines[1], r.machines[2], r.machines[3]

	refuse(t, m1, "./strake up --address 203.0.113.1", "--advertise-address 203.0.113.1$")
	run(t, m1, "/root/strake up")
	refuse(t, m2, strings.Replace(joinLine(t, m1), "192.168.1.2", "203.0.113.1", 1), `
cannot reach 192.168.1.2, the address of m1 in the cluster$
--advertise-address`)
	transcript(t, m1, `
$ strake leave --force && strake up --advertise-address 203.0.113.1
^m1 .203.0.113.1. is up
^strake join 203.0.113.1 `)

	join := joinLine(t, m1)
	refuse(t, m4, join, "m1 cannot reach this machine at 192.168.4.2, and sees it as 203.0.113.4$\none VPN")
	refuse(t, m4, join+" --advertise-address 203.0.113.4", "one VPN")
	r.awaitHealthy(m1, "m1 member")
	transcript(t, m3, "\n$ "+join+" --advertise-address 203.0.113.3\n^m3 .203.0.113.3. is up")
	r.join(m2, m3)
	r.awaitHealthy(m3, threeMembers)

	run(t, m1, "cd /root && fleetctl start www@1 www@2 www@3")
	pingContainers(t, r.machines[:3])
	write(t, m1, "/root/web.container", "[Container]\nImage=localhost/web\nRunInit=yes\n[X-Fleet]\nExpose=81:80\nMachineMetadata=hostname=m1\n")
	run(t, m1, "fleetctl start /root/web.container")
	r.powerOff(0)
	r.powerOn(0)
	r.awaitHealthy(m1, threeMembers)
	for _, m := range r.machines[:3] {
		awaitOutput(t, m, askByName+" | cut -c-10", "hello from")
	}
	if out, err := r.fromOutside("curl -sSf -m 2 --fail-early --retry 30 --retry-delay 1 --retry-all-errors 'http://203.0.113.[1-3]:81/'"); err != nil {
		t.Errorf("a client outside gets %v: %s", err, out)
	}
	transcript(t, m1, `
$ ip route del local 203.0.113.1 table local
$ eventually curl -skf -m 1 https://203.0.113.1:49153/login
$ fleetctl destroy www@1 www@2 www@3 web.container && strake leave && ! ip route show table all | grep 203.0.113.1`)
}

func TestUpAndJoinCheckTheRangeTheTunnelAndTheRoundTrip(t *testing.T) {
	t.Parallel()
	r := bootRented(t, "", []netlab.Access{netlab.Private, netlab.Public})
	m1, m2 := r.machines[0], r.machines[1]
	transcript(t, m1, `
$ ip address add 10.244.0.1/16 dev eth1 && ./strake up
^The overlay network gets the range 10.245.0.0/16, because 10.244.0.0/16 overlaps 10.244.0.0/16 on eth1.$
private network on eth1 .* --address 10.0.0.1
$ ip route show 10.244.0.0/16 && ip route show 10.245.0.0/16
^10.244.0.0/16 dev eth1
^10.245.0.0/16 dev flannel-wg`)
	join := joinLine(t, m1)

	run(t, m2, "ip -4 address flush dev eth0")
	refuse(t, m2, "./strake up", "needs IPv4, and this machine has only IPv6$")
	refuse(t, m2, "./strake up --address 2001:db8:2::1", "needs IPv4, and the address of this machine is 2001:db8:2::1$")
	run(t, m2, "ip address add 203.0.113.2/32 dev eth0 && ip route add default via 172.31.1.1 dev eth0 onlink")

	run(t, m2, "ip route add 10.245.8.0/24 dev eth0 table 52")
	refuse(t, m2, join, "the range 10.245.0.0/16 of the cluster's overlay network overlaps 10.245.8.0/24 on eth0$")
	run(t, m2, "ip route flush table 52")

	for rule, want := range map[string]string{
		"ip daddr 203.0.113.1 udp dport 51820": "UDP port 51820 of m1 .203.0.113.1. gets no packets",
		"ip daddr 203.0.113.2 udp dport 51820": "UDP port 51820 of this machine .203.0.113.2. gets no packets",
		"ip daddr 203.0.113.1 tcp dport 2379":  "this machine cannot reach TCP port 2379 of m1",
		"ip daddr 203.0.113.2 tcp dport 2380":  "m1 cannot reach TCP port 2380 of this machine",
	} {
		r.filter(rule + " drop;")
		refuse(t, m2, join, want)
	}
	r.filter("")

	r.internet.Set(r.hosts[1], netlab.Link{MaxUDP: 1400, Delay: 75 * time.Millisecond})
	refuse(t, m2, join, `large answers would hang$
"MTU": 1420`)
	r.awaitHealthy(m1, "m1 member")
	write(t, m1, "/root/advice", run(t, m2, "cat /root/advice"))
	transcript(t, m1, "\n$ "+followAdvice+"\n$ eventually grep MTU=1340 /run/flannel/subnet.env")
	transcript(t, m2, "\n$ "+join+"\n^The round trip to m1 takes 1[5-9].ms. On such a network, run: strake timing 30s$")

	// The path becomes narrower later.
	r.internet.Set(r.hosts[1], netlab.Link{MaxUDP: 1300})
	transcript(t, m1, `
$ eventually ! strake status >advice && cat advice
^Problem: packet size on m1: the tunnel to m2 drops full packets
key MTU
$ `+followAdvice)
	t.Log(run(t, m1, "cat /root/advice"))
	r.awaitHealthy(m1, "m1 member m2 member")
	device := run(t, m1, ". /run/flannel/subnet.env && echo ${FLANNEL_SUBNET%.*}.0")
	transcript(t, m2, "\n$ eventually . /run/flannel/subnet.env && ping -c 1 -M do -s $((FLANNEL_MTU - 28)) "+device)
}

// filter sets the rules of the provider's firewall for the packets between machines.
func (r *rented) filter(rules string) {
	out, err := r.fromOutside("nft 'table ip provider; flush table ip provider; table ip provider { chain c { type filter hook forward priority 0; " + rules + " }; }'")
	if err != nil {
		r.Fatal(out, err)
	}
}

func TestMachinesOfTwoVersionsJoinEachOtherInAVPNThatRestarts(t *testing.T) {
	old := withRelease(t, lastRelease)
	t.Parallel()
	r := bootRented(t, calm, []netlab.Access{netlab.Private, netlab.Private, netlab.Private}, old)
	m1, m2, m3 := r.machines[0], r.machines[1], r.machines[2]
	run(t, m1, "/root/strake up --address 10.0.0.1")
	transcript(t, m2, "\n$ new/"+joinLine(t, m1)+"\n^m2 .10.0.0.2. is up")
	r.join(m3, m2)
	r.awaitHealthy(m2, threeMembers)

	// The interface of the default route has a larger MTU.
	transcript(t, m2, `
$ ip address flush dev eth1 && sleep 2 && grep MTU /run/flannel/subnet.env
^FLANNEL_MTU=1370$
$ ip address add 10.0.0.2/32 dev eth1 && ip route add 10.0.0.0/16 via 10.0.0.254 dev eth1 onlink`)
	r.awaitHealthy(m2, threeMembers)
	transcript(t, m2, "\n$ ip link show flannel-wg\n mtu 1370 ")
}
