//go:build linux

package balance_test

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/net/privatenet"
	"github.com/strakeproject/strake/overlay/balance"
	"github.com/strakeproject/strake/overlay/nat"
)

// newTunnel returns two machines with a link of their own, whose subnets are 10.244.1.0/24 and 10.244.2.0/24.
func newTunnel(t *testing.T) (l *lab, a, b *machine) {
	t.Parallel()
	l = newLab(t, ipv4)
	a, b = l.add(1), l.add(2)
	a.sh("ip link add flannel0 type veth peer flannel0 netns /proc/%d/fd/%d", os.Getpid(), b.ns.Fd())
	for i, m := range []*machine{a, b} {
		m.sh("ip link set flannel0 up; ip address add 10.244.%d.0/32 dev flannel0; echo 1 >/proc/sys/net/ipv4/ip_forward", i+1)
		m.sh("ip route add 10.244.%d.0/24 via 10.244.%[1]d.0 dev flannel0 onlink", 2-i)
		m.must(m.inside(func() error {
			subnet := netip.MustParsePrefix(fmt.Sprintf("10.244.%d.0/24", i+1))
			return nat.Apply(nat.Config{Masquerade: true}, netip.MustParsePrefix("10.244.0.0/16"), subnet)
		}))
	}
	return l, a, b
}

func (m *machine) applyPrivate(p privatenet.Private) {
	m.Helper()
	m.must(m.inside(func() error { return privatenet.ApplyPrivate(p) }))
}

var private = netip.MustParseAddr("10.244.1.239")

func privateAt(port uint16) netip.AddrPort { return netip.AddrPortFrom(private, port) }

func TestOnlyTheClusterReachesAPrivateAddress(t *testing.T) {
	l, a, b := newTunnel(t)
	server, neighbor, other, far := a.container(10), a.container(11), a.containerOn("mine", 12), b.containerOn("podman1", 13)
	server.serve(80, "web")
	server.serve(81, "admin")
	a.serve(80, "proxy")
	a.serve(22, "ssh")
	a.sh("iptables -P FORWARD DROP")
	own := privatenet.Private{Forwards: []privatenet.Forward{{Addr: private, To: server.addr, TCP: map[uint16]uint16{79: 79, 80: 80, 8080: 80}}}}
	a.applyPrivate(own)
	b.applyPrivate(privatenet.Private{Others: []netip.Addr{private}})
	for _, client := range []*machine{a, b, server, neighbor, other, far} {
		client.expect(privateAt(80), sees("web", "10.88.0.1"))
		client.expect(privateAt(8080), sees("web", "10.88.0.1"))
		client.expectRefusal(privateAt(81))
	}
	b.expect(privateAt(22), sees("ssh", "10.244.2.0"))

	stranger := l.add(3)
	for _, gateway := range []*machine{a, b} {
		stranger.sh("ip route replace 10.244.0.0/16 via %s", gateway.addr)
		stranger.expectSilence(privateAt(80), privateAt(22))
	}

	open := b.connect(privateAt(80))
	own.Others = []netip.Addr{netip.MustParseAddr("10.244.2.239")}
	a.applyPrivate(own)
	b.expectOn(open, sees("web", "10.88.0.1"))
	rules := a.sh("nft -a list table ip flannel_private")
	if a.applyPrivate(own); a.sh("nft -a list table ip flannel_private") != rules {
		t.Errorf("the same call has replaced the rules:\n%s", rules)
	}
	a.sh("nft flush ruleset")
	a.applyPrivate(own)
	b.expect(privateAt(80), sees("web", "10.88.0.1"))

	a.must(a.inside(nat.RemoveAll))
	if rest := a.sh("nft list ruleset; ip route show table local"); strings.Contains(rest, "private") || strings.Contains(rest, private.String()) {
		t.Errorf("after RemoveAll: got\n%swant no trace", rest)
	}
}

