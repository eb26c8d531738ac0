//go:build linux

package floating_test

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/netlab"
	"github.com/strakeproject/strake/internal/testing/labtest"
	"github.com/strakeproject/strake/overlay/floating"
)

const (
	patience = time.Minute // for each event
	// calm is long enough for a wrong takeover. A slow machine only makes a test less strict.
	calm = 2500 * time.Millisecond
	// keeperVariable makes the test program run the Keeper of a machine: "NUMBER COUNT".
	keeperVariable = "FLOATING_TEST_KEEPER"
)

var (
	addr4 = netip.MustParseAddr("192.0.2.100")
	addr6 = netip.MustParseAddr("2001:db8::100")
	both  = []netip.Addr{addr4, addr6}
)

func TestMain(m *testing.M) {
	var number, count int
	if _, err := fmt.Sscan(os.Getenv(keeperVariable), &number, &count); err == nil {
		keeper := floating.New(floating.Config{Logger: slog.Default()})
		if err := keeper.Set(addresses(number, count)); err != nil {
			log.Fatal(err)
		}
		log.Fatal(keeper.Run(context.Background()))
	}
	if labtest.Enabled() {
		_ = flag.Set("test.parallel", "16") // the labs wait for the kernel; the command line overrides this
	}
	m.Run()
}

// own returns the permanent address of a host, in the IP version of another address.
func own(number int, like netip.Addr) netip.Addr {
	b := like.AsSlice()
	if b[len(b)-1] = byte(number); like.Is6() {
		b[len(b)-2] = 0
	}
	addr, _ := netip.AddrFromSlice(b)
	return addr
}

// addresses returns the list for one of the machines 1 to count.
func addresses(number, count int) []floating.Address {
	var all []floating.Address
	for _, addr := range both {
		a := floating.Address{Addr: addr, Rank: number - 1}
		for i := range count {
			a.Peers = append(a.Peers, own(i+1, addr))
		}
		all = append(all, a)
	}
	return all
}

// lab is a segment with machines and a client. Each host answers with its name on port 80.
type lab struct {
	t       testing.TB
	segment *netlab.Segment
	client  *machine
	m       []*machine // from index 1
}

type machine struct {
	*netlab.Host
	lab    *lab
	number int
	keeper *floating.Keeper
	stop   func()
	moves  atomic.Int64 // log lines about taken and released addresses
}

const clientNumber = 50

// newLab creates the hosts. If gateway is true, the client is the gateway of the machines.
func newLab(t testing.TB, machines int, gateway bool) *lab {
	labtest.Require(t, "ip", "nft")
	segment, err := netlab.NewSegment()
	l := &lab{t: t, segment: segment, m: []*machine{nil}}
	l.must(err)
	t.Cleanup(segment.Close)
	if t, ok := t.(*testing.T); ok {
		t.Parallel()
	}
	for i := range machines {
		l.m = append(l.m, l.addHost(i+1))
		if gateway {
			l.m[i+1].sh("ip route add default via 192.0.2.50; ip route add default via 2001:db8::32")
		}
	}
	// The client does not ask again for an address, so it depends on the announcements.
	l.client = l.addHost(clientNumber)
	l.client.sh("for name in arp_cache ndisc_cache; do ip ntable change name $name dev eth0 delay_probe 600000; done")
	return l
}

func (l *lab) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l *lab) addHost(number int) *machine {
	m := &machine{lab: l, number: number}
	var err error
	m.Host, err = l.segment.AddHost(m.String(), netip.PrefixFrom(own(number, addr4), 24), netip.PrefixFrom(own(number, addr6), 64))
	l.must(err)
	for _, network := range []string{"tcp4", "tcp6"} {
		listener, err := m.Listen(l.t.Context(), network, ":80")
		l.must(err)
		l.t.Cleanup(func() { listener.Close() })
		go func() {
			for {
				conn, err := listener.Accept()
				if err != nil {
					return
				}
				fmt.Fprint(conn, m)
				conn.Close()
			}
		}()
	}
	return m
}

// start runs the keepers of all machines, and returns when machine 1 holds the addresses.
func (l *lab) start() {
	l.t.Helper()
	l.m[1].start()
	l.m[1].wantHeld()
	l.wantHolder(l.m[1])
	for _, m := range l.m[2:] {
		m.start()
		m.wantFollows(l.m[1])
	}
}

