//go:build linux

package floating

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
)

var seeds = flag.Uint64("floating.seeds", 40, "number of seeds for each simulation")

var (
	simAddr    = netip.MustParseAddr("192.0.2.100")
	simGateway = netip.MustParseAddr("192.0.2.254")
)

// simulation is a segment with a clock of its own. Side 0 has the gateway and a client.
type simulation struct {
	*simSegment
	addr     netip.Addr
	machines []*simMachine
	client   *simMachine   // where the client sends; only announcements change it
	dark     time.Duration // how long the client has had no service
	moves    int           // how often the client has changed the machine
	takes    int
}

// simSegment is what the simulations of several addresses share.
type simSegment struct {
	t        *testing.T
	rand     *rand.Rand
	now      time.Duration
	loss     float64 // of each packet
	filtered bool    // the segment drops beacons
	all      []*simulation
	log      []string
}

// simMachine is a kernel and a process, for one address. A stranger has no election.
type simMachine struct {
	*election
	addr    netip.Addr
	hw      mac
	side    int
	frozen  bool
	expires time.Duration // of the floating address in the kernel
	next    time.Duration // round
	queue   []claim
	deaf    bool
	*simHost
}

// simHost is what the addresses of a machine share.
type simHost struct {
	all    []*simMachine
	shared budget
	arp    []simPacket // sent by the process or the kernel
}

type simPacket struct {
	at   time.Duration
	kind string
	addr netip.Addr
}

func (p simPacket) String() string { return fmt.Sprintln(p.at, p.kind, p.addr) }

func (m *simMachine) receive(c claim) {
	for _, m := range m.all {
		if m.election != nil && m.active() && !m.deaf && c.mac != m.hw {
			m.queue = append(m.queue, c)
		}
	}
}

// restart replaces the election, as a new process does.
func (m *simMachine) restart(s *simulation) {
	m.election, m.queue = &election{Address: m.Address, mac: m.hw, gateway: m.gateway, budget: m.budget}, nil
	if s.has(m) {
		m.resume(s.now)
	}
}

// simulate runs a test for each seed. Machine i has rank i, and machine 0 holds the address.
func simulate(t *testing.T, machines int, gateway bool, test func(*simulation)) {
	for seed := range *seeds {
		s := newSimulation(t, seed, machines, 1, gateway)
		s.run(3*time.Second + s.random(renewal))
		s.wantHolder(s.machines[0])
		s.dark, s.moves, s.takes = 0, 0, 0
		test(s)
	}
}

// newSimulation returns the simulation of the first address. The machines have the same index in all.
func newSimulation(t *testing.T, seed uint64, machines, addresses int, gateway bool) *simulation {
	segment := &simSegment{t: t, rand: rand.New(rand.NewPCG(seed, 0))}
	for addr := simAddr; len(segment.all) < addresses; addr = addr.Next() {
		segment.all = append(segment.all, &simulation{simSegment: segment, addr: addr})
	}
	first := segment.all[0]
	first.logf("seed %d, %d machines, %d addresses, gateway %v", seed, machines, addresses, gateway)
	for i, n := range segment.rand.Perm(machines) {
		host, next := new(simHost), first.random(interval)
		for _, s := range segment.all {
			m := &simMachine{simHost: host, addr: netip.AddrFrom4([4]byte{192, 0, 2, byte(i + 1)}), hw: mac{2, 5: byte(n + 1)}, next: next}
			m.election = &election{Address: Address{Addr: s.addr, Rank: i}, mac: m.hw, budget: &host.shared}
			if gateway {
				m.gateway = simGateway
			}
			for _, other := range s.machines {
				m.Peers, other.Peers = append(m.Peers, other.addr), append(other.Peers, m.addr)
			}
			s.machines, host.all = append(s.machines, m), append(host.all, m)
		}
	}
	return first
}

// everyLayout simulates two, three and twenty machines, with and without a gateway.
func everyLayout(t *testing.T, test func(*simulation)) {
	for _, machines := range []int{2, 3, 20} {
		simulate(t, machines, true, test)
		simulate(t, machines, false, test)
	}
}

