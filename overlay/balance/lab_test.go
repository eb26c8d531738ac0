//go:build linux

package balance_test

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/testing/labtest"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/overlay/balance"
)

// patience limits each wait. Only a failing test waits this long.
const patience = time.Minute

func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "6") // the tests mostly wait; the command line overrides this
	m.Run()
}

// family has the addresses and the words of nft that differ between IPv4 and IPv6.
type family struct {
	name               string // as in nft
	lan, bridge, flags string // lan and bridge lack the last number
	bits               int
}

var (
	ipv4 = family{name: "ip", lan: "192.0.2.", bridge: "10.88.0.", bits: 24}
	ipv6 = family{name: "ip6", lan: "2001:db8::", bridge: "fd88::", flags: "nodad", bits: 64}
)

// lab is a network segment: a bridge in a namespace of its own.
type lab struct {
	*machine
	floating netip.Addr
}

// machine is a network namespace. The kernel removes it when the test ends.
type machine struct {
	testing.TB
	family
	addr     netip.Addr
	ns       *os.File
	accepted atomic.Int64 // by all its servers
}

func inBothFamilies(t *testing.T, test func(*testing.T, *lab)) {
	t.Parallel()
	for _, f := range []family{ipv4, ipv6} {
		t.Run(f.name, func(t *testing.T) {
			t.Parallel()
			test(t, newLab(t, f))
		})
	}
}

func newLab(t testing.TB, f family) *lab {
	labtest.Require(t, "ip", "nft", "iptables")
	l := &lab{newMachine(t, f), netip.MustParseAddr(f.lan + "100")}
	l.sh("ip link add lan up type bridge mcast_snooping 0")
	return l
}

func newMachine(t testing.TB, f family) *machine {
	m := &machine{TB: t, family: f}
	err := switched(func() error { return unix.Unshare(unix.CLONE_NEWNET) }, func() (err error) {
		m.ns, err = currentNamespace()
		return err
	})
	if err != nil {
		t.Fatalf("make a network namespace: %v", err)
	}
	t.Cleanup(func() { m.ns.Close() })
	// A new namespace copies the IPv4 settings of the host.
	m.sh("ip link set lo up; cd /proc/sys/net; echo 0 >ipv4/ip_forward; echo 0 >ipv6/conf/default/accept_dad")
	return m
}

// add returns a machine whose address ends with n.
func (l *lab) add(n int) *machine { return l.plug("lan", l.lan, n) }

func (m *machine) plug(bridge, network string, n int) *machine {
	other := newMachine(m.TB, m.family)
	other.addr = netip.MustParseAddr(fmt.Sprint(network, n))
	m.sh("ip link add port%d up master %s type veth peer eth0 netns /proc/%d/fd/%d", n, bridge, os.Getpid(), other.ns.Fd())
	other.sh("ip link set eth0 up; ip address add %s/%d dev eth0 %s", other.addr, m.bits, m.flags)
	m.eventually(func() error { // a bridge enables a port some time after the carrier
		if out := m.sh("ip -d link show port%d", n); !strings.Contains(out, "state forwarding") {
			return fmt.Errorf("the port does not forward: %s", out)
		}
		return nil
	})
	return other
}

// container returns a namespace on the bridge of m.
func (m *machine) container(n int) *machine { return m.behind("podman0", m.bridge, n) }

// containerOn returns a namespace on a new bridge of m. n is from 10 to 87.
func (m *machine) containerOn(bridge string, n int) *machine {
	return m.behind(bridge, strings.Replace(m.bridge, "88", fmt.Sprint(n), 1), n)
}

func (m *machine) behind(bridge, network string, n int) *machine {
	m.sh("ip link show %s || { ip link add %[1]s address 02:00:00:00:00:01 up type bridge mcast_snooping 0; ip address add %s1/%d dev %[1]s %[4]s; }",
		bridge, network, m.bits, m.flags)
	c := m.plug(bridge, network, n)
	c.sh("ip route add default via %s1", network)
	return c
}

// publish translates a port of m as Podman does.
func (m *machine) publish(port uint16, to netip.AddrPort) {
	m.sh(`nft 'table inet podman; delete table inet podman; table inet podman {
		chain published { fib daddr type local tcp dport %d dnat %s to %s; }
		chain prerouting { type nat hook prerouting priority -100; jump published; }
		chain output { type nat hook output priority -100; jump published; }
		chain forward { type filter hook forward priority 0; ct state invalid drop; }; }'`, port, m.name, to)
}

