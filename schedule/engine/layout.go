package engine

import (
	"context"
	"maps"
	"slices"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
)

// hasLinks reports whether a unit can have ties or data.
func hasLinks(u record.Unit) bool {
	return len(u.Profile.Needs)+len(u.Profile.Shares)+len(u.Profile.Volumes)+len(u.Stored.Supplies) > 0 || u.Stored.InBatch || u.RollingOut() || u.Move != nil || u.Moved != nil
}

// arrange gives the scheduler the rules that follow from ties and data. A change of one unit can change
// the rules of others, so it looks at all units, unless none has links.
func (l *leader) arrange(ctx context.Context) error {
	before := l.arranged
	if l.arranged = nil; !l.linked && before == nil {
		l.layout = layout.New(nil, nil, nil)
		return nil
	}
	units := l.cache.Units()
	l.linked, l.layout = slices.ContainsFunc(units, hasLinks), l.cache.LayoutOf(units)
	l.arranged = map[string]record.Unit{}
	var err error
	for _, u := range units {
		if _, was := before[u.Name]; was || l.layout.Affects(u.Name) {
			l.setUnit(u, l.layout.Schedulable(u.Name))
		}
		if l.layout.Affects(u.Name) {
			l.arranged[u.Name] = u
		}
		// Only the placement tells where this data is, so record it before a plan removes the placement.
		if home := l.layout.Home(u.Name); home.Unrecorded && err == nil {
			err = l.reg.RecordVolumes(ctx, l.layout, u.Name, home.Machine)
		}
	}
	if len(l.arranged) == 0 {
		l.arranged = nil
	}
	return err
}

// recordVolumes records where the data will be after the steps. An agent loads no unit without these
// records. This includes units without a step, whose new file has a new volume.
func (l *leader) recordVolumes(ctx context.Context, steps []schedule.Step) error {
	next := map[string]string{}
	for _, s := range steps {
		next[s.Unit] = s.To
	}
	for _, name := range slices.Sorted(maps.Keys(l.arranged)) {
		u := l.arranged[name]
		machine, moves := next[name]
		if !moves {
			machine = u.Machine
		}
		m, up := l.cache.Machine(machine)
		if !up || u.Move != nil && u.Move.Volumes != nil { // the move writes the records
			continue
		}
		if m.Supplies && u.Profile.NeedsSupply() && !u.IsSupplied(machine) { // data must not bind a unit that cannot start there
			continue
		}
		if err := l.reg.ReleaseJobs(ctx, l.layout, name); err != nil {
			return err
		}
		if err := l.reg.RecordVolumes(ctx, l.layout, name, machine); err != nil {
			return err
		}
		if err := l.reg.RecordOwnerIDs(ctx, l.layout, name, machine); err != nil {
			return err
		}
		if u.Options.LocalVolume != "" && u.Pinned != machine {
			if err := l.reg.Repin(ctx, name, machine); err != nil {
				return err
			}
		}
	}
	return nil
}

// carryOut writes a plan, and reports whether all writes succeeded. It holds the tied units meanwhile,
// so that an agent gets a group as a whole.
func (l *leader) carryOut(ctx context.Context, steps []schedule.Step) bool {
	steps, errMoves := l.requestMoves(ctx, steps)
	if errMoves != nil {
		l.logPostponed(ctx, errMoves)
	}
	var tied []string
	for _, s := range steps {
		if s.To != "" && l.layout.Affects(s.Unit) && l.layout.Group(s.Unit) != nil {
			tied = append(tied, s.Unit)
		}
	}
	err := l.recordVolumes(ctx, steps)
	if err == nil && len(tied) > 1 {
		err = l.reg.BeginBatch(ctx, tied)
		defer func() {
			if err := l.reg.EndBatch(context.WithoutCancel(ctx), tied); err != nil {
				l.log.Warn("hold cannot be released, it will expire", "err", err)
			}
		}()
	}
	if err == nil {
		return l.writePlan(ctx, steps) && errMoves == nil
	}
	l.logPostponed(ctx, err)
	for _, s := range steps {
		l.updateUnit(s.Unit)
	}
	return false
}

func (l *leader) logPostponed(ctx context.Context, err error) {
	if ctx.Err() == nil {
		l.log.Warn("plan cannot be prepared, retrying", "err", err)
	}
}