func (s *simulation) random(d time.Duration) time.Duration {
	return time.Duration(s.rand.Int64N(int64(d)))
}

func (s *simulation) logf(format string, args ...any) {
	s.log = append(s.log, s.now.String()+" "+s.addr.String()+": "+fmt.Sprintf(format, args...))
}

func (s *simulation) want(ok bool, format string, args ...any) {
	s.t.Helper()
	if !ok {
		s.t.Fatalf("%s\n%s", fmt.Sprintf(format, args...), strings.Join(s.log, "\n"))
	}
}

func (s *simulation) has(m *simMachine) bool { return m.expires > s.now }

// wantHolder checks that only one kernel has the address, and that the client reaches it.
func (s *simulation) wantHolder(want *simMachine) {
	s.t.Helper()
	s.want(want != nil && s.client == want, "the client does not send to the expected holder")
	for _, m := range s.machines {
		s.want(s.has(m) == (m == want), "%s has the address: %v, want holder %s", m.addr, s.has(m), want.addr)
	}
}

// run advances all addresses. The fields frozen and next of the first address count for the machine.
func (s *simulation) run(d time.Duration) {
	const step = 5 * time.Millisecond
	for end := s.now + d; s.now < end; s.now += step {
		for i, m := range s.all[0].machines {
			if m.election != nil && !m.frozen && m.next <= s.now {
				m.next = s.now + interval + s.random(2*step)
				s.round(i)
			}
		}
		for _, s := range s.all {
			if s.client == nil || s.client.side != 0 || s.client.deaf || !s.has(s.client) {
				s.dark += step
			}
		}
	}
}

// round does the work of loop.round for a machine.
func (s *simulation) round(machine int) {
	sender := s.machines[machine]
	sender.shared.reserved = 0
	for _, m := range sender.all {
		for _, c := range m.queue {
			m.hear(c)
		}
		m.queue = m.queue[:0]
		sender.shared.reserved += m.reserve()
	}
	var claims []claim
	beacon := false
	for _, i := range s.rand.Perm(len(s.all)) {
		s, m := s.all[i], sender.all[i]
		a := m.round(s.now, s.has(m))
		s.apply(m, a)
		claims, beacon = append(claims, a.claims...), beacon || a.beacon
	}
	if !beacon || s.filtered {
		return
	}
	received := parseBeacon(encodeBeacon(append(claims, claim{addr: sender.addr, mac: sender.hw})))
	for _, other := range slices.Repeat(s.machines, beaconCopies(claims)) {
		if other != sender && other.side == sender.side && s.arrives() {
			for _, c := range received {
				other.receive(c)
			}
		}
	}
}

func (s *simulation) arrives() bool { return s.rand.Float64() >= s.loss }

func (s *simulation) apply(m *simMachine, a actions) {
	if a.write && !s.has(m) {
		s.takes++
		s.logf("%s (%x) takes: %s", m.addr, m.hw, m.reason)
	}
	if a.write {
		m.expires = s.now + lifetime
	}
	if !m.held && s.has(m) {
		m.expires = 0
		s.logf("%s releases: %s", m.addr, m.reason)
	}
	if a.announce && m.side == 0 && s.client != m && s.arrives() {
		s.client = m
		s.moves++
		s.logf("the client sends to %s", m.addr)
	}
	if a.announce {
		m.arp = append(m.arp, simPacket{s.now, "announcement", s.addr})
	}
	for _, q := range a.queries {
		m.arp = append(m.arp, simPacket{s.now, "query", q.addr})
		if q.addr == simGateway && m.side == 0 && s.arrives() && s.arrives() {
			m.receive(claim{addr: simGateway, mac: mac{4}})
		}
	}
	for _, other := range s.machines {
		if other == m || other.side != m.side {
			continue
		}
		if a.announce && s.arrives() {
			other.receive(claim{addr: s.addr, mac: m.hw, announced: true})
		}
		for _, q := range a.queries {
			owns := q.addr == other.addr || q.addr == s.addr && s.has(other)
			if owns && (q.to == mac{} || q.to == other.hw) && !other.deaf && s.arrives() {
				other.arp = append(other.arp, simPacket{s.now, "answer", q.addr})
				if s.arrives() {
					m.receive(claim{addr: q.addr, mac: other.hw})
				}
			}
		}
	}
}

