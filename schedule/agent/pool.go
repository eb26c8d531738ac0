package agent

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/parts/agentparts"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

var (
	errNoPool  = errors.New("this machine does not support Copies=, which needs strake with systemd")
	errOwnDisk = errors.New("the start of the unit may mount a disk there")
)

// pooling keeps the records of this machine's volume groups as its units ask:
//
//  1. wish finds the rules of each group. With Failover=, all its units get a lease.
//  2. A volume is misplaced if it is not in the group that its unit wishes. All its users are unloaded.
//  3. When the unit has passed all other checks of a load, a chore copies the volume, and writes the record.
//  4. A unit with data is loaded only while the record agrees. Failover= enters the record only when all loaded
//     units have their guard, and leaves it before one is loaded without.
//
// It is owned by the reconciler.
type pooling struct {
	pool    agentparts.Pool // may be nil
	machine string
	groups  record.VolumeGroups
	wishes  map[string]record.VolumeGroup // by unit; Volumes has its misplaced ones
	byUnit  map[string]*arrangement
	offers  map[string][]unit.Volume // by unit, see autoWish
	refused map[string]bool          // by the name of an offered volume
}

// arrangement is step 3 for one unit.
type arrangement struct {
	want    record.VolumeGroup
	cancel  context.CancelFunc // nil unless the chore runs
	working context.Context
	err     error
	retry   time.Time
	// isTentative is true for an offer that the pool has not accepted yet.
	isTentative bool
}

// arrangementKey identifies the chore of one attempt.
type arrangementKey struct {
	arrangement *arrangement
	due         time.Time
}

// serves reports whether the arrangement still leads to a wish.
func (a *arrangement) serves(want record.VolumeGroup) bool {
	hasSameDirection := (want.Copies == 0) == (a.want.Copies == 0)
	lacksVolume := slices.ContainsFunc(want.Volumes, func(v unit.Volume) bool { return !slices.Contains(a.want.Volumes, v) })
	return hasSameDirection && !lacksVolume && want.Failover == a.want.Failover
}

// begin requests step 3 for a unit.
func (p *pooling) begin(name string) {
	p.byUnit[name] = &arrangement{want: p.wishes[name], isTentative: p.isOffered(name)}
}

// isOffered reports whether a unit wishes to bring volumes into the pool that may also stay outside.
func (p *pooling) isOffered(name string) bool {
	return p.offers[name] != nil && len(p.wishes[name].Volumes) > 0
}

// wish sets the wishes, and adds the leases to the desired units.
func (p *pooling) wish(machine record.Machine, desired map[string]desiredUnit) {
	p.wishes = map[string]record.VolumeGroup{}
	p.offers = map[string][]unit.Volume{}
	if p.refused == nil {
		p.refused = map[string]bool{}
	}
	isAsked := len(p.groups) > 0
	for _, u := range desired {
		isAsked = isAsked || u.Options.Copies > 0 || u.Options.AutoPool
	}
	if !isAsked {
		return
	}
	var units []record.Unit
	for name, u := range desired {
		if m := u.Move; m != nil && m.Phase == record.MoveStarting && p.groups.WithID(m.Group.ID).Epoch != m.Group.Epoch {
			u.paused = true // the engine has yet to switch the data
			desired[name] = u
		}
		if u.Machine = machine.ID; !twin.IsStandIn(name) {
			units = append(units, u.original())
		}
	}
	for _, want := range layout.DesiredGroups(p.groups, machine, units) {
		for _, name := range want.Units {
			u := desired[name]
			if want.Auto {
				p.wishes[name] = p.autoWish(want, u, machine, desired)
				continue
			}
			want.Volumes = slices.DeleteFunc(slices.Clone(u.Profile.Volumes), func(v unit.Volume) bool {
				id := p.groups.Of(v.Name, p.machine).ID
				return v.ReadOnly || u.Profile.Unpinned || want.Copies == 0 && id == "" || want.Copies > 0 && id != "" && id == want.ID
			})
			if want.Failover > 0 && unit.Name(name).RunsProcesses() {
				u.Options.AtMostOnce = max(u.Options.AtMostOnce, unit.MinLease)
			}
			p.wishes[name], desired[name] = want, u
			if s, exists := desired[twin.StandIn(name)]; exists {
				s.Options.AtMostOnce = u.Options.AtMostOnce
				desired[s.Name] = s
			}
		}
	}
}

// isRecorded reports whether the records are as a unit wishes.
func (p *pooling) isRecorded(name string) bool {
	want := p.wishes[name]
	switch {
	case len(want.Volumes) > 0:
		return false
	case want.ID == "", want.Copies == 0:
		return true
	}
	recorded := p.groups.WithID(want.ID)
	hasSameUnits := slices.Equal(want.Units, recorded.Units) && want.Asker == recorded.Asker && want.Auto == recorded.Auto
	return hasSameUnits && want.Copies == recorded.Copies && want.Failover == recorded.Failover
}

