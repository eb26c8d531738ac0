package schedule

import (
	"cmp"
	"slices"
)

// waves orders the steps of a plan, so that a unit arrives on a machine only after the units in
// its way have left. Units that are placed together arrive in the same wave.
//
//	wave 0: removals, and groups that need not wait
//	wave 1: groups that waited for units that left in wave 0
//	...
//
// If all remaining groups wait for each other, one unit has to stop before wave 0. See
// Step.StopFirst.
type waves struct {
	*planner
	steps    []Step
	units    []*unit          // of the steps
	batches  map[int][]int    // steps of each group that waits
	waiting  []int            // batches in order of name
	leaving  map[string][]int // steps by the machine that their unit is still on
	arriving map[string][]int // steps by the machine that their unit will come to
}

// steps ends the plan and returns its steps: one step for each unit whose machine has
// changed.
func (p *planner) steps() []Step {
	w := waves{planner: p, units: p.changedUnits(), batches: map[int][]int{}, leaving: map[string][]int{}, arriving: map[string][]int{}}
	w.steps = slices.Grow(w.steps, len(w.units))
	for i, u := range w.units {
		w.steps = append(w.steps, Step{Unit: u.Name, From: u.move.from, To: u.bound, Cause: u.move.cause, By: u.move.by, Ports: u.Given})
		if u.move.from != "" {
			w.leaving[u.move.from] = append(w.leaving[u.move.from], i)
		}
	}
	w.assignWaves()
	if len(w.batches) > 0 {
		slices.SortStableFunc(w.steps, func(a, b Step) int { return cmp.Compare(a.Wave, b.Wave) })
	}
	for _, u := range p.touched {
		u.move = nil
	}
	return w.steps
}

func (w *waves) assignWaves() {
	var gone []int // steps whose unit leaves its machine in the wave before
	for i, step := range w.steps {
		if step.To != "" && len(w.leaving[step.To]) > 0 {
			w.wait(i)
		} else if step.From != "" {
			gone = append(gone, i)
		}
	}
	for wave := 0; len(w.waiting) > 0; wave++ {
		gone = append(gone, w.start(wave)...)
		for len(gone) == 0 {
			w.breakRing()
			gone = w.start(wave)
		}
		for _, i := range gone {
			w.leave(i)
		}
		gone = nil
	}
}

// wait records that a step has to wait until other units have left the machine.
func (w *waves) wait(i int) {
	to, batch := w.steps[i].To, w.units[i].batch
	w.arriving[to] = append(w.arriving[to], i)
	if w.batches[batch] == nil {
		w.waiting = append(w.waiting, batch)
	}
	w.batches[batch] = append(w.batches[batch], i)
}

// start finds the waiting groups that now have room, and assigns them to a wave. It
// returns the steps of these groups.
func (w *waves) start(wave int) (started []int) {
	var waiting []int
	for _, batch := range w.waiting {
		if w.blocker(batch) >= 0 {
			waiting = append(waiting, batch)
			continue
		}
		for _, i := range w.batches[batch] {
			w.steps[i].Wave = wave
			removeStep(w.arriving, w.steps[i].To, i)
		}
		started = append(started, w.batches[batch]...)
	}
	w.waiting = waiting
	return started
}

// leave records that the unit of a step is no longer on its old machine.
func (w *waves) leave(i int) { removeStep(w.leaving, w.steps[i].From, i) }

func removeStep(steps map[string][]int, machine string, i int) {
	steps[machine] = slices.DeleteFunc(steps[machine], func(j int) bool { return j == i })
}

// breakRing ends a deadlock of groups that wait for each other. It follows the waiting
// groups until it finds a ring. Then it stops one unit of the ring.
func (w *waves) breakRing() {
	batch, seen := w.waiting[0], map[int]bool{}
	for {
		seen[batch] = true
		i := w.blocker(batch)
		if batch = w.units[i].batch; seen[batch] {
			w.steps[i].StopFirst = true
			w.leave(i)
			return
		}
	}
}

// blocker returns a step whose unit has to leave before a group can arrive. It returns -1
// if the group can arrive now.
func (w *waves) blocker(batch int) int {
	arriving := w.batches[batch]
	machine := w.steps[arriving[0]].To
	leaving := w.leaving[machine]
	for _, i := range arriving {
		for _, j := range leaving {
			if w.excludes(w.units[i], w.units[j]) {
				return j
			}
		}
	}
	if len(leaving) == 0 {
		return -1
	}

	// The node's counters describe the end of the plan. To get the use in this wave, add the
	// units that have not left yet, and subtract the other groups that have not arrived yet.
	nd := w.machines[machine]
	group, others := w.unitsOf(arriving), w.unitsOf(slices.DeleteFunc(slices.Clone(w.arriving[machine]), func(i int) bool { return w.units[i].batch == batch }))
	request, _ := sumOf(group)
	out, _ := sumOf(w.unitsOf(leaving))
	in, _ := sumOf(others)
	used := out.minus(in).minus(nd.free)
	ports := nd.rangeUsed - nd.rangeSize() + nd.rangeUseOf(w.unitsOf(leaving)) - nd.rangeUseOf(others)
	for _, j := range leaving {
		u := w.units[j]
		for r, n := range u.request {
			if n > 0 && request.of(r) > 0 && used[r] > 0 {
				return j
			}
		}
		if ports > 0 && nd.rangeUse(u.Unit) > 0 && nd.rangeUseOf(group) > 0 {
			return j
		}
		if sameGroup := func(v *unit) bool { return v.group == u.group }; slices.ContainsFunc(group, sameGroup) {
			there := u.group.onNode.On(nd.index) + count(w.unitsOf(leaving), sameGroup) - count(others, sameGroup)
			if limit := u.group.limit(); limit > 0 && there > limit {
				return j
			}
		}
	}
	return -1
}

func (w *waves) unitsOf(steps []int) []*unit {
	units := make([]*unit, len(steps))
	for k, i := range steps {
		units[k] = w.units[i]
	}
	return units
}

func count(units []*unit, is func(*unit) bool) int {
	n := 0
	for _, u := range units {
		if is(u) {
			n++
		}
	}
	return n
}

// excludes reports whether u must not arrive before v has left the machine.
func (w *waves) excludes(u, v *unit) bool {
	was := *v.Unit
	was.Given = v.move.ports
	return u.conflictsWith(v) || slices.Contains(u.replacedBy, v) || u.sharesPort(&was)
}
