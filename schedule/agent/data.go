package agent

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// dataBeat is the time between two looks at data that is as recorded. Other data gets a look after minLook. That
// delay doubles up to maxRetry for a unit that waits, and up to calmLook for a volume that does not exist yet.
const dataBeat = time.Minute

// dataChecks keeps units from running on other data than their records name:
//
//  1. Each change of a unit voids the last look at its volumes. The unit is loaded or started only after a new one.
//  2. A unit with a fault is unloaded, so that no other unit can start it. Its timer stops, because it would fail.
//  3. systemd also starts units by itself. Such a run ends after its look. A run that has passed one only gets a report.
//  4. While data enters or leaves the pool, its places and records change one by one. A fault then only voids the look.
//
// It is owned by the reconciler. Without a VolumeMarker it does nothing.
type dataChecks struct {
	*marks
	chores *chores
	alarm  *alarm
	byUnit map[string]*dataCheck
}

// dataCheck is the state of one unit.
type dataCheck struct {
	hash     unit.Hash
	request  uint64 // Unit.StartRequest
	occasion string // describes the unit at the begin of the last look
	round    int    // counts the looks
	next     time.Time
	delay    time.Duration

	pending *dataLook // written by the chore of the running look; nil if there is none
	last    dataLook
	isValid bool      // last is for the present occasion
	passed  time.Time // begin of the last run that had the right data
	refused bool      // a start has not mounted the data
}

// update advances all units. It reports whether their epochs have changed.
func (d *dataChecks) update(ctx context.Context, r *reconciler, actual map[string]unit.State) (changed bool) {
	before := d.byUnit
	d.byUnit = map[string]*dataCheck{}
	for name, u := range r.desired {
		if d.marker == nil || len(u.Profile.Volumes) == 0 || u.paused {
			continue
		}
		c, s := before[name], actual[name]
		if c == nil {
			c = &dataCheck{passed: s.Since, last: dataLook{epochs: r.assignment[name].Epochs}}
		}
		if c.hash != u.stored || c.request < u.StartRequest {
			c.hash, c.request, c.refused, c.last.isComplete = u.stored, u.StartRequest, false, false
		}
		lives, isOnItsWay := livesOf(r.pooling.groups, u.Unit, d.machine), r.pooling.isOnItsWay(u)
		if now := fmt.Sprint(u.stored, u.DesiredState, c.request, s.Hash, s.Active, s.Since, r.history(name).again, lives, isOnItsWay); now != c.occasion {
			c.occasion, c.isValid, c.pending, c.next, c.delay = now, false, nil, time.Time{}, 0
		}
		d.byUnit[name] = c
		changed = d.advance(ctx, u, s, c) || changed
		if isOnItsWay && c.last.fault.Volume != "" {
			c.last.fault, c.isValid = registry.DataFault{}, false
		}
	}
	return changed
}

// advance runs a look if one is due. It reports whether the epochs have changed.
func (d *dataChecks) advance(ctx context.Context, u desiredUnit, s unit.State, c *dataCheck) bool {
	if c.pending == nil {
		if !d.alarm.isPast(c.next) {
			return false
		}
		c.pending, c.round = &dataLook{}, c.round+1
	}
	result, last := c.pending, c.last
	done, err := d.chores.result(ctx, fmt.Sprintf("data %p %d", c, c.round), func(ctx context.Context) (err error) {
		*result, err = d.look(ctx, u.original(), s, last)
		return err
	})
	if !done {
		return false
	}
	c.pending, c.last = nil, *result
	c.isValid = err == nil || s.Name != "" // a loaded unit starts without the store
	switch hasFault := result.fault.Volume != ""; {
	case !hasFault && s.IsActive():
		c.passed, c.refused = s.Since, false
	case hasFault && s.IsActive() && !c.passed.Equal(s.Since):
		c.refused = true
	}
	limit := calmLook
	if err != nil || c.fault().Volume != "" {
		limit = maxRetry
	}
	c.delay = min(max(2*c.delay, minLook), limit)
	if c.next = time.Now().Add(c.delay); err == nil && result.isCalm {
		c.next = time.Now().Add(wait.UntilBeat(dataBeat))
	}
	d.alarm.isPast(c.next)
	return !maps.Equal(last.epochs, result.epochs)
}

