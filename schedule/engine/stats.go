package engine

import (
	"cmp"
	"maps"
	"sync"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/parts/engineparts"
	"github.com/strakeproject/strake/schedule/record"
)

// Stats returns the counters. It is safe for concurrent use, also before and after Run.
func (e plumbing) Stats() engineparts.Stats {
	e.counters.mu.Lock()
	defer e.counters.mu.Unlock()
	s := e.counters.stats
	s.Evictions = maps.Clone(s.Evictions) // the maps in s.Cluster are immutable
	return s
}

type counters struct {
	mu    sync.Mutex
	stats engineparts.Stats // guarded by mu
}

func (c *counters) update(f func(s *engineparts.Stats)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f(&c.stats)
}

func (c *counters) leadershipAcquired() {
	c.update(func(s *engineparts.Stats) {
		s.Elections++
		s.LeaderSince = time.Now()
	})
}

// leadershipEnded records that the engine no longer leads: it has lost the lease, or Run
// ends.
func (c *counters) leadershipEnded(leaseLost bool) {
	c.update(func(s *engineparts.Stats) {
		s.LeaderSince, s.Cluster = time.Time{}, engineparts.ClusterStats{}
		if leaseLost {
			s.LeasesLost++
		}
	})
}

func (c *counters) registryFailed() { c.update(func(s *engineparts.Stats) { s.RegistryFailures++ }) }

func (c *counters) planned(duration time.Duration, cluster engineparts.ClusterStats) {
	c.update(func(s *engineparts.Stats) {
		s.PlanTime.Observe(duration)
		s.Cluster = cluster
	})
}

// wrote records the result of writing one step.
func (c *counters) wrote(step schedule.Step, duration time.Duration, err error) {
	c.update(func(s *engineparts.Stats) {
		s.WriteTime.Observe(duration)
		if step.To != "" {
			countWrite(&s.Placed, err)
		}
		if step.From == "" {
			return
		}
		if countWrite(&s.Evicted, err); err == nil {
			if s.Evictions == nil {
				s.Evictions = map[schedule.Code]uint64{}
			}
			s.Evictions[step.Cause]++
		}
	})
}

func countWrite(w *engineparts.Writes, err error) {
	switch {
	case err == nil:
		w.Done++
	case isConflict(err):
		w.Overtaken++
	default:
		w.Failed++
	}
}

func clusterStats(p schedule.Plan, machines []record.Machine, missing int) engineparts.ClusterStats {
	stats := engineparts.ClusterStats{
		Machines: map[schedule.MachineState]int{},
		Missing:  missing,
		Placed:   p.Stats.Kept + p.Stats.New + p.Stats.Moved,
		Blocked:  p.Stats.Blocked,
		Unplaced: map[schedule.Code]int{},
	}
	for _, m := range machines {
		stats.Machines[m.State]++
	}
	for _, e := range p.Unplaced {
		stats.Unplaced[unplacedReason(e)]++
	}
	return stats
}

// unplacedReason returns the rule by which ClusterStats.Unplaced counts a unit.
func unplacedReason(e schedule.Explanation) schedule.Code {
	if e.Never != nil {
		return e.Never.Code
	}
	var last schedule.Code // e.Rejected is in the order in which the rules apply
	for _, r := range e.Rejected {
		last = r.Code
	}
	return cmp.Or(last, schedule.CodeMachineLost)
}