// isDisturbed reports whether a unit mounts a volume that is misplaced, or on its way.
func (p *pooling) isDisturbed(u desiredUnit, desired map[string]desiredUnit) bool {
	for name, want := range p.wishes {
		if !p.touches(u, want.Volumes) || desired[name].Stored.InBatch {
			continue
		}
		a := p.byUnit[name]
		hasBegun := a != nil && a.err == nil && !a.isTentative
		if name == u.Name || hasBegun {
			return true
		}
	}
	return p.isOnItsWay(u)
}

// isOnItsWay reports whether a chore of step 3 works on a volume that a unit mounts.
func (p *pooling) isOnItsWay(u desiredUnit) bool {
	for _, a := range p.byUnit {
		if a.cancel != nil && p.touches(u, a.want.Volumes) {
			return true
		}
	}
	return false
}

// faultOf returns why this machine cannot use the live data of a unit, or "".
func (p *pooling) faultOf(u desiredUnit) (fault string) {
	for _, v := range u.Profile.Volumes {
		fault = cmp.Or(fault, p.groups.Of(v.Name, p.machine).Fault)
	}
	return fault
}

// touches reports whether a unit mounts some volumes, or a part of the pooled ones that contain them.
func (p *pooling) touches(u desiredUnit, volumes []unit.Volume) bool {
	for _, v := range volumes {
		for _, outer := range append([]unit.Volume{v}, p.groups.Of(v.Name, p.machine).Volumes...) {
			if outer.Overlaps(v.Name) && slices.ContainsFunc(u.Profile.Volumes, func(o unit.Volume) bool { return o.Overlaps(outer.Name) }) {
				return true
			}
		}
	}
	return false
}

// arrangePool runs the chores of step 3. A chore whose wish has changed is cancelled, and awaited.
func (r *reconciler) arrangePool(ctx context.Context, actual map[string]unit.State) {
	p := r.pooling
	p.wishOffers(r.desired, actual)
	defer p.wishOffers(r.desired, actual) // without the refused ones
	for name, want := range p.wishes {
		onlyRulesDiffer := len(want.Volumes) == 0 && !p.isRecorded(name)
		if onlyRulesDiffer && p.byUnit[name] == nil && p.pool != nil {
			p.begin(name)
		}
	}
	for name, a := range p.byUnit {
		want, u := p.wishes[name], r.desired[name]
		isVoid := p.isRecorded(name) || u.paused || !a.serves(want)
		if a.isTentative && !isVoid {
			r.tryOffer(ctx, u, a)
		}
		switch {
		case isVoid && a.cancel == nil:
			delete(p.byUnit, name)
			continue
		case isVoid:
			a.cancel()
		case a.cancel != nil:
		case a.isTentative || !r.isPast(a.retry) || !r.mayArrange(want, actual):
			continue
		default:
			a.want = want
			a.working, a.cancel = context.WithCancel(ctx)
		}
		working, want := a.working, a.want
		done, err := r.chores.result(ctx, arrangementKey{a, a.retry}, func(context.Context) error {
			return p.pool.Arrange(working, unit.Unit{Name: name, File: u.File}, want)
		})
		if done {
			a.cancel()
			a.cancel = nil
			a.err = err
			a.retry = time.Now().Add(maxRetry)
			r.isPast(a.retry)
			maps.DeleteFunc(r.retries, func(_ string, retry retry) bool { return retry.op == load })
			if err != nil && !isVoid && p.isOffered(name) {
				r.refuseOffer(name, a, err)
			}
		}
	}
}

// mayArrange reports whether all loaded units allow a change of a group.
func (r *reconciler) mayArrange(want record.VolumeGroup, actual map[string]unit.State) bool {
	recorded := r.pooling.groups.WithID(want.ID).Units
	for name, s := range actual {
		u := r.desired[name]
		isConcerned := u.Name == "" || slices.Contains(want.Units, name) || slices.Contains(recorded, name)
		if s.Hash != u.Hash && isConcerned || r.pooling.touches(u, want.Volumes) {
			return false
		}
	}
	return !slices.ContainsFunc(want.Units, func(name string) bool { return r.desired[name].Stored.InBatch })
}

// poolFacts says how far the volumes of a unit are from its wish.
type poolFacts struct {
	isUnsupported bool        // the unit wishes copies, and the machine has no pool
	isDisturbed   bool        // see pooling.isDisturbed
	isUnrecorded  bool        // the records are not as the unit wishes
	hasBegun      bool        // step 3 is requested
	isCopying     bool        // its chore runs
	err           error       // of its last chore
	stored        *groupFacts // nil unless a unit with volumes is due to be loaded
}

