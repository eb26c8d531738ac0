//go:build linux

package balance_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/strakeproject/strake/overlay/balance"
)

func TestSetRefusesInvalidPorts(t *testing.T) {
	addr := netip.MustParseAddr
	backends := func(list ...string) (b []balance.Backend) {
		for _, s := range list {
			b = append(b, remote(netip.MustParseAddrPort(s)))
		}
		return b
	}
	for _, c := range []struct {
		ports []balance.Port
		want  string
	}{
		{[]balance.Port{{}}, "port 0: the port must be"},
		{[]balance.Port{{Port: 80}, {Port: 81}, {Port: 80}}, "port 80: the port is listed twice"},
		{[]balance.Port{{Addr: addr("192.0.2.9"), Port: 80}, {Addr: addr("::ffff:192.0.2.9"), Port: 80}}, "192.0.2.9:80: the port is listed twice"},
		{[]balance.Port{{Addr: addr("0.0.0.0"), Port: 80}}, "not a routable"},
		{[]balance.Port{{Addr: addr("ff02::1"), Port: 80}}, "not a routable"},
		{[]balance.Port{{Port: 80, Backends: backends("192.0.2.2:80")}}, "packets would loop"},
		{[]balance.Port{{Port: 80, Backends: backends("192.0.2.2:0")}}, "backend 192.0.2.2:0 needs"},
		{[]balance.Port{{Port: 80, Backends: backends("127.0.0.1:81")}}, "backend 127.0.0.1:81 needs"},
		{[]balance.Port{{Port: 80, Backends: []balance.Backend{{}}}}, "needs a routable"},
		{[]balance.Port{{Port: 80, Backends: backends("192.0.2.2:81", "192.0.2.3:81", "192.0.2.2:81")}}, "192.0.2.2:81 is listed twice"},
		{[]balance.Port{{Addr: addr("192.0.2.9"), Port: 80, Backends: backends("192.0.2.9:81")}}, "has a floating address"},
		{[]balance.Port{{Port: 80, AllowFrom: []netip.Prefix{{}}}}, "the allowed source"},
		{[]balance.Port{{Port: 80, AllowFrom: networks("::ffff:192.0.2.0/120")}}, "the allowed source"},
	} {
		if err := balance.New(balance.Config{}).Set(c.ports); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("Set(%v): got %v, want %q", c.ports, err, c.want)
		}
	}
}

func TestSyncEndsWithItsContext(t *testing.T) {
	b := balance.New(balance.Config{})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := errors.Join(b.Set([]balance.Port{{Port: 80}}), b.Sync(ctx)); !errors.Is(err, context.Canceled) {
		t.Errorf("without Run: got %v, want %v", err, context.Canceled)
	}
}

func TestConnectionsReachAllBackends(t *testing.T) {
	inBothFamilies(t, func(t *testing.T, l *lab) {
		m1, m2, m3, client := l.add(1), l.add(2), l.add(3), l.add(9)
		backends := []balance.Backend{local(m1.serve(8080, "m1")), remote(m2.serve(8080, "m2")), remote(m3.serve(8080, "m3"))}
		m1.hold(l.floating)
		b := m1.run().set(l.port(backends...), balance.Port{Port: 81, Backends: backends})
		for _, to := range []netip.AddrPort{l.floatingAt(80), m1.at(81)} {
			client.expect(to, sees("m1", client.addr), sees("m2", m1.addr), sees("m3", m1.addr))
		}
		m1.expect(m1.at(81), sees("m1", m1.addr), sees("m2", m1.addr), sees("m3", m1.addr))
		for _, p := range b.Status().Ports {
			if want := []netip.AddrPort{m1.at(8080), m2.at(8080), m3.at(8080)}; !slices.Equal(p.Backends, want) || p.Problem != "" {
				t.Errorf("got %+v, want the backends %v", p, want)
			}
		}

		// The expected share is 300 with a deviation of 14.
		counts := map[string]int{}
		for range 900 {
			got, err := client.get(l.floatingAt(80), patience)
			client.must(err)
			counts[got]++
		}
		for _, n := range counts {
			if n < 200 || n > 400 {
				t.Errorf("got %v, want equal shares", counts)
			}
		}

		b.set(l.port(backends[1]))
		m1.expect(l.floatingAt(80), sees("m2", m1.addr))
		// A machine that does not hold the address balances its own connections.
		m3.run().set(l.port(backends[1]))
		m3.expect(l.floatingAt(80), sees("m2", m3.addr))
	})
}