func (m *machine) hold(addr netip.Addr) { m.sh("ip address add %s dev eth0 %s", addr, m.lifetime()) }

// lifetime keeps the kernel from choosing a floating IPv6 address as source.
func (m *machine) lifetime() string {
	if m.family == ipv6 {
		return "nodad preferred_lft 0"
	}
	return ""
}

// pointTo has the effect of an announcement by the holder of addr.
func (m *machine) pointTo(addr netip.Addr, holder *machine) {
	m.sh("ip neigh replace %s dev eth0 lladdr %s", addr, strings.Fields(holder.sh("ip -br link show eth0"))[2])
}

// switched runs enter and f on one thread, and then returns the thread to its namespace.
func switched(enter, f func() error) error {
	runtime.LockOSThread()
	home, err := currentNamespace()
	if err == nil {
		defer home.Close()
		err = enter()
	}
	if err == nil {
		err = f()
		if err := unix.Setns(int(home.Fd()), unix.CLONE_NEWNET); err != nil {
			return err // the thread stays locked, and ends with the goroutine
		}
	}
	runtime.UnlockOSThread()
	return err
}

func currentNamespace() (*os.File, error) { return os.Open("/proc/thread-self/ns/net") }

// inside runs f in the namespace. Goroutines that f starts are outside.
func (m *machine) inside(f func() error) error {
	return switched(func() error { return unix.Setns(int(m.ns.Fd()), unix.CLONE_NEWNET) }, f)
}