// await polls a function until it returns an empty complaint.
func (l *lab) await(complaint func() string) {
	l.t.Helper()
	deadline := time.Now().Add(patience)
	for text := complaint(); text != ""; text = complaint() {
		if time.Now().After(deadline) {
			l.t.Fatal(text)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// get returns the name of the host that the client reaches at an address, or the error.
func (l *lab) get(addr netip.Addr, timeout time.Duration) string {
	ctx, cancel := context.WithTimeout(l.t.Context(), timeout)
	defer cancel()
	conn, err := l.client.DialContext(ctx, "tcp", netip.AddrPortFrom(addr, 80).String())
	if err != nil {
		return err.Error()
	}
	defer conn.Close()
	context.AfterFunc(ctx, func() { conn.Close() })
	name, err := io.ReadAll(conn)
	if err != nil {
		return err.Error()
	}
	return string(name)
}

// wantHolder waits until a machine has both addresses and serves the client.
func (l *lab) wantHolder(m *machine) {
	l.t.Helper()
	m.wantKernel(2)
	for _, addr := range both {
		l.await(func() string {
			if got := l.get(addr, time.Second); got != m.String() {
				return fmt.Sprintf("%s: got %s, want %s", addr, got, m)
			}
			return ""
		})
	}
}

// wantCalm checks that no keeper takes or releases an address during a function and some time after.
func (l *lab) wantCalm(during func()) {
	l.t.Helper()
	count := func() (n int64) {
		for _, m := range l.m[1:] {
			n += m.moves.Load()
		}
		return n
	}
	before := count()
	during()
	time.Sleep(calm)
	if got := count() - before; got != 0 {
		l.t.Fatalf("got %d changes of a holder, want none", got)
	}
}

func (m *machine) String() string { return "m" + strconv.Itoa(m.number) }

func (m *machine) addresses() []floating.Address { return addresses(m.number, len(m.lab.m)-1) }

func (m *machine) standby() []floating.Address {
	all := m.addresses()
	for i := range all {
		all[i].Standby = true
	}
	return all
}

func (m *machine) start() { m.run(m.addresses()) }

// run starts a new Keeper.
func (m *machine) run(list []floating.Address) {
	keeper := floating.New(floating.Config{Logger: slog.New(slog.NewTextHandler(m, nil))})
	m.lab.must(keeper.Set(list))
	ctx, cancel := context.WithCancel(m.lab.t.Context())
	done := make(chan error, 1)
	go func() { done <- m.Do(func() error { return keeper.Run(ctx) }) }()
	m.keeper, m.stop = keeper, sync.OnceFunc(func() {
		cancel()
		m.lab.must(<-done)
	})
	m.lab.t.Cleanup(m.stop)
}

// spawn starts a Keeper in a process of its own.
func (m *machine) spawn() *netlab.Process {
	program, err := os.Executable()
	m.lab.must(err)
	cmd := exec.Command(program)
	cmd.Env, cmd.Stderr = append(os.Environ(), fmt.Sprint(keeperVariable, "=", m.number, len(m.lab.m)-1)), m
	process, err := m.Start(cmd, nil)
	m.lab.must(err)
	return process
}

// Write receives the log of the keeper.
func (m *machine) Write(p []byte) (int, error) {
	text := strings.TrimSpace(string(p))
	m.moves.Add(int64(strings.Count(text, "address taken") + strings.Count(text, "address released")))
	if t, ok := m.lab.t.(*testing.T); ok {
		t.Log(m, text)
	}
	return len(p), nil
}

func (m *machine) sh(script string) string {
	m.lab.t.Helper()
	return m.lab.sh(m.Host, script)
}

func (l *lab) sh(h *netlab.Host, script string) string {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), patience)
	defer cancel()
	var out []byte
	err := h.Do(func() (err error) {
		out, err = exec.CommandContext(ctx, "sh", "-ec", script).CombinedOutput()
		return err
	})
	if err != nil {
		l.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// wantKernel waits until the kernel has a number of the floating addresses.
func (m *machine) wantKernel(want int) {
	m.lab.t.Helper()
	m.lab.await(func() string {
		got := m.sh("ip -o address")
		if strings.Count(got, addr4.String()+"/32")+strings.Count(got, addr6.String()+"/128") != want {
			return fmt.Sprintf("%s: got\n%swant %d floating addresses", m, got, want)
		}
		return ""
	})
}

// wantStatus waits until both addresses have a state. It depends on Changes.
func (m *machine) wantStatus(want string, ok func(floating.Status) bool) {
	m.lab.t.Helper()
	timeout := time.After(patience)
	for {
		got := m.keeper.Status()
		if len(got) == 2 && ok(got[0]) && ok(got[1]) {
			return
		}
		select {
		case <-m.keeper.Changes():
		case <-timeout:
			m.lab.t.Fatalf("%s: got %+v, want %s", m, got, want)
		}
	}
}

func (m *machine) wantHeld() {
	m.lab.t.Helper()
	m.wantStatus("held", func(s floating.Status) bool { return s.Held && s.Problem == "" && s.Interface == "eth0" })
}

func (m *machine) wantFollows(holder *machine) {
	m.lab.t.Helper()
	m.wantStatus("holder "+holder.String(), func(s floating.Status) bool {
		return !s.Held && s.Problem == "" && s.Holder == own(holder.number, s.Addr)
	})
}

func (m *machine) wantProblem(text string) {
	m.lab.t.Helper()
	m.wantStatus(text, func(s floating.Status) bool { return !s.Held && strings.Contains(s.Problem, text) })
}