// groupFacts come from the store.
type groupFacts struct {
	isCacheBehind bool // the wishes are for other live data
	hasFailover   bool
}

func (p *pooling) facts(u desiredUnit, desired map[string]desiredUnit) poolFacts {
	if p.pool == nil {
		return poolFacts{isUnsupported: p.wishes[u.Name].Copies > 0 && !p.wishes[u.Name].Auto}
	}
	f := poolFacts{isDisturbed: p.isDisturbed(u, desired), isUnrecorded: !p.isRecorded(u.Name)}
	if a := p.byUnit[u.Name]; a != nil {
		f.hasBegun = true
		f.isCopying = a.cancel != nil
		f.err = a.err
	}
	return f
}

func (r *reconciler) readGroups(ctx context.Context, u desiredUnit) (*groupFacts, error) {
	p := r.pooling
	if p.pool == nil || len(u.Profile.Volumes) == 0 {
		return nil, nil
	}
	groups, err := r.registry.VolumeGroups(ctx)
	if err != nil {
		return nil, err
	}
	return &groupFacts{
		isCacheBehind: !maps.Equal(livesOf(groups, u.Unit, p.machine), livesOf(p.groups, u.Unit, p.machine)),
		hasFailover:   groups.WithID(p.wishes[u.Name].ID).Failover > 0,
	}, nil
}

// checkPool decides on steps 2 to 4 of pooling.
func checkPool(c *candidate) (d decision) {
	const copying = "its data enters or leaves the pool"
	const unrecorded = "the record of its volume group is about to change"
	p := c.pool
	lacksGuard := c.unit.Options.AtMostOnce == 0 && unit.Name(c.unit.Name).RunsProcesses()
	switch {
	case p.isDisturbed && c.isLoaded():
		d = decision{outcome: mustUnload, finding: record.Finding{Text: copying}}
	case p.isCopying && !c.isLoaded():
		d = waitFor(code.UnitCopying, copying)
	case !c.isDue, c.op != load:
	case p.isUnsupported:
		d = refuse(code.UnitUnsupported, errNoPool.Error())
	case p.stored == nil:
	case p.stored.isCacheBehind:
		d = waitQuietly(unrecorded)
	case p.isUnrecorded && !p.hasBegun:
		d = waitQuietly(unrecorded)
		d.step = arrangeVolumes
	case p.isUnrecorded && p.err != nil:
		d = refuse(code.DataNotInPool, p.err.Error())
	case p.isUnrecorded, p.isDisturbed, p.stored.hasFailover && lacksGuard:
		d = waitQuietly(unrecorded)
	}
	d.stopsTriggers = p.isDisturbed && !c.unit.paused
	return d
}

// checkNextPool fails if the next file of a unit would stop it for a copy that cannot work. It runs in a chore.
func (r *reconciler) checkNextPool(ctx context.Context, next record.Unit) error {
	if next.Options.Copies == 0 {
		return nil
	}
	if r.pooling.pool == nil {
		return errNoPool
	}
	var o status.Overview
	if err := persist(ctx, func() (err error) { o, err = r.registry.Overview(ctx); return err }); err != nil {
		return err
	}
	volumes := slices.Clone(next.Profile.Volumes)
	for _, u := range o.Units {
		if slices.Contains(o.Layout.Group(next.Name), u.Name) && !u.Profile.Unpinned && !u.RollingOut() {
			volumes = append(volumes, u.Profile.Volumes...)
		}
	}
	slices.SortFunc(volumes, func(a, b unit.Volume) int { return cmp.Compare(a.Name, b.Name) })
	volumes = slices.DeleteFunc(slices.Compact(volumes), func(v unit.Volume) bool {
		return v.ReadOnly || o.Layout.Groups.Of(v.Name, r.pooling.machine).ID != ""
	})
	if len(volumes) == 0 {
		return nil
	}
	return r.pooling.pool.Check(ctx, volumes)
}

// livesOf returns the name of the live data for each volume of a unit that is in the pool.
func livesOf(groups record.VolumeGroups, u record.Unit, machine string) map[string]string {
	lives := map[string]string{}
	for _, v := range u.Profile.Volumes {
		if g := groups.Of(v.Name, machine); g.ID != "" {
			lives[v.Name] = epoch.Live(g.ID, g.Epoch)
		}
	}
	return lives
}

// volumesOf returns the pooled volumes of a unit's group, wherever they are.
func volumesOf(groups record.VolumeGroups, name string) (names []string) {
	for _, g := range groups {
		for _, v := range g.Volumes {
			if slices.Contains(g.Units, name) {
				names = append(names, v.Name)
			}
		}
	}
	return names
}