func TestAFloatingAddressHasOnlyItsPorts(t *testing.T) {
	inBothFamilies(t, func(t *testing.T, l *lab) {
		m1, client := l.add(1), l.add(9)
		m1.hold(l.floating)
		m1.serve(22, "sshd")
		m1.serve(80, "other")
		m1.publish(8080, m1.container(2).serve(80, "container"))
		b := m1.run().set(l.port())
		b.await("no backend")
		for _, port := range []uint16{80, 22, 8080} {
			client.expectRefusal(l.floatingAt(port))
			m1.expectRefusal(l.floatingAt(port))
		}
		client.expect(m1.at(22), sees("sshd", client.addr))
		client.expect(m1.at(80), sees("other", client.addr))

		client.must(m1.inside(func() error {
			server, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(l.floatingAt(53)))
			if err == nil {
				t.Cleanup(func() { server.Close() })
			}
			return err
		}))
		err := client.inside(func() error {
			conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(l.floatingAt(53)))
			if err == nil {
				defer conn.Close()
				_, err = ask(conn, patience)
			}
			return err
		})
		if !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("UDP: got %v, want a refusal", err)
		}

		// The address answers a ping.
		client.must(client.inside(func() error {
			network, request, reply := "ip4:1", []byte{8, 0, 0xf7, 0xff, 0, 0, 0, 0}, byte(0)
			if l.family == ipv6 {
				network, request, reply = "ip6:58", []byte{128, 0, 0, 0, 0, 0, 0, 0}, 129
			}
			conn, err := net.DialIP(network, nil, &net.IPAddr{IP: l.floating.AsSlice()})
			if err != nil {
				return err
			}
			defer conn.Close()
			_, err = conn.Write(request)
			err = errors.Join(err, conn.SetDeadline(time.Now().Add(patience)))
			for packet := slices.Repeat([]byte{1}, 256); err == nil && packet[0] != reply; {
				_, _, err = conn.ReadFrom(packet)
			}
			return err
		}))
	})
}

func TestAContainerServesEveryKindOfClient(t *testing.T) {
	inBothFamilies(t, func(t *testing.T, l *lab) {
		m1, m2, client := l.add(1), l.add(2), l.add(9)
		web, neighbor, gateway := m1.container(2), m1.container(3), l.bridge+"1"
		m1.hold(l.floating)
		m1.publish(8080, web.serve(80, "web"))
		m1.listen(8080, func(net.Conn) {}) // Podman reserves the port
		b := m1.run().set(l.port(local(m1.at(8080))))
		if n := web.accepted.Load(); n != 0 {
			t.Errorf("the container has accepted %d probes, want none", n)
		}
		client.expect(l.floatingAt(80), sees("web", client.addr))
		m1.expect(l.floatingAt(80), sees("web", l.floating))
		for _, on := range []int{0, 1} {
			m1.sh("for f in /proc/sys/net/bridge/bridge-nf-call-ip*tables; do test ! -e $f || echo %d >$f; done", on)
			neighbor.expect(l.floatingAt(80), sees("web", gateway))
			web.expect(l.floatingAt(80), sees("web", gateway))
		}

		b.set(l.port(remote(m2.serve(8080, "m2"))))
		neighbor.expect(l.floatingAt(80), sees("m2", m1.addr))

		b.set(balance.Port{Port: 8080, Backends: []balance.Backend{local(m1.at(8080))}})
		b.await("")
		client.expect(m1.at(8080), sees("web", client.addr))
		m1.publish(8080, neighbor.serve(80, "new"))
		client.awaitAnswer(m1.at(8080), sees("new", client.addr))
	})
}

