package simulation

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/record"
)

// phase is a step of some work of the cluster.
type phase string

const (
	anyTime         phase = "no work"
	backingUp       phase = "backup"
	removing        phase = "removal"
	goingBack       phase = "way back"
	standIn         phase = "stand-in"
	releasePending  phase = "release pending"
	releaseSending  phase = "release sending"
	releaseRolling  phase = "release rolling"
	releaseStarting phase = "release starting"
	releasePruning  phase = "release pruning"
)

var (
	releasePhases  = []phase{releasePending, releaseSending, releaseRolling, standIn, releaseStarting}
	movePhases     = []phase{"move preparing", "move stopping", "move starting"}
	drainPhases    = phasesOfMove("data move")
	failoverPhases = phasesOfMove("fail-over")
	restorePhases  = phasesOfMove("restore")

	allPhases = slices.Concat(
		[]phase{anyTime, backingUp, removing, goingBack, releasePruning}, releasePhases, movePhases, drainPhases, failoverPhases, restorePhases,
	)
)

func phasesOfMove(kind phase) []phase {
	return []phase{kind + " preparing", kind + " stopping", kind + " copying", kind + " starting"}
}

// phasesNow returns the phases of all work that is under way.
func (s *simulation) phasesNow(c command, ended <-chan struct{}) (all []phase) {
	for _, m := range s.cache.Moves() {
		if !m.Finished() {
			all = append(all, phaseOfMove(m))
		}
	}
	for _, h := range s.cache.Histories() {
		switch r := h.Present().Release; {
		case !r.IsUnderWay():
		case r.Cause.GoesBack():
			all = append(all, goingBack)
		default:
			all = append(all, "release "+phase(r.State))
		}
	}
	for _, r := range s.cache.Removals() {
		for id := range s.cache.Names() {
			if _, isPending := r.Pending[id]; isPending {
				all = distinct.Append(all, removing)
			}
		}
	}
	select {
	case <-ended:
	default:
		if slices.Contains(c.phases, backingUp) {
			all = append(all, backingUp)
		}
	}
	if all == nil {
		return []phase{anyTime}
	}
	return all
}

func phaseOfMove(m record.Move) phase {
	step := phase(m.Phase)
	switch kind := procedure.KindOf(m); {
	case kind == procedure.WayBack, m.Phase == record.MoveReturning, m.Phase == record.MoveRestoring:
		return goingBack
	case kind == procedure.StandIn:
		return standIn
	case kind == procedure.Failover:
		return "fail-over " + step
	case kind == procedure.Restore:
		return "restore " + step
	case m.Volumes != nil:
		return "data move " + step
	}
	return "move " + step
}

type pair struct {
	phase phase
	fault string
}

// coverage counts the faults of all seeds.
type coverage struct {
	mu     sync.Mutex
	faults int
	pairs  map[pair]int
}

func (c *coverage) add(fault string, phases []phase) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.faults++
	for _, p := range phases {
		c.pairs[pair{p, fault}]++
	}
}

// String names the pairs that no seed has met.
func (c *coverage) String() string {
	var lines []string
	unmet := 0
	for _, p := range allPhases {
		var names []string
		for _, f := range allFaults {
			if c.pairs[pair{p, f.name}] == 0 {
				names = append(names, f.name)
			}
		}
		unmet += len(names)
		if len(names) == len(allFaults) {
			names = []string{"all"}
		}
		if names != nil {
			lines = append(lines, fmt.Sprintf("  %s: %s", p, strings.Join(names, ", ")))
		}
	}
	const format = "%d faults; %d of %d pairs of phase and fault were never met\n%s"
	return fmt.Sprintf(format, c.faults, unmet, len(allPhases)*len(allFaults), strings.Join(lines, "\n"))
}