func TestAServerAdmitsOnlyTheMachinesAndItsGroups(t *testing.T) {
	_, a, b := newTunnel(t)
	server, neighbor, friend, stranger := a.container(10), a.container(11), b.container(12), b.container(13)
	a.sh("echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables || true")
	server.serve(80, "web")
	a.applyPrivate(privatenet.Private{Forwards: []privatenet.Forward{{Addr: private, To: server.addr, TCP: map[uint16]uint16{80: 80, 8080: 80}}}})
	b.applyPrivate(privatenet.Private{Others: []netip.Addr{private}})
	admit := func(m *machine, clients ...netip.Addr) {
		rules := privatenet.Admission{
			Servers: []privatenet.Server{{Addr: private, TCP: []uint16{8080}}, {Addr: server.addr}},
			Groups:  []privatenet.Group{{Clients: clients, Servers: []netip.Addr{private, server.addr}}},
		}
		m.must(m.inside(func() error { return privatenet.ApplyAdmission(rules) }))
	}
	answer := sees("web", "10.88.0.1")
	open := stranger.connect(privateAt(80))
	admit(a)
	admit(b, friend.addr)
	stranger.expectOn(open, answer)
	for _, client := range []*machine{a, b, friend} {
		client.expect(privateAt(80), answer)
	}
	stranger.expectSilence(privateAt(80))
	stranger.expect(privateAt(8080), answer)
	neighbor.expectSilence(privateAt(80), server.at(80))
	admit(a, neighbor.addr)
	neighbor.expect(server.at(80), sees("web", neighbor.addr))

	const list = "nft -a list table ip flannel_admission | grep -v counter"
	rules := b.sh(list)
	if admit(b, friend.addr); b.sh(list) != rules {
		t.Errorf("the same call has replaced the rules:\n%s", rules)
	}
	b.must(b.inside(nat.RemoveAll))
	if rest := b.sh("nft list ruleset"); strings.Contains(rest, "admission") {
		t.Errorf("after RemoveAll: got\n%swant no trace", rest)
	}
}

func TestAnAttemptBeforeTheStartOfAContainerMisleadsNoLaterConnection(t *testing.T) {
	_, a, b := newTunnel(t)
	server := a.container(10)
	server.serve(80, "web")
	a.serve(80, "proxy")
	a.sh("ip route add 10.244.1.0/24 dev flannel0")
	for _, m := range []*machine{a, b} {
		m.sh("echo 40000 40000 >/proc/sys/net/ipv4/ip_local_port_range")
		m.expectSilence(privateAt(80))
	}
	a.applyPrivate(privatenet.Private{Forwards: []privatenet.Forward{{Addr: private, To: server.addr, TCP: map[uint16]uint16{80: 80}}}})
	for _, m := range []*machine{a, b} {
		m.expectOn(m.connect(privateAt(80)), sees("web", "10.88.0.1"))
	}
}

func TestAPrivateBackendMayHaveTheBalancedPort(t *testing.T) {
	l, a, b := newTunnel(t)
	server, client := a.container(10), l.add(3)
	server.serve(5432, "db")
	a.applyPrivate(privatenet.Private{Forwards: []privatenet.Forward{{Addr: private, To: server.addr, TCP: map[uint16]uint16{5432: 5432, 22: 5432}}}})
	b.applyPrivate(privatenet.Private{Others: []netip.Addr{private}})
	port := func(number uint16, isLocal bool) balance.Port {
		return balance.Port{Port: number, Backends: []balance.Backend{{Addr: privateAt(number), Local: isLocal, Private: true}}}
	}
	near := a.run().set(port(5432, true))
	near.await("")
	b.run().set(port(5432, false)).await("")
	client.expect(a.at(5432), sees("db", client.addr))
	client.expect(b.at(5432), sees("db", "10.88.0.1"))

	a.serve(22, "ssh")
	near.set(port(22, true)).await("already listens")
	client.expect(a.at(22), sees("ssh", client.addr))
}

func TestAPortOnLoopbackAnswersAtTheTunnel(t *testing.T) {
	l, a, b := newTunnel(t)
	a.serve(3000, "app")
	tunnel := netip.MustParseAddrPort("10.244.1.0:3000")
	a.sh("iptables -A INPUT -p tcp --dport 3000 ! -d 127.0.0.1 -j DROP")
	a.applyPrivate(privatenet.Private{Tunnel: tunnel.Addr(), Loopback: []uint16{3000}})
	a.expect(tunnel, sees("app", a.addr))
	b.expect(tunnel, sees("app", "10.244.2.0"))
	stranger := l.add(3)
	stranger.sh("ip route add 10.244.0.0/16 via %s", a.addr)
	stranger.expectSilence(tunnel)
}