func networks(list ...string) (all []netip.Prefix) {
	for _, text := range list {
		all = append(all, netip.MustParsePrefix(text))
	}
	return all
}

func TestOnlyAllowedClientsOpenConnections(t *testing.T) {
	inBothFamilies(t, func(t *testing.T, l *lab) {
		m1, m2, friend, stranger := l.add(1), l.add(2), l.add(9), l.add(17)
		m1.hold(l.floating)
		m1.publish(8081, m1.container(2).serve(80, "container"))
		b, ports := m1.run(), []netip.AddrPort{l.floatingAt(80), m1.at(81)}
		allow := func(backend balance.Backend, list ...netip.Prefix) {
			backends := []balance.Backend{backend}
			b.set(balance.Port{Addr: l.floating, Port: 80, Backends: backends, AllowFrom: list}, balance.Port{Port: 81, Backends: backends, AllowFrom: list})
		}
		around := func(m *machine) netip.Prefix { return netip.PrefixFrom(m.addr, m.addr.BitLen()-3).Masked() }
		far := remote(m2.serve(8080, "m2"))
		for answer, backend := range map[string]balance.Backend{
			sees("process", friend.addr):   local(m1.serve(8080, "process")),
			sees("container", friend.addr): local(m1.at(8081)),
			sees("m2", m1.addr):            far,
		} {
			allow(backend, append(networks("198.51.100.0/24", "2001:db8:1::/48"), around(friend))...)
			stranger.expectSilence(ports...)
			for _, to := range ports {
				friend.expect(to, answer)
				m1.connect(to)
			}
		}

		answer := sees("m2", m1.addr)
		allow(far, around(friend))
		open := []net.Conn{friend.connect(ports[0]), friend.connect(ports[1])}
		allow(far, around(stranger))
		friend.expectSilence(ports...)
		for i, to := range ports {
			stranger.expect(to, answer)
			friend.expectOn(open[i], answer)
		}

		everyone := networks("0.0.0.0/0", "::/0")
		allow(far, everyone[map[family]int{ipv4: 1, ipv6: 0}[l.family]])
		stranger.expectSilence(ports...)
		allow(far, everyone...)
		friend.expect(ports[0], answer)

		// Two ports with one number have their own lists.
		backends, list := []balance.Backend{far}, []netip.Prefix{around(friend)}
		b.set(l.port(far), balance.Port{Port: 80, Backends: backends, AllowFrom: list})
		stranger.expect(l.floatingAt(80), answer)
		stranger.expectSilence(m1.at(80))
		b.set(balance.Port{Addr: l.floating, Port: 80, Backends: backends, AllowFrom: list}, balance.Port{Port: 80, Backends: backends})
		stranger.expect(m1.at(80), answer)
		stranger.expectSilence(l.floatingAt(80))
	})
}

func TestLocalContainersNeedNoEntryInAllowFrom(t *testing.T) {
	inBothFamilies(t, func(t *testing.T, l *lab) {
		m1, m2 := l.add(1), l.add(2)
		m1.run().set(balance.Port{Port: 80, Backends: []balance.Backend{remote(m2.serve(8080, "m2"))}, AllowFrom: networks("198.51.100.0/24")})
		for i, bridge := range []string{"podman3", "podman-1a2b3c", "cni-podman0", "docker0", "br-0123456789ab"} {
			m1.containerOn(bridge, 10+i).awaitAnswer(m1.at(80), sees("m2", m1.addr))
		}
		m1.containerOn("br-lan", 20).expectSilence(m1.at(80))
	})
}

