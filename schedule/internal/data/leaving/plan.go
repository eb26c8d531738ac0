package leaving

import (
	"context"
	"slices"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// Plan is what the drain of a machine and the moves of its volumes with copies would leave behind.
type Plan struct {
	// Blocked are the loaded units that no other machine can take.
	Blocked []schedule.Explanation
	// Volumes has the records of the machine that no move takes.
	Volumes []record.Volume
}

// NewPlan changes nothing.
func NewPlan(ctx context.Context, reg *recordstore.Registry, machine string) (Plan, error) {
	l, err := reg.Layout(ctx)
	if err != nil {
		return Plan{}, err
	}
	if m, isUp := l.Machines[machine]; isUp {
		m.State = schedule.Draining
		l.Machines[machine] = m
	}
	placement, err := schedule.Compute(l.Cluster(), schedule.Options{})
	if err != nil {
		return Plan{}, err
	}
	var p Plan
	moves := l.GroupDrains()
	for _, e := range placement.Blocked {
		goesWithItsData := slices.ContainsFunc(moves, func(m record.Move) bool { return m.HasUnit(e.Unit) })
		if e.Placed == machine && !goesWithItsData && !l.IsTravelling(e.Unit) {
			p.Blocked = append(p.Blocked, e)
		}
	}
	for _, g := range l.Groups {
		if m, obstacle := l.PlanGroupMove(g, record.MoveVolume, ""); obstacle == nil && g.Copies > 1 && g.Machine == machine {
			moves = append(moves, m)
		}
	}
	for _, v := range l.Volumes() {
		isTaken := slices.ContainsFunc(moves, func(m record.Move) bool { return m.From == machine && m.Takes(v.Name) })
		if v.Machine == machine && !isTaken {
			p.Volumes = append(p.Volumes, v)
		}
	}
	return p, nil
}