func (m *machine) must(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

func (m *machine) limit() context.Context {
	ctx, cancel := context.WithTimeout(m.Context(), patience)
	m.Cleanup(cancel)
	return ctx
}

func (m *machine) eventually(check func() error) {
	m.Helper()
	m.must(wait.Until(m.limit(), check))
}

func (m *machine) sh(format string, args ...any) string {
	m.Helper()
	var out []byte
	script, ctx := fmt.Sprintf(format, args...), m.limit()
	err := m.inside(func() (err error) {
		out, err = exec.CommandContext(ctx, "sh", "-ec", script).CombinedOutput()
		return err
	})
	if err != nil {
		m.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// balancer runs on a machine until stop, or the end of the test.
type balancer struct {
	*balance.Balancer
	m    *machine
	stop func()
}

func (m *machine) run() *balancer {
	b := balance.New(balance.Config{})
	ctx, cancel := context.WithCancel(m.Context())
	ended := make(chan error, 1)
	go func() { ended <- m.inside(func() error { return b.Run(ctx) }) }()
	stop := sync.OnceFunc(func() {
		cancel()
		if err := <-ended; err != nil {
			m.Errorf("Run: %v", err)
		}
	})
	m.Cleanup(stop)
	return &balancer{b, m, stop}
}

func (b *balancer) set(ports ...balance.Port) *balancer {
	b.m.Helper()
	b.m.must(b.Set(ports))
	b.m.must(b.Sync(b.m.limit()))
	return b
}

func (b *balancer) adopt(addr, old netip.Addr, d time.Duration) error {
	ctx := b.m.limit()
	return b.m.inside(func() error { return b.Adopt(ctx, addr, old, d) })
}

func (b *balancer) awaitConnections(addr netip.Addr, want int) {
	b.m.Helper()
	b.m.eventually(func() error {
		return b.m.inside(func() error {
			if got, err := b.Connections(b.m.Context(), addr); got != want || err != nil {
				return fmt.Errorf("got %d connections and %v, want %d", got, err, want)
			}
			return nil
		})
	})
}

// await waits until the only port has these silent backends, and a problem that contains the text.
func (b *balancer) await(problem string, silent ...netip.AddrPort) {
	b.m.Helper()
	b.m.eventually(func() error {
		s := b.Status()
		if s.Err != nil || len(s.Ports) != 1 || !slices.Equal(s.Ports[0].Silent, silent) ||
			!strings.Contains(s.Ports[0].Problem, problem) || problem == "" && s.Ports[0].Problem != "" {
			return fmt.Errorf("got %+v, want the problem %q and the silent backends %v", s, problem, silent)
		}
		return nil
	})
}

func (m *machine) at(port uint16) netip.AddrPort { return netip.AddrPortFrom(m.addr, port) }

func (l *lab) floatingAt(port uint16) netip.AddrPort { return netip.AddrPortFrom(l.floating, port) }

func (l *lab) port(backends ...balance.Backend) balance.Port {
	return balance.Port{Addr: l.floating, Port: 80, Backends: backends}
}

func remote(addr netip.AddrPort) balance.Backend { return balance.Backend{Addr: addr} }

func local(addr netip.AddrPort) balance.Backend { return balance.Backend{Addr: addr, Local: true} }

// listen accepts connections on all addresses, and closes each after handle.
func (m *machine) listen(port uint16, handle func(net.Conn)) net.Listener {
	var l net.Listener
	m.must(m.inside(func() (err error) {
		network := map[family]string{ipv4: "tcp4", ipv6: "tcp6"}[m.family]
		l, err = new(net.ListenConfig).Listen(m.Context(), network, fmt.Sprint(":", port))
		return err
	}))
	m.Cleanup(func() { l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			m.accepted.Add(1)
			go func() {
				defer conn.Close()
				defer context.AfterFunc(m.Context(), func() { conn.Close() })()
				handle(conn)
			}()
		}
	}()
	return l
}

// serve answers each line with "NAME sees CLIENT".
func (m *machine) serve(port uint16, name string) netip.AddrPort {
	m.listen(port, func(conn net.Conn) {
		for lines := bufio.NewScanner(conn); lines.Scan(); {
			fmt.Fprintln(conn, name, "sees", conn.RemoteAddr().(*net.TCPAddr).IP)
		}
	})
	return m.at(port)
}

func (m *machine) dial(to netip.AddrPort, timeout time.Duration) (conn net.Conn, err error) {
	err = m.inside(func() error {
		conn, err = (&net.Dialer{Timeout: timeout}).DialContext(m.Context(), "tcp", to.String())
		return err
	})
	return conn, err
}

// connect returns a connection that has carried a request.
func (m *machine) connect(to netip.AddrPort) net.Conn {
	m.Helper()
	conn, err := m.dial(to, patience)
	m.must(err)
	m.Cleanup(func() { conn.Close() })
	_, err = ask(conn, patience)
	m.must(err)
	return conn
}

func ask(conn net.Conn, timeout time.Duration) (string, error) {
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return "", err
	}
	if _, err := io.WriteString(conn, "\n"); err != nil {
		return "", err
	}
	line, err := bufio.NewReader(conn).ReadString('\n')
	return strings.TrimSpace(line), err
}

// get sends one request on a new connection.
func (m *machine) get(to netip.AddrPort, timeout time.Duration) (string, error) {
	conn, err := m.dial(to, timeout)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	return ask(conn, timeout)
}

// expect sends requests until it has seen each answer, and at least 20. No request may fail or get another answer.
func (m *machine) expect(to netip.AddrPort, want ...string) {
	m.Helper()
	seen := map[string]bool{}
	for i := 0; i < 20 || len(seen) < len(want); i++ {
		got, err := m.get(to, patience)
		if err != nil || !slices.Contains(want, got) || i == 1000 {
			m.Fatalf("request %d from %s to %s: got %q and %v after %q, want %q", i, m.addr, to, got, err, slices.Sorted(maps.Keys(seen)), want)
		}
		seen[got] = true
	}
}

// awaitAnswer repeats a request until it gets the answer.
func (m *machine) awaitAnswer(to netip.AddrPort, want string) {
	m.Helper()
	m.eventually(func() error {
		if got, err := m.get(to, time.Second); got != want {
			return fmt.Errorf("from %s to %s: got %q and %v, want %q", m.addr, to, got, err, want)
		}
		return nil
	})
}

func (m *machine) expectRefusal(to netip.AddrPort) {
	m.Helper()
	if got, err := m.get(to, patience); err == nil || !strings.Contains(err.Error(), "connection refused") {
		m.Errorf("from %s to %s: got %q and %v, want a refusal", m.addr, to, got, err)
	}
}

// expectSilence checks that new connections get no answer at all.
func (m *machine) expectSilence(to ...netip.AddrPort) {
	m.Helper()
	for _, to := range to {
		conn, err := m.dial(to, 200*time.Millisecond)
		if err == nil {
			conn.Close()
		}
		if e, ok := errors.AsType[net.Error](err); !ok || !e.Timeout() {
			m.Errorf("from %s to %s: got %v, want a timeout", m.addr, to, err)
		}
	}
}

func (m *machine) expectOn(conn net.Conn, want string) {
	m.Helper()
	if got, err := ask(conn, patience); got != want {
		m.Fatalf("open connection: got %q and %v, want %q", got, err, want)
	}
}

func sees(name string, client any) string { return fmt.Sprint(name, " sees ", client) }