func TestLargeMessagesPassANarrowRouteWithoutICMP(t *testing.T) {
	inBothFamilies(t, func(t *testing.T, l *lab) {
		m1, m2, client := l.add(1), l.add(2), l.add(9)
		web, message := m2.container(2), make([]byte, 20000)
		web.listen(80, func(conn net.Conn) { _, _ = io.CopyN(conn, conn, int64(len(message))) })
		m2.publish(8080, web.at(80))
		m2.sh("cd /proc/sys/net; echo 1 >ipv4/ip_forward; echo 1 >ipv6/conf/all/forwarding")
		m1.sh("ip route add %s dev eth0 mtu 1300", m2.addr)
		m2.sh("ip route add %s dev eth0 mtu 1300", m1.addr)
		for _, m := range []*machine{client, m1, web} {
			m.sh(`echo 0 >/proc/sys/net/ipv4/tcp_mtu_probing
				nft 'table inet firewall { chain input { type filter hook input priority 0; icmp type destination-unreachable drop; icmpv6 type packet-too-big drop; }; }'`)
		}
		m1.run().set(balance.Port{Port: 80, Backends: []balance.Backend{remote(m2.at(8080))}})
		for _, m := range []*machine{client, m1} {
			conn, err := m.dial(m1.at(80), patience)
			m.must(err)
			t.Cleanup(func() { conn.Close() })
			m.must(conn.SetDeadline(time.Now().Add(patience)))
			_, err = conn.Write(message)
			m.must(err)
			if n, err := io.ReadFull(conn, message); err != nil {
				t.Errorf("from %s: got %d bytes and %v, want %d", m.addr, n, err, len(message))
			}
		}
	})
}

func TestAContainerOnAnIsolatedNetworkReachesALocalBackend(t *testing.T) {
	inBothFamilies(t, func(t *testing.T, l *lab) {
		m1 := l.add(1)
		web, client := m1.container(2), m1.containerOn("podman1", 10)
		m1.publish(8080, web.serve(80, "web"))
		// Since version 2.1, netavark lets only connections with its mark pass between two bridges.
		m1.sh(`nft 'table inet netavark { chain forward { type filter hook forward priority 0
			ct mark & 0x1000 == 0x1000 accept; iifname podman1 oifname podman0 drop; iifname podman0 oifname podman1 drop; }; }'`)
		m1.run().set(balance.Port{Port: 80, Backends: []balance.Backend{local(m1.at(8080))}})
		client.expect(m1.at(80), sees("web", client.addr))
		client.expectSilence(web.at(80))
	})
}

func TestTheTargetOfALocalBackendFollowsItsInstance(t *testing.T) {
	t.Parallel()
	l := newLab(t, ipv4)
	m1, client := l.add(1), l.add(9)
	m1.hold(l.floating)
	m1.publish(8080, m1.container(2).serve(80, "first"))
	backend := local(m1.serve(8080, "process"))
	b := m1.run().set(l.port(backend))

	// The new container does not listen yet, so no change of the rules tells of its start.
	second := m1.container(3)
	m1.publish(8080, second.at(80))
	second.serve(80, "second")
	client.awaitAnswer(l.floatingAt(80), sees("second", client.addr))

	m1.sh("nft flush ruleset")
	client.awaitAnswer(l.floatingAt(80), sees("second", client.addr))

	backend.Start = "2"
	b.set(l.port(backend))
	client.expect(l.floatingAt(80), sees("process", client.addr))

	b.set(l.port(local(netip.MustParseAddrPort("127.0.0.1:8080"))))
	b.await("loopback")
	client.expectRefusal(l.floatingAt(80))
}

