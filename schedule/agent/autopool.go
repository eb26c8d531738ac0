package agent

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file has the part of pooling for Pool=auto. Unlike Copies=, that option never keeps a unit from running, and
// stops no unit that its user has left alone:
//
//  1. A volume is offered to the pool if all its writers agree.
//  2. An offer becomes a wish only while its unit is about to be loaded. Other units that run on the volume must stop
//     for the copy, so with such units the load must be an update.
//  3. The pool accepts the volumes before another unit stops.
//  4. After a refusal or a failure, the unit is loaded with its volumes in place. Its next load tries again.

// offerTaker is a Pool that supports Pool=auto.
type offerTaker interface {
	// Accept is like Check. It also refuses volumes that the pool would serve worse than their place.
	Accept(ctx context.Context, volumes []unit.Volume) error
}

// autoWish returns the wish of a unit in a group without Copies=, and notes its offers.
func (p *pooling) autoWish(want record.VolumeGroup, u desiredUnit, machine record.Machine, desired map[string]desiredUnit) record.VolumeGroup {
	var leaving, merging, offered []unit.Volume
	for _, v := range u.Profile.Volumes {
		if v.ReadOnly || u.Profile.Unpinned || u.Global() {
			continue
		}
		writers := writersOf(v, desired)
		refuses := func(w desiredUnit) bool { return w.Options.NoPool || w.Options.LeavesOut(v.Name) }
		asks := func(w desiredUnit) bool { return w.Options.AutoPool && !w.Profile.IsOutside(v.Name) }
		agrees := func(w desiredUnit) bool { return w.Options.AutoPool || w.Profile.Job }
		objects := func(w desiredUnit) bool { return refuses(w) || !agrees(w) }
		isAgreed := slices.ContainsFunc(writers, asks) && !slices.ContainsFunc(writers, objects)
		switch g := p.groups.Of(v.Name, p.machine); {
		case g.ID != "" && slices.ContainsFunc(writers, refuses):
			leaving = append(leaving, v)
		case g.ID != "" && g.ID != want.ID && !g.Auto: // its record has outdated rules
			merging = append(merging, v)
		case g.ID == "" && isAgreed && layout.WhyNotPooled(u.Unit, v) == "":
			offered = append(offered, v)
		}
	}
	want.Volumes = merging
	if leaving != nil {
		want.Volumes = leaving
		want.Copies = 0
	}
	_, takesOffers := p.pool.(offerTaker)
	hasPool := takesOffers && machine.Facts[label.PoolFact] != ""
	if hasPool && want.Volumes == nil && offered != nil {
		p.offers[u.Name] = offered
	}
	return want
}

// writersOf returns the units that write a volume, or a part of it.
func writersOf(v unit.Volume, desired map[string]desiredUnit) (all []desiredUnit) {
	isWritten := func(m unit.Volume) bool { return !m.ReadOnly && strings.HasPrefix(m.Name+"/", v.Name+"/") }
	for _, u := range desired {
		if slices.ContainsFunc(u.Profile.Volumes, isWritten) {
			all = append(all, u)
		}
	}
	return all
}

// wishOffers does step 2, and ends the refusals of step 4.
func (p *pooling) wishOffers(desired map[string]desiredUnit, actual map[string]unit.State) {
	isPending := map[string]bool{}
	for name, offered := range p.offers {
		u, want := desired[name], p.wishes[name]
		want.Volumes = nil
		if actual[name].Hash != u.Hash && !u.paused {
			for _, v := range offered {
				isPending[v.Name] = true
				if !p.refused[v.Name] {
					want.Volumes = append(want.Volumes, v)
				}
			}
		}
		hasBegun := p.byUnit[name] != nil && !p.byUnit[name].isTentative
		if !hasBegun && p.wouldDisturb(u, want.Volumes, desired, actual) {
			want.Volumes = nil
		}
		p.wishes[name] = want
	}
	maps.DeleteFunc(p.refused, func(volume string, _ bool) bool { return !isPending[volume] })
}

// wouldDisturb reports whether the copy of some volumes for a unit would stop another unit that must go on.
func (p *pooling) wouldDisturb(u desiredUnit, volumes []unit.Volume, desired map[string]desiredUnit, actual map[string]unit.State) bool {
	isUpdate := u.RollingOut() && u.stored == u.Rollout.New
	for name, other := range desired {
		s := actual[name]
		isRunning := name != u.Name && s.Name != "" && !s.IsDown()
		wouldBeCut := other.Profile.Job || other.Profile.Compose.OneOff || twin.IsStandIn(name)
		mayStop := isUpdate || s.Hash != other.Hash
		mustGoOn := wouldBeCut || !mayStop
		if isRunning && mustGoOn && p.touches(other, volumes) {
			return true
		}
	}
	return false
}

// offerKey identifies the chore of step 3.
type offerKey struct{ arrangement *arrangement }

// tryOffer does step 3.
func (r *reconciler) tryOffer(ctx context.Context, u desiredUnit, a *arrangement) {
	pool := r.pooling.pool.(offerTaker) // only such a pool gets offers
	marker := r.data.marker
	volumes := a.want.Volumes
	done, err := r.chores.result(ctx, offerKey{a}, func(ctx context.Context) error {
		for _, v := range volumes {
			if marker != nil && marker.MayMount(unit.Unit{Name: u.Name, File: u.File}, v) {
				return errOwnDisk
			}
		}
		return pool.Accept(ctx, volumes)
	})
	if done && err != nil {
		r.refuseOffer(u.Name, a, err)
	} else if done {
		a.isTentative = false
	}
}

// refuseOffer does step 4.
func (r *reconciler) refuseOffer(name string, a *arrangement, reason error) {
	p := r.pooling
	r.log.Warn("volumes stay outside the pool", "unit", name, "err", reason)
	for _, v := range a.want.Volumes {
		p.refused[v.Name] = true
	}
	delete(p.byUnit, name)
	maps.DeleteFunc(r.retries, func(_ string, retry retry) bool { return retry.op == load })
}
