//go:build linux

package floating

import (
	"slices"
	"testing"
	"time"
)

// peak returns the most ARP packets that a machine has sent in one second.
func (s *simulation) peak() (most []simPacket) {
	for _, m := range s.machines {
		first := 0
		for i, p := range m.arp {
			for p.at-m.arp[first].at > time.Second {
				first++
			}
			if i-first >= len(most) {
				most = m.arp[first : i+1]
			}
		}
	}
	return most
}

// everyCluster runs a test for 1 to 5 addresses on 2 to 7 machines, and then checks the rate of ARP. As
// in the scheduler, three machines are candidates for an address, and the holder may be in standby.
// Machine 0 holds all addresses or, for each third seed, only some. No client has a gap of more than maxGap.
func everyCluster(t *testing.T, maxGap time.Duration, test func(*simulation)) {
	var peak int
	var gap time.Duration
	for seed := range *seeds * 9 {
		machines, addresses := 2+int(seed/5%6), 1+int(seed%5)
		s := newSimulation(t, seed, machines, addresses, seed/30%2 == 0)
		order, alike := s.rand.Perm(machines), s.rand.IntN(2) == 0
		for _, s := range s.all {
			if !alike {
				order = s.rand.Perm(machines)
			}
			for i, m := range s.machines {
				m.Rank = min(order[i], 3)
				m.Standby = m.Rank == 3
			}
			holder := s.machines[0]
			if seed/60%3 == 2 {
				holder = s.machines[s.rand.IntN(machines)]
			}
			s.apply(holder, holder.take(s.now))
		}
		s.run(5*time.Second + s.random(renewal))
		for _, s := range s.all {
			s.dark, s.moves, s.takes = 0, 0, 0
		}
		for _, m := range s.machines {
			m.arp = slices.DeleteFunc(m.arp, func(p simPacket) bool { return p.at < s.now-time.Second })
		}
		test(s)
		for _, s := range s.all {
			s.wantHolder(s.client)
			s.want(s.dark <= maxGap, "got a gap of %v, want at most %v", s.dark, maxGap)
			gap = max(gap, s.dark)
		}
		most := s.peak()
		s.want(len(most) <= 13, "got %d ARP packets from a machine in a second, want at most 13:\n%v", len(most), most)
		peak = max(peak, len(most))
	}
	t.Logf("at most %d ARP packets in a second, and a gap of %v", peak, gap)
}

func (s *simulation) wantTakes(most int) {
	s.t.Helper()
	for _, s := range s.all {
		s.want(s.takes <= most && s.moves <= most, "got %d takeovers and %d moves, want at most %d", s.takes, s.moves, most)
	}
}

func TestSimulatedARPRateAtRest(t *testing.T) {
	t.Parallel()
	everyCluster(t, 0, func(s *simulation) {
		s.run(10 * time.Second)
		s.wantTakes(0)
	})
}

func TestSimulatedARPRateWithLoss(t *testing.T) {
	t.Parallel()
	everyCluster(t, 0, func(s *simulation) {
		s.loss = 0.3
		s.run(20 * time.Second)
		s.wantTakes(0)
	})
}

func TestSimulatedARPRateWhileTheHolderRestarts(t *testing.T) {
	t.Parallel()
	everyCluster(t, 0, func(s *simulation) {
		old := s.machines[0]
		old.frozen = true
		s.run(s.random(7 * time.Second))
		if s.rand.IntN(2) == 0 { // otherwise it has only stalled
			old.shared = budget{}
			for _, s := range s.all {
				s.machines[0].restart(s)
			}
		}
		old.frozen = false
		s.run(4 * time.Second)
		s.wantTakes(0)
	})
}

func TestSimulatedARPRateInAFailover(t *testing.T) {
	t.Parallel()
	everyCluster(t, 1600*time.Millisecond, func(s *simulation) {
		for _, m := range s.machines[0].all {
			m.side = 1
		}
		s.run(2*time.Second + s.random(4*time.Second))
		s.wantTakes(1)
		for _, m := range s.machines[0].all {
			m.side = 0
		}
		s.run(4 * time.Second)
	})
}

func TestSimulatedARPRateInAHandover(t *testing.T) {
	t.Parallel()
	everyCluster(t, 0, func(s *simulation) {
		pause := s.random(2 * interval)
		for _, s := range s.all {
			old, next := s.machines[0], s.machines[1]
			if !old.held {
				continue
			}
			for !next.budget.allows(s.now, urgent) { // as Keeper.Take does
				s.run(interval)
			}
			s.apply(next, next.take(s.now))
			s.run(pause)
			old.release("planned")
			s.apply(old, actions{})
		}
		s.run(4 * time.Second)
		s.wantTakes(1)
	})
}

func TestSimulatedManyAddressesShareTheBudget(t *testing.T) {
	t.Parallel()
	for seed := range *seeds / 4 {
		s := newSimulation(t, seed, 2+int(seed%2), 20, true)
		for _, s := range s.all {
			s.apply(s.machines[0], s.machines[0].take(s.now))
		}
		s.run(10 * time.Second)
		for _, s := range s.all {
			s.machines[0].side, s.dark = 1, 0
		}
		s.run(10 * time.Second)
		for _, s := range s.all {
			s.wantHolder(s.client)
			s.want(s.dark < 7*time.Second, "got a gap of %v", s.dark)
		}
		s.want(len(s.peak()) <= 13, "got %v in a second, want at most 13 ARP packets", s.peak())
	}
}

func TestSimulatedStrangerWithFiveAddressesIsFound(t *testing.T) {
	t.Parallel()
	for seed := range *seeds / 4 {
		s, host := newSimulation(t, seed, 3, 5, true), new(simHost)
		for _, s := range s.all {
			s.machines = append(s.machines, &simMachine{hw: mac{6}, expires: time.Hour, simHost: host})
		}
		s.run(15 * time.Second)
		for _, s := range s.all {
			s.machines = s.machines[:3]
			for _, m := range s.machines {
				_, got := m.others()
				s.want(s.takes == 0 && got == mac{6}, "%s: got %d takeovers and stranger %x", m.addr, s.takes, got)
			}
		}
		s.want(len(s.peak()) <= 13, "got %v in a second, want at most 13 ARP packets", s.peak())
	}
}