func TestRulesReturnAfterOtherProgramsChangeThem(t *testing.T) {
	inBothFamilies(t, func(t *testing.T, l *lab) {
		m1, m2, client := l.add(1), l.add(2), l.add(9)
		iptables := l.name + "tables"
		m1.hold(l.floating)
		backends := []balance.Backend{remote(m2.serve(8080, "m2")), remote(m2.serve(8081, "m2"))}
		b := m1.run().set(l.port(backends...), balance.Port{Port: 81, AllowFrom: networks("10.0.0.0/8", "::/0")})
		m1.must(b.adopt(l.floating, m2.addr, time.Hour))
		for _, script := range []string{
			"nft flush ruleset",
			"nft flush chain " + l.name + " strake postrouting",
			"nft insert rule " + l.name + " strake ports drop",
			`rules=$(nft list ruleset); echo "flush ruleset; $rules" | nft -f -`,
			iptables + " -P FORWARD DROP",
			iptables + " -F",
			fmt.Sprintf(`rules=$(%s-save); echo "$rules" | %[1]s-restore`, iptables),
		} {
			t.Log(script)
			m1.sh("%s", script)
			client.awaitAnswer(l.floatingAt(80), sees("m2", m1.addr))
		}
		b.set(l.port(backends...))
		if got := m1.sh("%s -S", iptables); strings.Count(got, "strake") != 1 {
			t.Errorf("got\n%swant one rule", got)
		}
		b.stop()
		m1.must(m1.inside(func() error { return balance.Remove("") }))
		if got := m1.sh("nft list ruleset"); strings.Contains(got, "strake") {
			t.Errorf("after Remove: got\n%swant no rule", got)
		}
	})
}

func TestNoConnectionIsLostInChangesAndRestarts(t *testing.T) {
	t.Parallel()
	l := newLab(t, ipv4)
	m1, m2, client := l.add(1), l.add(2), l.add(9)
	m1.hold(l.floating)
	first, second := remote(m2.serve(8080, "m2")), remote(m2.serve(8081, "m2"))
	b := m1.run().set(l.port(first))
	open := client.connect(l.floatingAt(80))

	ctx, cancel := context.WithCancel(t.Context())
	failed := make(chan error, 1)
	go func() {
		var err error
		for err == nil && ctx.Err() == nil {
			_, err = client.get(l.floatingAt(80), patience)
			time.Sleep(time.Millisecond) // leaves the processor to other tests
		}
		failed <- err
	}()
	for range 5 {
		b.set(l.port(first, second)).set(l.port(second))
		rules := m1.sh("nft --handle list ruleset")
		b.stop()
		client.expectOn(open, sees("m2", m1.addr))
		b = m1.run()
		client.expect(l.floatingAt(80), sees("m2", m1.addr))
		b.set(l.port(second))
		if got := m1.sh("nft --handle list ruleset"); got != rules {
			t.Fatalf("after a restart: got\n%swant\n%s", got, rules)
		}
	}
	cancel()
	client.must(<-failed)

	b.stop()
	m1.run().set()
	if got := m1.sh("nft list ruleset"); got != "" {
		t.Errorf("without ports: got\n%swant no table", got)
	}
}

func TestASilentMachineGetsNoConnections(t *testing.T) {
	inBothFamilies(t, func(t *testing.T, l *lab) {
		m1, m2, m3, client := l.add(1), l.add(2), l.add(3), l.add(9)
		b2, b3 := remote(m2.serve(8080, "m2")), remote(m3.serve(8080, "m3"))
		m1.hold(l.floating)
		m1.pointTo(m2.addr, m2) // or the kernel would fail the waiting client after three seconds
		m3.sh("nft 'table inet firewall { chain input { type filter hook input priority 0; icmp type echo-request drop; icmpv6 type echo-request drop; }; }'")
		b := m1.run().set(l.port(b2))
		open := client.connect(l.floatingAt(80))

		l.sh("ip link set port2 nomaster")
		waiting := make(chan error, 1)
		go func() {
			_, err := client.get(l.floatingAt(80), patience)
			waiting <- err
		}()
		b.await("is the last one")
		if s := b.Status(); !s.Ports[0].Unreachable {
			t.Errorf("got %+v, want an unreachable port", s)
		}
		b.set(l.port(b2, b3))
		b.await("", b2.Addr)
		client.must(<-waiting)
		client.expect(l.floatingAt(80), sees("m3", m1.addr))

		// Neither machine has ever answered a ping of this program.
		b.stop()
		b = m1.run().set(l.port(b2, b3))
		b.await("", b2.Addr)

		l.sh("ip link set port2 master lan")
		b.await("")
		client.expectOn(open, sees("m2", m1.addr))
		if n := m3.accepted.Load(); n != 21 {
			t.Errorf("the backend has accepted %d connections, want 21 and no probes", n)
		}
	})
}

