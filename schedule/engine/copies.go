package engine

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

const (
	// holderPatience is the time for which a holder may be down or unfit before another machine gets its copy.
	holderPatience = 15 * time.Minute
	// roomPatience replaces holderPatience if the holder has no room for the units. That seldom ends by itself.
	roomPatience = 30 * time.Second
	// groupRetry is the least time between two equal requests for a group.
	groupRetry = 15 * time.Second
	// rescueInterval is the time between two looks at the units of an unfit source.
	rescueInterval = 5 * time.Second
	// levelInterval is the time between two looks at a level that is too low. Its rise changes no record.
	levelInterval = 30 * time.Second
)

// copyWatch looks after the volume groups: it chooses their holders, and requests their drains and fail-overs.
// The goroutine of upkeep.run owns it. A new leader restarts all timers but one: it continues a recorded outage.
type copyWatch struct {
	reg   *recordstore.Registry
	since map[groupTimer]time.Time
	used  map[groupTimer]bool // in this round
	next  time.Time           // of the next round if nothing changes; zero if there is none

	outages map[string]outage // by epoch
}

type groupTimer struct{ epoch, about string }

// hasLasted reports whether each round has asked for a timer during the time d.
func (w *copyWatch) hasLasted(t groupTimer, d time.Duration) bool {
	w.since[t], w.used[t] = cmp.Or(w.since[t], time.Now()), true
	return w.isPast(w.since[t].Add(d))
}

// isPast reports whether a time has come. If not, it requests a round at that time.
func (w *copyWatch) isPast(end time.Time) bool {
	isPast := !time.Now().Before(end)
	if !isPast && (w.next.IsZero() || end.Before(w.next)) {
		w.next = end
	}
	return isPast
}

// tend is one round.
func (w *copyWatch) tend(ctx context.Context, cache *recordstore.Cache, units []record.Unit) (err error) {
	w.used, w.next = map[groupTimer]bool{}, time.Time{}
	defer maps.DeleteFunc(w.since, func(t groupTimer, _ time.Time) bool { return !w.used[t] })
	outages := w.outages
	w.outages = map[string]outage{}
	if len(cache.VolumeGroups()) == 0 {
		return nil
	}
	moves, layout := cache.Moves(), cache.LayoutOf(units)
	drains := layout.GroupDrains()
	for _, g := range layout.Groups {
		source, isUp := cache.Machine(g.Machine)
		isLost := !isUp || g.Fault != ""
		outage, isKnown := outages[g.Epoch]
		if !isKnown {
			outage = resumedOutage(g.Outage, time.Now())
		}
		outage = outage.after(time.Now(), isLost)
		w.outages[g.Epoch] = outage
		err = errors.Join(err, w.recordOutage(ctx, g, outage))
		isDue := isLost && g.Failover > 0 && w.isPast(outage.reaches(g.Failover))
		breaksUnits := !isLost && source.Conditions.BreaksUnits()
		isUnfit := breaksUnits && g.Failover > 0 && w.hasLasted(groupTimer{g.Epoch, "unfit"}, g.Failover)
		drain := slices.IndexFunc(drains, func(m record.Move) bool { return m.Group.ID == g.ID })
		switch {
		case slices.ContainsFunc(moves, func(m record.Move) bool { return changesData(m, g.ID) }), layout.AwaitsTies(g.Units):
			w.used[groupTimer{g.Epoch, "request"}] = true
		case isDue:
			if m, obstacle := layout.PlanGroupMove(g, record.MoveFailover, ""); obstacle == nil && g.Holder(m.To).IsCurrent() { // else the status tells why
				m.Group.Automatic = true
				m.Group.Unsteady = outage.returns > 0
				err = errors.Join(err, w.request(ctx, g, m))
			}
		case drain >= 0:
			err = errors.Join(err, w.request(ctx, g, drains[drain]))
		case isUnfit:
			err = errors.Join(err, w.rescue(ctx, layout, g), w.chooseHolders(ctx, cache, layout, g))
		case !isLost && len(g.Volumes) > 0:
			err = errors.Join(err, w.chooseHolders(ctx, cache, layout, g))
		}
	}
	return err
}

// recordOutage lets the next leader go on with the time of an outage. No wall clock has a part in that.
func (w *copyWatch) recordOutage(ctx context.Context, g record.VolumeGroup, o outage) error {
	lasted, next := o.recorded(time.Now(), g.Failover)
	w.isPast(next)
	if lasted == g.Outage {
		return nil
	}
	return w.reg.UpdateVolumeGroup(ctx, g.ID, func(now *record.VolumeGroup) error {
		transition.OutageLasted(now, g.Epoch, lasted)
		return nil
	})
}

