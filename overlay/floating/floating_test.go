//go:build linux

package floating_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/strakeproject/strake/overlay/floating"
)

func TestFrozenProcessLosesTheAddressAndDoesNotTakeItBack(t *testing.T) {
	l := newLab(t, 2, true)
	process := l.m[1].spawn()
	l.wantHolder(l.m[1])
	l.m[2].start()
	l.must(process.Signal(syscall.SIGSTOP))
	l.m[2].wantHeld()
	l.wantHolder(l.m[2])
	before := l.m[2].moves.Load()
	l.must(process.Signal(syscall.SIGCONT))
	time.Sleep(calm)
	l.m[1].wantKernel(0)
	if got := l.m[2].moves.Load() - before; got != 0 {
		t.Errorf("got %d changes on m2 after the thaw, want none", got)
	}
}

func TestHolderIsCutOffAndReturns(t *testing.T) {
	l := newLab(t, 2, true)
	l.start()
	l.must(l.segment.SetCut(l.m[1].Host, true))
	l.wantHolder(l.m[2])
	l.m[2].wantHeld()
	l.m[1].wantProblem("reaches neither its gateway")
	l.m[1].wantKernel(0)
	if err := l.m[1].keeper.Take(t.Context(), addr4); err == nil {
		t.Error("Take on a machine that is cut off: got nil, want an error")
	}
	l.wantCalm(func() {
		l.must(l.segment.SetCut(l.m[1].Host, false))
		l.m[1].wantFollows(l.m[2])
	})
}

func TestTwoHoldersWithoutAGatewayBecomeOne(t *testing.T) {
	l := newLab(t, 2, false)
	l.start()
	l.must(l.segment.SetCut(l.m[1].Host, true))
	l.wantHolder(l.m[2])
	l.m[1].wantHeld()
	l.must(l.segment.SetCut(l.m[1].Host, false))
	for i, addr := range both {
		l.await(func() string {
			a, b := l.m[1].keeper.Status()[i], l.m[2].keeper.Status()[i]
			got := l.get(addr, time.Second)
			if a.Held == b.Held || a.Held && got != "m1" || b.Held && got != "m2" {
				return fmt.Sprintf("got %+v, %+v and answer %s, want one holder that answers", a, b, got)
			}
			return ""
		})
	}
}

func TestRestartMovesNothing(t *testing.T) {
	l := newLab(t, 2, true)
	l.start()
	l.m[1].stop()
	time.Sleep(calm)
	l.m[1].run(l.m[1].standby()) // so it can only have continued the addresses
	l.m[1].wantHeld()
	l.wantCalm(func() { time.Sleep(8 * time.Second) }) // longer than the lifetime
	l.wantHolder(l.m[1])
	if got := l.m[2].moves.Load(); got != 0 {
		t.Errorf("got %d changes on m2, want none", got)
	}
}

func TestLossMovesNothing(t *testing.T) {
	l := newLab(t, 3, true)
	l.start()
	l.wantCalm(func() {
		l.sh(l.segment.Switch(), `nft 'table bridge t { chain c { type filter hook forward priority 0; numgen random mod 100 < 30 drop; }; }'`)
		time.Sleep(6 * time.Second)
	})
}

func TestBeaconsReplaceProbes(t *testing.T) {
	l := newLab(t, 2, true)
	l.start()
	// The holder probes every two seconds and announces as often. The candidate has no reason to probe.
	l.await(func() string {
		got := l.sh(l.segment.Switch(), `nft 'table bridge t { chain c { type filter hook prerouting priority 0; ether type arp counter; }; }'
			sleep 2; nft list table bridge t; nft delete table bridge t`)
		if !regexp.MustCompile(`packets [1-4] `).MatchString(got) {
			return "got\n" + got + "want 1 to 4 ARP packets in two seconds"
		}
		return ""
	})
}