func TestAHandoverKeepsOpenConnections(t *testing.T) {
	inBothFamilies(t, func(t *testing.T, l *lab) {
		m1, m2, m3, client := l.add(1), l.add(2), l.add(3), l.add(9)
		to, third := l.floatingAt(80), remote(m3.serve(8080, "m3"))
		m1.publish(8081, m1.container(2).serve(80, "container"))
		m1.hold(l.floating)
		old, open := m1.run(), map[string]net.Conn{}
		for answer, backend := range map[string]balance.Backend{
			sees("process", client.addr):   local(m1.serve(8080, "process")),
			sees("container", client.addr): local(m1.at(8081)),
			sees("m3", m1.addr):            third,
		} {
			old.set(l.port(backend))
			open[answer] = client.connect(to)
		}
		expectOpen := func() {
			t.Helper()
			for answer, conn := range open {
				client.expectOn(conn, answer)
			}
		}

		oldAddr := m1.addr
		if l.family == ipv6 {
			m1.sh("ip address add fe80::1/64 dev eth0 nodad")
			oldAddr = netip.MustParseAddr("fe80::1%eth0")
		}
		b := m2.run().set(l.port(third))
		m2.must(b.adopt(l.floating, oldAddr, time.Hour))
		m1.must(old.Yield(m1.limit(), l.floating, time.Hour))
		m2.hold(l.floating)
		client.pointTo(l.floating, m2)
		// The old holder does not reset a connection of the new one.
		expectNoReset := func(conn net.Conn) {
			t.Helper()
			client.pointTo(l.floating, m1)
			if got, err := ask(conn, 200*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("through the old holder: got %q and %v, want a timeout", got, err)
			}
			client.pointTo(l.floating, m2)
			client.expectOn(conn, sees("m3", m2.addr))
		}
		early := client.connect(to)
		expectNoReset(early)
		early.Close()
		m1.sh("ip address del %s/%d dev eth0", l.floating, l.floating.BitLen())
		m1.must(old.Yield(m1.limit(), l.floating, 0))
		expectOpen()

		b.stop()
		b = m2.run().set(l.port(third))
		expectOpen()
		m2.must(b.adopt(l.floating, m1.addr, time.Hour))
		expectOpen()
		fresh := client.connect(to)
		old.awaitConnections(l.floating, 3)
		b.awaitConnections(l.floating, 1)
		expectNoReset(fresh)

		last := open[sees("m3", m1.addr)]
		for _, conn := range open {
			if conn != last {
				conn.Close()
			}
		}
		old.awaitConnections(l.floating, 1)

		m2.must(b.adopt(l.floating, oldAddr, time.Millisecond))
		client.eventually(func() error {
			if got, err := ask(last, patience); !errors.Is(err, syscall.ECONNRESET) {
				return fmt.Errorf("after the handover: got %q and %v, want a reset", got, err)
			}
			return nil
		})
	})
}

func TestAdoptRefusesAnOldHolderThatItCannotReach(t *testing.T) {
	t.Parallel()
	l := newLab(t, ipv4)
	m1 := l.add(1)
	m1.sh("ip route add default via 192.0.2.254")
	b := m1.run().set(l.port())
	for _, c := range [][3]string{
		{"192.0.2.100", "2001:db8::2", "same family"},
		{"192.0.2.100", "198.51.100.2", "same network segment"},
		{"192.0.2.100", "192.0.2.1", "not another machine"},
		{"192.0.2.101", "192.0.2.2", "has no port"},
		{"2001:db8::100", "fe80::2", "zone"},
	} {
		if err := b.adopt(netip.MustParseAddr(c[0]), netip.MustParseAddr(c[1]), time.Hour); err == nil || !strings.Contains(err.Error(), c[2]) {
			t.Errorf("Adopt(%s, %s): got %v, want %q", c[0], c[1], err, c[2])
		}
	}
}