// rescue moves a group whose units fail on a machine that reports the reason, such as a full disk. That loses no write.
// A full pool is reason enough: a database may answer its health check, and still refuse each write.
func (w *copyWatch) rescue(ctx context.Context, l *layout.Layout, g record.VolumeGroup) error {
	w.isPast(time.Now().Add(rescueInterval)) // the cache of the leader has no states
	w.used[groupTimer{g.Epoch, "request"}] = true
	m, obstacle := l.PlanGroupMove(g, record.MoveHeal, "")
	holder := g.Holder(m.To)
	hasCopy := holder != nil && holder.IsCurrent()
	if obstacle != nil || !hasCopy || l.Machines[m.To].Conditions.BreaksUnits() {
		return nil
	}
	isFull := l.Machines[g.Machine].Conditions[record.PoolFull] != ""
	for i, name := range m.Units {
		states, err := w.reg.States(ctx, name)
		if err != nil {
			return err
		}
		u := l.Members[name]
		isDown := func(v record.Verdict) bool { return v.Kind == record.Failing || v.Kind == record.Unhealthy }
		mayHeal := u != nil && !u.Options.NoHeal && !u.Profile.Job
		if mayHeal && (isFull || slices.ContainsFunc(l.Judge(name, states), isDown)) {
			m.Units[i] = m.Units[0]
			m.Units[0] = name // the failing unit leads the move
			m.Hash = u.Hash.String()
			return w.request(ctx, g, m)
		}
	}
	return nil
}

func (w *copyWatch) request(ctx context.Context, g record.VolumeGroup, m record.Move) error {
	t := groupTimer{g.Epoch, "request"}
	if _, isRepeated := w.since[t]; isRepeated && !w.hasLasted(t, groupRetry) {
		return nil
	}
	err := w.reg.AddMove(ctx, m)
	if err == nil {
		w.since[t], w.used[t] = time.Now(), true
	}
	return err
}

// chooseHolders adds holders until enough of them are good. It drops a holder only when enough others are current.
func (w *copyWatch) chooseHolders(ctx context.Context, cache *recordstore.Cache, l *layout.Layout, g record.VolumeGroup) error {
	var good, ready, unready, added []string // the ready ones are current, and could start the units
	want, err := w.wantedHolders(ctx, g)
	if err != nil {
		return err
	}
	names := cache.Names()
	for _, h := range g.Holders {
		_, isUp := cache.Machine(h.Machine)
		_, isKnown := names[h.Machine]
		isAllowed, obstacle := l.CheckHolder(g, h.Machine)
		switch {
		case !isKnown, isUp && !isAllowed, h.Filling && (!isUp || h.Error != ""):
		case (obstacle != nil || h.Behind) && w.hasLasted(groupTimer{g.Epoch, h.Machine}, holderPatience):
		case errors.Is(obstacle, layout.ErrNoRoom) && w.hasLasted(groupTimer{g.Epoch, "room on " + h.Machine}, roomPatience):
		default:
			good = append(good, h.Machine)
		}
		if h.IsCurrent() && obstacle == nil {
			ready = append(ready, h.Machine)
		} else if h.IsCurrent() && isUp {
			unready = append(unready, h.Machine)
		}
	}
	// A copy on a machine that cannot start the units now is better than none.
	for _, mustFit := range []bool{true, false} {
		for _, id := range l.RankTargets(g) {
			if len(good)+len(added) >= want || g.Holder(id) != nil || slices.Contains(added, id) {
				continue
			}
			if isAllowed, obstacle := l.CheckHolder(g, id); obstacle == nil || isAllowed && !mustFit && countUp(cache, g)+len(added) < want {
				added = append(added, id)
			}
		}
	}
	current := slices.Concat(ready, unready)
	isSurplus := func(h record.Holder) bool {
		_, isKnown := names[h.Machine]
		mayImprove := len(ready) < want && !slices.Contains(current, h.Machine)
		return !isKnown || !mayImprove && len(current) >= want && !slices.Contains(current[:want], h.Machine)
	}
	if added == nil && !slices.ContainsFunc(g.Holders, isSurplus) {
		return nil
	}
	return w.reg.UpdateVolumeGroup(ctx, g.ID, func(now *record.VolumeGroup) error {
		transition.HoldersChosen(now, g, isSurplus, added)
		return nil
	})
}

// wantedHolders returns the number of machines beside the source that should have the data.
func (w *copyWatch) wantedHolders(ctx context.Context, g record.VolumeGroup) (int, error) {
	if !g.Auto {
		return g.Copies - 1, nil
	}
	clusterLevel, err := w.reg.Level(ctx)
	if err != nil || clusterLevel < level.DefaultCopies {
		w.isPast(time.Now().Add(levelInterval))
		return 0, err
	}
	return 1, nil
}

// countUp counts the holders that are up, and have no error.
func countUp(cache *recordstore.Cache, g record.VolumeGroup) (n int) {
	for _, h := range g.Holders {
		if _, isUp := cache.Machine(h.Machine); isUp && h.Error == "" {
			n++
		}
	}
	return n
}

// holdersOf returns the machines that have a copy of the data of a unit's group. They keep its images, too.
func holdersOf(layout *layout.Layout, u record.Unit) (ids []string) {
	for _, g := range layout.Groups {
		for _, h := range g.Holders {
			if u.Profile.NeedsSupply() && u.DesiredState != record.Inactive && slices.Contains(g.Units, u.Name) {
				ids = append(ids, h.Machine)
			}
		}
	}
	return ids
}
