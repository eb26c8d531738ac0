package simulation

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
)

// fault is one kind of harm. Its function returns when the harm has ended.
type fault struct {
	name string
	harm func(s *simulation, k blow)
	// isMild is true if it stops no unit, and so is no reason for a good release to fail.
	isMild bool
}

// blow is a fault that has found its machines.
type blow struct {
	machine, other string
	duration       time.Duration
	variant        int // a random number
}

var allFaults = []fault{
	{name: "power cut", harm: (*simulation).powerCut},
	{name: "lost disk", harm: (*simulation).lostDisk},
	{name: "full disk", harm: (*simulation).fullDisk},
	{name: "full pool", harm: (*simulation).fullPool},
	{name: "failed writes", harm: (*simulation).failedWrites},
	{name: "stalled pool", harm: (*simulation).stalledPool},
	{name: "isolation", harm: (*simulation).isolation},
	{name: "cut link", harm: (*simulation).cutLink, isMild: true},
	{name: "one-way link", harm: (*simulation).oneWayLink, isMild: true},
	{name: "lost answers", harm: (*simulation).lostAnswers},
	{name: "flapping", harm: (*simulation).flapping},
	{name: "pause", harm: (*simulation).pauseDaemon},
	{name: "crash", harm: (*simulation).crashDaemon},
	{name: "wrong clock", harm: (*simulation).wrongClock, isMild: true},
	{name: "damaged image", harm: (*simulation).damagedImage},
	{name: "dead repository", harm: (*simulation).deadRepository, isMild: true},
	{name: "killed client", harm: (*simulation).killedClient, isMild: true},
}

func faultNamed(name string) fault {
	return allFaults[slices.IndexFunc(allFaults, func(f fault) bool { return f.name == name })]
}

// strike is a fault that waits for its phase.
type strike struct {
	fault
	blow
	phase phase
	delay time.Duration // after the begin of the phase
	role  string        // of the machine
}

func (s *simulation) drawStrike(p phase) strike {
	k := strike{fault: allFaults[s.IntN(len(allFaults))], phase: p, role: s.Pick("leader", "source", "source", "target", "target", "bystander")}
	k.variant = s.IntN(1 << 20)
	k.duration = time.Duration(1+s.IntN([]int{15, 60, 240, 240}[s.IntN(4)])) * time.Second
	switch {
	case p == anyTime:
		k.delay = time.Duration(s.IntN(45_000)) * time.Millisecond
	case s.IntN(3) == 0:
		k.delay = time.Duration(s.IntN(4000)) * time.Millisecond
	}
	return k
}

// awaitStrike returns at the time of a strike. If its phase does not come, any time is right.
func (s *simulation) awaitStrike(k strike, c command, ended <-chan struct{}) {
	defer time.Sleep(k.delay)
	patience := time.After(s.failover + 45*time.Second)
	for k.phase != anyTime && !slices.Contains(s.phasesNow(c, ended), k.phase) {
		select {
		case <-patience:
			return
		case <-s.cache.Changed():
			s.cache.TakeChanges()
		}
	}
}

// cast returns the machine of each role.
func (s *simulation) cast() map[string]string {
	g := s.shopGroup()
	leader, _ := s.Registry.Leader(s.Context()) // there may be none
	roles := map[string]string{"leader": leader.Machine, "source": g.Machine}
	if g.Holders != nil {
		roles["target"] = g.Holders[0].Machine
	}
	for _, m := range s.cache.Moves() {
		if !m.Finished() && m.To != "" && m.To != m.From {
			roles["source"], roles["target"] = m.From, m.To
		}
	}
	return roles
}

// strike begins a fault. A machine has one fault at a time, so the fault may hit a bystander instead.
func (s *simulation) strike(k strike, c command, ended <-chan struct{}, faults *sync.WaitGroup) {
	roles, phases := s.cast(), s.phasesNow(c, ended)
	s.Locked(func() {
		free := slices.DeleteFunc(slices.Clone(s.members), func(id string) bool { return s.hit[id] != "" })
		if k.machine = roles[k.role]; !slices.Contains(free, k.machine) {
			k.machine = free[k.variant%len(free)]
		}
		others := []string{roles["source"], roles["leader"], roles["target"], s.members[0], s.members[1]}
		k.other = slices.DeleteFunc(others, func(id string) bool { return id == k.machine || id == "" })[0]
		var parts []string
		for _, role := range slices.Sorted(maps.Keys(roles)) {
			if roles[role] == k.machine {
				parts = append(parts, role)
			}
		}
		s.note("FAULT %s on %s (%s) for %v, in %q", k.name, k.machine, strings.Join(parts, ", "), k.duration, phases)
		s.hit[k.machine] = k.name
		s.noteFault(k, roles)
	})
	s.met.add(k.name, phases)
	faults.Go(func() {
		k.harm(s, k.blow)
		s.Locked(func() {
			delete(s.hit, k.machine)
			s.note("the %s on %s ends", k.name, k.machine)
		})
	})
}

// change changes the network, and then finds out whether the store has a quorum.
func (s *simulation) change(id string, do func()) {
	s.Locked(func() {
		do()
		s.Stale[id] = time.Now().Add(5 * time.Minute)
		voters := 0
		for _, member := range s.members {
			if s.Machines[member] != nil && !s.Cut[member] && !s.Silent[member] && !time.Now().Before(s.PausedUntil[member]) {
				voters++
			}
		}
		s.LacksQuorum = voters <= len(s.members)/2
		s.hasLostQuorum = s.hasLostQuorum || s.LacksQuorum
	})
}

// stopDaemon gives a daemon no chance to say goodbye.
func (s *simulation) stopDaemon(id string) {
	var stop func()
	s.change(id, func() {
		s.Cut[id] = true
		stop = s.Daemons[id]
	})
	stop()
}