func TestTheFirstUserKeepsAPortOrAnAddress(t *testing.T) {
	inBothFamilies(t, func(t *testing.T, l *lab) {
		m1, m2, client := l.add(1), l.add(2), l.add(9)
		port := balance.Port{Port: 22, Backends: []balance.Backend{remote(m2.serve(8080, "m2"))}}
		sshd := m1.listen(22, func(conn net.Conn) { _, _ = io.CopyN(conn, conn, 1) })
		b := m1.run().set(port)
		b.await("already listens on port 22")
		client.expect(m1.at(22), "")

		b.set(balance.Port{Addr: m1.addr, Port: 80, Backends: port.Backends})
		b.await("fixed address")
		client.expect(m1.at(22), "")

		b.set(port)
		sshd.Close()
		b.await("")
		m1.serve(22, "late")
		b.await("also listens on port 22")
		b.stop()
		m1.run().set(port)
		client.expect(m1.at(22), sees("m2", m1.addr))
	})
}

func TestAProcessTakesAPortOverWithoutLosingAConnection(t *testing.T) {
	t.Parallel()
	l := newLab(t, ipv4)
	m1, client := l.add(1), l.add(9)
	m1.serve(443, "real")
	b := m1.run().set(balance.Port{Port: 443, Listens: true, Backends: []balance.Backend{local(m1.serve(10443, "target"))}})
	b.await("")
	open := client.connect(m1.at(443))
	client.expectOn(open, sees("target", client.addr))

	b.set(balance.Port{Port: 443, Listens: true}).await("")
	client.expect(m1.at(443), sees("real", client.addr))
	client.expectOn(open, sees("target", client.addr))
	if got := m1.sh("nft list ruleset"); strings.Contains(got, "dnat") {
		t.Errorf("got\n%swant no DNAT", got)
	}
}

func TestStatusNamesAMissingFamily(t *testing.T) {
	t.Parallel()
	l := newLab(t, ipv6)
	m1, client := l.add(1), l.add(9)
	m1.hold(l.floating)
	m1.run().set(l.port(remote(netip.MustParseAddrPort("192.0.2.2:8080")))).await("no backend has an IPv6 address")
	client.expectRefusal(l.floatingAt(80))
}

func TestForwardingKeepsRouterAdvertisements(t *testing.T) {
	t.Parallel()
	l := newLab(t, ipv6)
	m1 := l.add(1)
	const settings = "cd /proc/sys/net; echo $(cat ipv4/ip_forward ipv6/conf/all/forwarding ipv6/conf/eth0/accept_ra)"
	b := m1.run().set(l.port(local(m1.serve(8080, "m1"))))
	if got, want := m1.sh(settings), "0 0 1\n"; got != want {
		t.Errorf("with a local process: got %q, want %q", got, want)
	}
	b.set(l.port(remote(l.add(2).at(8080))))
	if got, want := m1.sh(settings), "0 1 2\n"; got != want {
		t.Errorf("with a remote backend: got %q, want %q", got, want)
	}
}

func TestTwoThousandBackendsFitIntoOneTransaction(t *testing.T) {
	t.Parallel()
	l := newLab(t, ipv4)
	m1, m2, client := l.add(1), l.add(2), l.add(9)
	ports := []balance.Port{{Port: 1000, Backends: []balance.Backend{remote(m2.serve(8080, "m2"))}}}
	for i := range uint16(200) {
		p := balance.Port{Port: 1 + i}
		for j := range uint16(10) {
			p.Backends = append(p.Backends, remote(m2.at(9000+j)))
		}
		ports = append(ports, p)
	}
	m1.run().set(ports...)
	client.expect(m1.at(1000), sees("m2", m1.addr))
}