// fault returns the result of the last look. It omits data that the next start may still mount.
func (c *dataCheck) fault() registry.DataFault {
	if c == nil || c.last.isDoubtful && !c.refused {
		return registry.DataFault{}
	}
	return c.last.fault
}

// awaits reports whether a unit must not be loaded or started now.
func (d *dataChecks) awaits(name string) bool {
	c := d.byUnit[name]
	return c != nil && (!c.isValid || c.fault().Volume != "")
}

// void demands a new look before the start of a unit. Its records may be younger than the last one.
func (d *dataChecks) void(name string) {
	if c := d.byUnit[name]; c != nil {
		c.occasion, c.isValid = "", false
	}
}

// mustLeave reports whether a loaded unit must be unloaded.
func (d *dataChecks) mustLeave(s unit.State) bool {
	c := d.byUnit[s.Name]
	fault := c.fault()
	return fault.Volume != "" && c.isValid && (s.IsDown() || !fault.Unreadable && !c.passed.Equal(s.Since))
}

// guard replaces the tasks of the units that must be unloaded.
func (d *dataChecks) guard(tasks []task, actual map[string]unit.State) []task {
	for _, name := range slices.Sorted(maps.Keys(d.byUnit)) {
		if d.mustLeave(actual[name]) {
			tasks = slices.DeleteFunc(tasks, func(t task) bool { return t.unit == name })
			tasks = append(tasks, task{unload, name, d.byUnit[name].fault().String()})
		}
	}
	return tasks
}

// holdTriggers keeps each timer, socket and path stopped while the unit that it starts waits for its data.
func (r *reconciler) holdTriggers(tasks []task, actual map[string]unit.State) []task {
	for name, c := range r.data.byUnit {
		isMoving := r.pooling.isDisturbed(r.desired[name], r.desired)
		if s := actual[name]; !isMoving && (c.fault().Volume == "" || s.Name != "" && !r.data.mustLeave(s)) {
			continue
		}
		for _, trigger := range r.triggersOf(r.desired[name]) {
			tasks = slices.DeleteFunc(tasks, func(t task) bool { return t.unit == trigger && t.op == start })
			if s := actual[trigger]; s.Started && s.Hash == r.desired[trigger].Hash {
				tasks = append(tasks, task{stop, trigger, name + " waits for its data"})
			}
		}
	}
	return tasks
}

// notices describes the faults for a machine without a quorum, where no command can accept them.
func (d *dataChecks) notices() (all []registry.Notice) {
	for _, name := range slices.Sorted(maps.Keys(d.byUnit)) {
		if fault := d.byUnit[name].fault(); fault.Volume != "" {
			all = append(all, registry.Notice{Text: name + " waits for its data: " + fault.String(), Advice: "Mount its disk, or put the data back."})
		}
	}
	return all
}

// reportData adds the faults to the records. A unit that waits for its data gets a record.
func (r *reconciler) reportData(records map[string]record) {
	for name, c := range r.data.byUnit {
		fault := c.fault()
		rec, isLoaded := records[name]
		if fault.Volume == "" {
			continue
		}
		if !isLoaded {
			rec = record{run: r.history(name).Run, state: unit.State{Name: name, Hash: r.desired[name].stored, Active: "inactive", Sub: "dead"}}
		}
		if _, unloading := r.unloading[name]; !isLoaded || unloading || rec.state.IsDown() || r.data.mustLeave(rec.state) {
			rec.state.Load, rec.state.Error = "error", fault.String()
		}
		rec.run.Data = fault
		records[name] = rec
	}
}
