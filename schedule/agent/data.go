package agent

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// dataBeat is the time between two looks at data that is as recorded. Other data gets a look after minLook. That
// delay doubles up to maxRetry for a unit that waits, and up to calmLook for a volume that does not exist yet.
const dataBeat = time.Minute

// dataChecks keeps units from running on other data than their records name:
//
//  1. Each change of a unit voids the last look at its volumes. The unit is loaded or started only after a new one.
//  2. A unit with a fault is unloaded, so that no other unit can start it. Its timer stops, because it would fail.
//  3. systemd also starts units by itself. Each look leaves a guard in the unit for these starts. A run that gets
//     past the guard ends after its look. A run that has passed a look only gets a report, unless it keeps a broken
//     pool from its repair.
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
	request  uint64            // stored.Unit.StartRequest
	occasion occasion          // of the last look
	lives    map[string]string // result of livesOf at that time
	next     time.Time
	delay    time.Duration

	pending *dataLook // written by the chore of the running look; nil if there is none
	last    dataLook
	isValid bool      // last is for the present occasion
	passed  time.Time // begin of the last run that had the right data
	refused bool      // a start has not mounted the data
}

// occasion describes a unit at the begin of a look. Each change voids the look.
type occasion struct {
	stored     unit.Hash
	desired    record.State
	request    uint64
	loaded     unit.Hash
	active     string
	since      time.Time // in UTC, so that == works
	again      string
	isOnItsWay bool
	poolFault  string // of a group of the unit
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
		if c.hash != u.stored || c.request < u.Stored.StartRequest {
			c.hash = u.stored
			c.request = u.Stored.StartRequest
			c.refused = false
			c.last.isComplete = false
		}
		now := occasion{
			stored:     u.stored,
			desired:    u.DesiredState,
			request:    c.request,
			loaded:     s.Hash,
			active:     s.Active,
			since:      s.Since.UTC(),
			again:      r.history(name).again,
			isOnItsWay: r.pooling.isOnItsWay(u),
			poolFault:  r.pooling.faultOf(u),
		}
		lives := livesOf(r.pooling.groups, u.Unit, d.machine)
		if now != c.occasion || !maps.Equal(lives, c.lives) {
			c.occasion = now
			c.lives = lives
			c.void()
		}
		d.byUnit[name] = c
		changed = d.advance(ctx, u, s, c) || changed
		if now.isOnItsWay && c.last.fault.Volume != "" {
			c.last.fault = stored.DataFault{}
			c.isValid = false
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
		c.pending = &dataLook{}
	}
	result, last := c.pending, c.last
	done, err := d.chores.result(ctx, c.pending, func(ctx context.Context) (err error) {
		*result, err = d.look(ctx, u.original(), s, last)
		if s.Name == "" {
			return err
		}
		if failure := d.guard(ctx, u.original(), result); failure != nil && ctx.Err() == nil {
			d.log.Warn("failed to guard the volumes of a unit, retrying", "unit", u.Name, "err", failure)
			result.isCalm = false
		}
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
func (c *dataCheck) fault() stored.DataFault {
	if c.last.isDoubtful && !c.refused {
		return stored.DataFault{}
	}
	return c.last.fault
}

// void discards a running look, and makes the next one due.
func (c *dataCheck) void() {
	c.isValid = false
	c.pending = nil
	c.next = time.Time{}
	c.delay = 0
}

// void demands a new look before the start of a unit. Its records may be younger than the last one.
func (d *dataChecks) void(name string) {
	if c := d.byUnit[name]; c != nil {
		c.void()
	}
}

// dataFacts is the result of the last look at the volumes of a unit.
type dataFacts struct {
	fault  stored.DataFault
	isVoid bool      // the unit has changed since the look
	passed time.Time // see dataCheck
}

func (d *dataChecks) facts(name string) dataFacts {
	c := d.byUnit[name]
	if c == nil {
		return dataFacts{}
	}
	return dataFacts{fault: c.fault(), isVoid: !c.isValid, passed: c.passed}
}

func (f dataFacts) isVerified() bool { return !f.isVoid && f.fault.Volume == "" }

// checkData lets a unit run only on the data that its records name.
func checkData(c *candidate) decision {
	fault := c.data.fault
	switch {
	case c.data.isVerified(), c.op == prepare:
		return decision{}
	case fault.Volume == "":
		return waitQuietly("its volumes are not checked yet")
	}
	runsOnOtherData := !fault.Unreadable && !c.data.passed.Equal(c.state.Since)
	mustLeave := c.state.IsDown() || runsOnOtherData || fault.Code == code.DataUnwritable
	d := refuse(record.FindingCode(fault.Code), fault.String())
	switch {
	case !c.isLoaded():
		d.stopsTriggers = true
	case mustLeave && !c.data.isVoid:
		d.outcome = mustUnload
		d.stopsTriggers = true
	case !c.state.IsDown() && !c.isUnloading: // the present run goes on
		d = waitFor(record.FindingCode(fault.Code), fault.String())
	}
	d.fault = fault
	return d
}

// dataNotices describes the faults for a machine without a quorum, where no command can accept them.
func (r *reconciler) dataNotices() (all []record.Finding) {
	for _, name := range slices.Sorted(maps.Keys(r.decisions)) {
		d := r.decisions[name].first(func(d decision) bool { return d.fault.Volume != "" })
		if d.holds() {
			all = append(all, record.Finding{
				Code:    d.finding.Code,
				Subject: d.finding.Subject,
				Text:    name + " waits for its data: " + d.finding.Text,
				Advice:  "Mount its disk, or put the data back.",
			})
		}
	}
	return all
}