func (s *simulation) cutPower(id string) {
	s.Locked(func() { delete(s.Machines, id) })
	s.stopDaemon(id)
}

func (s *simulation) restorePower(id string) {
	s.Locked(func() { s.Cut[id] = false })
	s.PowerOn(id)
	s.change(id, func() {})
}

func (s *simulation) powerCut(k blow) {
	s.cutPower(k.machine)
	time.Sleep(k.duration)
	s.restorePower(k.machine)
}

// lostDisk takes the pool and the images. The machine returns with its identity and its other volumes.
func (s *simulation) lostDisk(k blow) {
	s.cutPower(k.machine)
	s.wipe(k.machine)
	time.Sleep(k.duration)
	s.restorePower(k.machine)
}

func (s *simulation) wipe(id string) {
	s.Locked(func() {
		clear(s.Disks[id].Trees)
		clear(s.Disks[id].Shown)
		clear(s.Local[id])
		s.noteLostDisk()
	})
}

func (s *simulation) fullDisk(k blow) {
	set := func(isFull bool) {
		s.Locked(func() {
			s.Disks[k.machine].IsFull = isFull
			s.NoRoom[k.machine] = isFull
			s.ReadOnly[k.machine] = isFull
		})
	}
	set(true)
	time.Sleep(k.duration)
	set(false)
}

// setFor sets a flag for some time.
func (s *simulation) setFor(d time.Duration, flag func() *bool) {
	s.Locked(func() { *flag() = true })
	time.Sleep(d)
	s.Locked(func() { *flag() = false })
}

// fullPool leaves the reserve on the disk, so the store and Podman work.
func (s *simulation) fullPool(k blow) {
	s.setFor(k.duration, func() *bool { return &s.Disks[k.machine].IsFull })
}

func (s *simulation) failedWrites(k blow) {
	s.setFor(k.duration, func() *bool { return &s.Disks[k.machine].FailsWrites })
}

func (s *simulation) stalledPool(k blow) {
	s.setFor(k.duration, func() *bool { return &s.Disks[k.machine].IsStalled })
}

// isolation cuts a machine off from all others. Visitors still reach it.
func (s *simulation) isolation(k blow) {
	s.change(k.machine, func() { s.Cut[k.machine] = true })
	time.Sleep(k.duration)
	s.change(k.machine, func() { s.Cut[k.machine] = false })
}

// closeWays blocks connections. Each machine still reaches the store.
func (s *simulation) closeWays(d time.Duration, ways ...[2]string) {
	set := func(isClosed bool) {
		s.Locked(func() {
			for _, way := range ways {
				s.Closed[way] = isClosed
			}
		})
	}
	set(true)
	time.Sleep(d)
	set(false)
}

func (s *simulation) cutLink(k blow) {
	s.tell("the link is that to %s", k.other)
	s.closeWays(k.duration, [2]string{k.machine, k.other}, [2]string{k.other, k.machine})
}

// oneWayLink is a firewall that admits no connection.
func (s *simulation) oneWayLink(k blow) {
	var ways [][2]string
	s.Locked(func() {
		for _, id := range s.members {
			ways = append(ways, [2]string{id, k.machine})
		}
	})
	s.closeWays(k.duration, ways...)
}

// lostAnswers lets requests reach the store whose senders never learn that.
func (s *simulation) lostAnswers(k blow) {
	s.change(k.machine, func() { s.Lossy[k.machine] = true })
	time.Sleep(min(k.duration, time.Minute))
	s.change(k.machine, func() { s.Lossy[k.machine] = false })
}

// flapping is a loose cable, so it also keeps the visitors away.
func (s *simulation) flapping(k blow) {
	away := time.Duration(12+k.variant%15) * time.Second
	back := time.Duration(2+k.variant/15%6) * time.Second
	s.tell("it is away for %v, and back for %v", away, back)
	for end := time.Now().Add(k.duration); time.Now().Before(end); time.Sleep(back) {
		s.isolation(blow{machine: k.machine, duration: away})
	}
}

// pauseDaemon stops the daemon between any two of its steps. Its units go on.
func (s *simulation) pauseDaemon(k blow) {
	s.change(k.machine, func() { s.PausedUntil[k.machine] = time.Now().Add(k.duration) })
	time.Sleep(k.duration)
	s.change(k.machine, func() {})
}

func (s *simulation) crashDaemon(k blow) {
	s.stopDaemon(k.machine)
	s.change(k.machine, func() { s.Cut[k.machine] = false })
	time.Sleep(k.duration)
	s.restorePower(k.machine)
}

func (s *simulation) wrongClock(k blow) {
	offset := []time.Duration{fakecluster.EightDays, fakecluster.EightDays, -fakecluster.EightDays, 10 * time.Minute}[k.variant%4]
	s.tell("it is off by %v", offset)
	s.Clocks.Offsets.Store(k.machine, offset)
	time.Sleep(k.duration)
	s.Clocks.Offsets.Delete(k.machine)
}

// damagedImage is a short power cut that empties the files of all images.
func (s *simulation) damagedImage(k blow) {
	s.cutPower(k.machine)
	s.Locked(func() {
		for image := range s.Local[k.machine] {
			s.Damaged[[2]string{k.machine, image}] = true
		}
	})
	time.Sleep(min(k.duration, 10*time.Second))
	s.restorePower(k.machine)
}

func (s *simulation) deadRepository(k blow) {
	s.Locked(func() { s.IsAway = true })
	time.Sleep(k.duration)
	s.Locked(func() { s.IsAway = false })
}

func (s *simulation) killedClient(blow) { s.Locked(s.killClient) }