func TestSimulatedHolderIsCutOffAndReturnsWithoutASecondGap(t *testing.T) {
	t.Parallel()
	everyLayout(t, func(s *simulation) {
		old := s.machines[0]
		old.side = 1
		s.run(1700*time.Millisecond + s.random(5*time.Second))
		s.want(s.client == s.machines[1] && s.dark < 1600*time.Millisecond, "got a gap of %v, want rank 1 within 1.6s", s.dark)
		old.side, s.dark, s.moves = 0, 0, 0
		s.run(1500 * time.Millisecond)
		s.wantHolder(s.client)
		s.want(s.dark == 0, "got a second gap of %v", s.dark)
		// Two machines without a gateway cannot tell which of them was cut off.
		s.want(s.moves == 0 || len(old.witnesses()) == 1, "got %d moves after the return, want 0", s.moves)
	})
}

func TestSimulatedCandidateIsCutOffAndReturnsUnnoticed(t *testing.T) {
	t.Parallel()
	everyLayout(t, func(s *simulation) {
		m := s.machines[1]
		m.side = 1
		s.run(s.random(5 * time.Second))
		m.side = 0
		s.run(2 * time.Second)
		s.wantHolder(s.client)
		s.want(s.dark == 0, "got a gap of %v", s.dark)
		s.want(s.takes == 0 || !m.gateway.IsValid(), "a machine that does not reach its gateway took the address")
	})
}

func TestSimulatedLastMachineHoldsTheAddress(t *testing.T) {
	t.Parallel()
	test := func(s *simulation) {
		last := len(s.machines) - 1
		for _, m := range s.machines[:last] {
			m.side, m.frozen, m.expires = 1, true, 0
		}
		s.run(20 * time.Second)
		s.wantHolder(s.machines[last])
		s.want(s.takes <= 1, "got %d takeovers, want at most 1", s.takes)
	}
	everyLayout(t, test)
	simulate(t, 1, false, test)
	simulate(t, 1, true, test)
}

func TestSimulatedLossMovesNothing(t *testing.T) {
	t.Parallel()
	for _, gateway := range []bool{true, false} {
		simulate(t, 3, gateway, func(s *simulation) {
			s.loss = 0.3
			s.run(10 * time.Minute)
			s.want(s.takes == 0 && s.dark == 0, "got %d takeovers and a gap of %v, want none", s.takes, s.dark)
		})
	}
}

func TestSimulatedStallsMoveNothing(t *testing.T) {
	t.Parallel()
	simulate(t, 3, true, func(s *simulation) {
		for range 20 {
			m := s.machines[s.rand.IntN(3)]
			m.frozen = true
			s.run(s.random(7 * time.Second))
			m.frozen = false
			s.run(2 * interval)
		}
		s.want(s.takes == 0 && s.dark == 0, "got %d takeovers and a gap of %v, want none", s.takes, s.dark)
	})
}

func TestSimulatedFrozenHolderDoesNotTakeTheAddressBack(t *testing.T) {
	t.Parallel()
	everyLayout(t, func(s *simulation) {
		old := s.machines[0]
		old.frozen = true
		s.run(12 * time.Second)
		old.frozen = false
		s.run(3 * time.Second)
		s.wantHolder(s.machines[1])
		s.want(s.takes == 1 && s.dark < 1600*time.Millisecond, "got %d takeovers and a gap of %v", s.takes, s.dark)
	})
}

func TestSimulatedHolderDoesNotGiveWayToAFrozenMachine(t *testing.T) {
	t.Parallel()
	everyLayout(t, func(s *simulation) {
		old := s.machines[0]
		old.frozen, old.side = true, 1
		s.run(2 * time.Second)
		old.side, s.dark = 0, 0
		s.run(lifetime)
		s.wantHolder(s.machines[1])
		s.want(s.dark == 0, "got a second gap of %v", s.dark)
	})
}