func TestHandoverInBothDirections(t *testing.T) {
	l := newLab(t, 2, true)
	l.m[1].start()
	l.wantHolder(l.m[1])
	l.m[2].run(l.m[2].standby())
	for _, step := range [][2]*machine{{l.m[1], l.m[2]}, {l.m[2], l.m[1]}} {
		old, next := step[0], step[1]
		for _, addr := range both {
			l.must(next.keeper.Take(t.Context(), addr))
		}
		if got := next.keeper.Status(); !got[0].Held || !got[1].Held {
			t.Fatalf("after Take: got %+v, want held", got)
		}
		l.wantHolder(next)
		for _, addr := range both {
			l.must(old.keeper.Release(t.Context(), addr))
		}
		if got := old.sh("ip -o address"); strings.Contains(got, "100/") {
			t.Fatalf("after Release: got\n%swant no floating address", got)
		}
		l.wantCalm(func() {})
		l.wantHolder(next)
	}
}

func TestStrangerKeepsItsAddress(t *testing.T) {
	l := newLab(t, 2, true)
	stranger := l.addHost(9)
	for range 2 { // first it is there before the keepers, then it appears later
		stranger.sh("ip address add 192.0.2.100/24 dev eth0; ip address add 2001:db8::100/64 dev eth0 nodad")
		for _, m := range l.m[1:] {
			if m.keeper == nil {
				m.start()
			}
		}
		for _, m := range l.m[1:] {
			const want = "02:00:00:00:00:04"
			m.wantStatus("stranger "+want, func(s floating.Status) bool {
				return !s.Held && s.Stranger.String() == want && strings.Contains(s.Problem, want)
			})
			m.wantKernel(0)
			if err := m.keeper.Take(t.Context(), addr6); err == nil {
				t.Error("Take of the address of a stranger: got nil, want an error")
			}
		}
		l.must(l.m[2].keeper.Set(l.m[2].standby()))
		l.must(l.m[2].keeper.Release(t.Context(), addr4)) // waits for the Set
		stranger.sh("ip address del 192.0.2.100/24 dev eth0; ip address del 2001:db8::100/64 dev eth0")
		l.m[1].wantHeld()
		l.must(l.m[2].keeper.Set(l.m[2].addresses()))
	}
}

func TestLinksChange(t *testing.T) {
	l := newLab(t, 1, false)
	m := l.m[1]
	m.sh("ip link set eth0 down; ip address flush eth0; ip link set eth0 name later")
	m.start()
	m.wantProblem("no interface")
	m.sh("ip link set later name eth0 up; ip address add 192.0.2.1/24 dev eth0; ip address add 2001:db8::1/64 dev eth0 nodad")
	m.wantHeld()
	l.wantHolder(m)

	m.sh("ip address del 192.0.2.100/32 dev eth0; ip address del 2001:db8::100/128 dev eth0")
	l.wantHolder(m)

	l.must(l.segment.SetCarrier(m.Host, false))
	m.wantProblem("no interface")
	m.wantKernel(0)
	l.must(l.segment.SetCarrier(m.Host, true))
	m.wantHeld()
	l.wantHolder(m)
}

func TestAddressIsNeverASource(t *testing.T) {
	l := newLab(t, 1, true)
	l.start()
	got := l.m[1].sh("for a in 192.0.2.101 198.51.100.1 2001:db8::101 2001:db8:1::1; do ip route get $a; done")
	if strings.Count(got, "src 192.0.2.1 ") != 2 || strings.Count(got, "src 2001:db8::1 ") != 2 {
		t.Errorf("got\n%swant the permanent addresses as sources", got)
	}
}