// BenchmarkPort compares a balanced port with a direct connection to the same backend. Each iteration
// measures both. The ratio is that of the median rates: 1 means that the port costs nothing.
// A machine that boots gets the packets of clients that still know it as the holder.
func TestAConnectionFromBeforeTheRulesHarmsNoLaterOne(t *testing.T) {
	inBothFamilies(t, func(t *testing.T, l *lab) {
		m, server, client := l.add(1), l.add(2), l.add(9)
		m.publish(9999, server.at(9999)) // turns conntrack on
		m.sh("cd /proc/sys/net; echo 1 >ipv4/ip_forward; echo 1 >ipv6/conf/all/forwarding")
		client.pointTo(l.floating, m)
		dial := func(timeout time.Duration) error {
			return client.inside(func() error {
				conn, err := (&net.Dialer{Timeout: timeout, LocalAddr: &net.TCPAddr{Port: 20000}}).Dial("tcp", l.floatingAt(80).String())
				if err == nil {
					conn.Close()
				}
				return err
			})
		}
		hasEntry := func() bool {
			return strings.Contains(m.sh("cat /proc/thread-self/net/nf_conntrack"), "sport=20000 dport=80 [UNREPLIED]")
		}
		if dial(200*time.Millisecond) == nil || !hasEntry() {
			t.Fatal("the first connection has left no entry without an answer")
		}
		m.hold(l.floating)
		m.run().set(l.port(remote(server.serve(8080, "a"))))
		m.eventually(func() error { return map[bool]error{true: errors.New("the entry remains")}[hasEntry()] })
		client.pointTo(l.floating, m)
		client.must(dial(patience))
	})
}

// BenchmarkPort compares a balanced port with a direct connection. Its floor is a machine that has only the two
// rules with which the kernel translates a connection to a remote server.
func BenchmarkPort(b *testing.B) {
	for _, load := range []struct {
		name, unit         string
		connections, bytes int
		work               float64
	}{
		{"stream", "MB/s", 1, 128 << 20, 128 << 20 / 1e6},
		{"connect", "conn/s", 200, 1, 200},
	} {
		for _, place := range []string{"local", "remote", "floor"} {
			b.Run(load.name+"/"+place, func(b *testing.B) {
				l := newLab(b, ipv4)
				server, client := l.add(1), l.add(9)
				holder, backend := server, local(server.at(8080))
				if place != "local" {
					holder, backend = l.add(2), remote(server.at(8080))
				}
				data := make([]byte, min(load.bytes, 256<<10))
				server.listen(8080, func(conn net.Conn) {
					for sent, err := 0, error(nil); sent < load.bytes && err == nil; sent += len(data) {
						_, err = conn.Write(data)
					}
				})
				holder.hold(l.floating)
				if place == "floor" {
					holder.sh(`echo 1 >/proc/sys/net/ipv4/ip_forward; nft 'table ip floor {
						chain in { type nat hook prerouting priority -100; tcp dport 80 dnat to %s; }
						chain out { type nat hook postrouting priority 100; masquerade; }; }'`, backend.Addr)
				} else {
					holder.run().set(l.port(backend))
				}

				var rates [2][]float64
				buffer := make([]byte, len(data))
				for round := 0; b.Loop(); round++ {
					for _, i := range []int{round % 2, 1 - round%2} {
						client.must(client.inside(func() (err error) {
							start := time.Now()
							for n := 0; n < load.connections && err == nil; n++ {
								err = download([]netip.AddrPort{backend.Addr, l.floatingAt(80)}[i], buffer, load.bytes)
							}
							rates[i] = append(rates[i], load.work/time.Since(start).Seconds())
							return err
						}))
					}
				}
				direct, balanced := median(rates[0]), median(rates[1])
				b.ReportMetric(0, "ns/op")
				b.ReportMetric(direct, "direct-"+load.unit)
				b.ReportMetric(balanced, "balanced-"+load.unit)
				b.ReportMetric(balanced/direct, "ratio")
			})
		}
	}
}

func download(from netip.AddrPort, buffer []byte, size int) error {
	conn, err := net.DialTimeout("tcp", from.String(), patience)
	if err != nil {
		return err
	}
	defer conn.Close()
	err = conn.SetDeadline(time.Now().Add(patience))
	for received := 0; received < size && err == nil; received += len(buffer) {
		_, err = io.ReadFull(conn, buffer)
	}
	return err
}

func median(values []float64) float64 {
	slices.Sort(values)
	return values[len(values)/2]
}