func TestSimulatedHandoverMovesTheClientOnce(t *testing.T) {
	t.Parallel()
	everyLayout(t, func(s *simulation) {
		old, next := s.machines[0], s.machines[1]
		old.Standby, next.Standby = s.rand.IntN(2) == 0, s.rand.IntN(2) == 0
		s.run(time.Second)
		next.queue = nil
		s.apply(next, next.take(s.now))
		s.run(s.random(3 * time.Second))
		old.release("planned")
		s.run(3 * time.Second)
		s.wantHolder(next)
		s.want(s.moves == 1 && s.dark == 0, "got %d moves and a gap of %v, want one move", s.moves, s.dark)
	})
}

func TestSimulatedHolderThatCannotReceiveIsReplaced(t *testing.T) {
	t.Parallel()
	simulate(t, 3, true, func(s *simulation) {
		s.machines[0].deaf = true
		s.run(5 * time.Second)
		s.wantHolder(s.machines[1])
		s.want(s.dark < 2500*time.Millisecond, "got a gap of %v", s.dark)
	})
}

// A machine with an older version also sends no beacons.
func TestSimulatedSegmentWithoutBeacons(t *testing.T) {
	t.Parallel()
	test := func(s *simulation) {
		s.filtered = true
		s.run(10 * time.Second)
		s.want(s.takes == 0 && s.dark == 0, "got %d takeovers and a gap of %v, want none", s.takes, s.dark)
		s.machines[0].side = 1
		s.run(2 * time.Second)
		s.want(s.dark < 1600*time.Millisecond, "got a gap of %v, want less than 1.6s", s.dark)
		s.machines[0].side = 0
		s.run(5 * time.Second)
		s.wantHolder(s.client)
	}
	for machines := 2; machines <= 3; machines++ {
		simulate(t, machines, true, test)
		simulate(t, machines, false, test)
	}
}

func TestSimulatedStrangerKeepsItsAddress(t *testing.T) {
	t.Parallel()
	everyLayout(t, func(s *simulation) {
		machines := s.machines
		stranger := &simMachine{hw: mac{byte(s.rand.IntN(2) * 6), 1}, expires: time.Hour, simHost: new(simHost)}
		s.machines = append(slices.Clone(machines), stranger)
		s.run(10 * time.Second)
		for _, m := range machines {
			_, got := m.others()
			s.want(!s.has(m) && got == stranger.hw, "%s: got held %v and stranger %x, want %x", m.addr, s.has(m), got, stranger.hw)
		}
		s.machines = machines
		s.run(2 * time.Second)
		s.wantHolder(machines[0])
	})
}

func TestSimulatedFaultsEndWithOneHolder(t *testing.T) {
	t.Parallel()
	test := func(s *simulation) {
		if s.rand.IntN(4) == 0 {
			for _, m := range s.machines {
				m.Rank = 0
			}
		}
		for range 60 {
			switch m := s.machines[s.rand.IntN(len(s.machines))]; s.rand.IntN(7) {
			case 0, 1:
				m.side = s.rand.IntN(3)
			case 2:
				m.frozen = !m.frozen
			case 3:
				s.loss = s.rand.Float64() * 0.6
			case 4:
				m.expires = 0
			case 5:
				m.restart(s)
			case 6:
				if !m.frozen {
					s.apply(m, m.take(s.now))
				}
			}
			s.run(s.random(3 * time.Second))
		}
		s.logf("the faults end")
		s.loss = 0
		for _, m := range s.machines {
			m.side, m.frozen = 0, false
		}
		s.run(6 * time.Second)
		s.wantHolder(s.client)
		s.dark, s.takes = 0, 0
		s.run(20 * time.Second)
		s.want(s.takes == 0 && s.dark == 0, "got %d takeovers and a gap of %v in a quiet network", s.takes, s.dark)
	}
	for machines := 2; machines <= 5; machines++ {
		simulate(t, machines, true, test)
		simulate(t, machines, false, test)
	}
}