func TestPermanentAddressIsNotTouched(t *testing.T) {
	l := newLab(t, 1, false)
	m := l.m[1]
	l.start()
	m.sh("ip address add 192.0.2.100/24 dev eth0; ip address add 2001:db8::100/64 dev lo")
	m.wantProblem("permanent address of this machine")
	m.wantKernel(0)

	m.sh("ip address add 192.0.2.100/32 dev eth0; ip address add 2001:db8::100/128 dev eth0 nodad")
	for _, addr := range both {
		if err := m.keeper.Take(t.Context(), addr); err == nil {
			t.Errorf("Take(%s): got nil, want an error", addr)
		}
		l.must(m.keeper.Release(t.Context(), addr))
	}
	l.must(m.keeper.Set(nil))
	l.must(m.keeper.Release(t.Context(), addr4))
	if got := m.sh("ip -o address show permanent"); strings.Count(got, "100/") != 4 {
		t.Errorf("got\n%swant the four configured addresses", got)
	}
}

func TestIdleKeeperHasNoAddressAndNoSocket(t *testing.T) {
	l := newLab(t, 1, false)
	m := l.m[1]
	l.start()
	l.must(m.keeper.Set(nil))
	m.wantKernel(0)
	wantNoSocket := func(script string) {
		l.await(func() string { return m.sh(script) })
	}
	const packet = "tail -n +2 /proc/net/packet"
	wantNoSocket(packet + `; awk 'NR > 1 && $2 == 0 && $3 != 0' /proc/net/netlink`)
	if got := m.keeper.Status(); len(got) != 0 {
		t.Errorf("got %+v, want no status", got)
	}
	if err := m.keeper.Take(t.Context(), addr4); err == nil {
		t.Error("Take of an address that is not listed: got nil, want an error")
	}
	l.wantCalm(func() { l.must(m.keeper.Set(m.standby())) })
	wantNoSocket(packet)
}

func TestPeersOfTheOtherIPVersion(t *testing.T) {
	l := newLab(t, 2, false)
	l.m[1].start()
	l.m[1].wantHeld()
	list := l.m[2].addresses()
	list[0].Peers, list[1].Peers = list[1].Peers, list[0].Peers
	l.m[2].run(list)
	l.m[2].wantStatus("holder m1", func(s floating.Status) bool { return s.Holder.IsValid() && s.Holder.Is4() != s.Addr.Is4() })
}

func TestUnfitAddressesAreReported(t *testing.T) {
	l := newLab(t, 2, false)
	m := l.m[1]
	m.run(nil)
	for problem, addrs := range map[string][2]string{
		"no interface":                         {"198.51.100.1", "2001:db8:1::1"},
		"network or broadcast address":         {"192.0.2.255", "2001:db8::"},
		"permanent address of this machine":    {"192.0.2.1", "2001:db8::1"},
		"permanent address of another machine": {"192.0.2.2", "2001:db8::2"},
	} {
		list := m.addresses()
		list[0].Addr, list[1].Addr = netip.MustParseAddr(addrs[0]), netip.MustParseAddr(addrs[1])
		l.must(m.keeper.Set(list))
		m.wantProblem(problem)
	}
}

func TestSubnets(t *testing.T) {
	l := newLab(t, 1, false)
	m := l.m[1]
	l.start()
	m.sh(`add() { ip link add $1 $2 type veth peer name p$3; ip link set p$3 up; ip address add 10.$3.0.1/24 dev $1; }
		add docker0 up 1; add podman1 up 2; add br-0123456789ab up 3; add flannel.1 up 4; add eth1 down 5; add br-lan up 6
		ip address add 10.7.0.1/32 dev eth0; ip address add 169.254.0.1/16 dev eth0
		ip address add 2001:db8:8::1/128 dev eth0 nodad; ip route add 2001:db8:8::/64 dev eth0 proto ra`)
	l.await(func() string {
		var got []netip.Prefix
		l.must(m.Do(func() (err error) {
			got, err = floating.Subnets()
			return err
		}))
		if want := "[10.6.0.0/24 192.0.2.0/24 2001:db8::/64 2001:db8:8::/64]"; fmt.Sprint(got) != want {
			return fmt.Sprintf("got %v, want %s", got, want)
		}
		return ""
	})
}

func TestSetRefusesInvalidAddresses(t *testing.T) {
	for _, list := range [][]floating.Address{
		{{}},
		{{Addr: netip.MustParseAddr("127.0.0.1")}},
		{{Addr: netip.MustParseAddr("fe80::1")}},
		{{Addr: addr6.WithZone("eth0")}},
		{{Addr: addr4, Rank: -1}},
		{{Addr: addr4, Peers: []netip.Addr{{}}}},
		{{Addr: addr4}, {Addr: netip.AddrFrom16(addr4.As16())}},
	} {
		if err := floating.New(floating.Config{}).Set(list); err == nil {
			t.Errorf("Set(%v): got nil, want an error", list)
		}
	}
}

func TestTakeWaitsForRun(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	if err := floating.New(floating.Config{}).Take(ctx, addr4); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want a timeout", err)
	}
}

// BenchmarkGap measures how long a client has no service after the holder is cut off. Each iteration
// measures this package and then keepalived with its default timers:
//
//	STRAKE_LAB=on go test ./overlay/floating -run '^$' -bench Gap -benchtime 9x
func BenchmarkGap(b *testing.B) {
	if _, err := exec.LookPath("keepalived"); err != nil {
		b.Skip("needs keepalived")
	}
	var ours, theirs []float64
	for i := 0; b.Loop(); i++ {
		phase := time.Duration(i) * 382 * time.Millisecond % time.Second // spreads the cuts over the period of keepalived
		ours = append(ours, measureGap(b, phase, func(m *machine) { m.spawn() }))
		theirs = append(theirs, measureGap(b, phase, startKeepalived))
	}
	b.Logf("gaps in seconds: floating %.2f, keepalived %.2f", ours, theirs)
	median := func(all []float64) float64 {
		slices.Sort(all)
		return (all[len(all)/2] + all[(len(all)-1)/2]) / 2
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(median(ours), "floating-s")
	b.ReportMetric(median(theirs), "keepalived-s")
	b.ReportMetric(median(ours)/median(theirs), "ratio")
}

// measureGap returns the seconds from the cut to the first answer of the second machine.
func measureGap(b *testing.B, phase time.Duration, start func(*machine)) float64 {
	l := newLab(b, 2, true)
	defer l.segment.Close()
	start(l.m[1])
	l.await(func() string { return strings.TrimPrefix(l.get(addr4, time.Second), "m1") })
	start(l.m[2])
	time.Sleep(calm + phase)
	l.m[2].wantKernel(0)

	l.must(l.segment.SetCut(l.m[1].Host, true))
	cut := time.Now()
	var requests sync.WaitGroup
	defer requests.Wait()
	gap := make(chan time.Duration, 1)
	for tick, timeout := time.Tick(10*time.Millisecond), time.After(patience); ; {
		select {
		case d := <-gap:
			return d.Seconds()
		case <-timeout:
			b.Fatal("m2 did not take over")
		case <-tick:
			requests.Go(func() {
				if l.get(addr4, 200*time.Millisecond) == "m2" {
					select {
					case gap <- time.Since(cut):
					default:
					}
				}
			})
		}
	}
}

func startKeepalived(m *machine) {
	dir := m.lab.t.TempDir()
	config := fmt.Sprintf("vrrp_instance a {\ninterface eth0\nvirtual_router_id 1\npriority %d\nvirtual_ipaddress {\n%s\n}\n}\n", 101-m.number, addr4)
	m.lab.must(os.WriteFile(filepath.Join(dir, "conf"), []byte(config), 0o600))
	cmd := exec.Command("keepalived", "--dont-fork", "--vrrp", "--no-syslog",
		"--use-file", filepath.Join(dir, "conf"), "--pid", filepath.Join(dir, "pid"), "--vrrp_pid", filepath.Join(dir, "vrrp"))
	// The end of the first process in a PID namespace also ends its children.
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID}
	_, err := m.Start(cmd, nil)
	m.lab.must(err)
}
