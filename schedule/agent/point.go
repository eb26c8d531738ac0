package agent

import (
	"context"
	"slices"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// dataKeeper is a Pool that takes snapshots before updates and after jobs, see [record.Update] and [record.Mark].
type dataKeeper interface {
	// KeepPoints returns nil when a unit may be loaded with its file.
	KeepPoints(ctx context.Context, u record.Unit) error
	// CopyAfter starts a copy of the data on which a job has succeeded. It returns within seconds.
	CopyAfter(ctx context.Context, job record.Unit)
}

// points holds back a new file of a unit until the data that it may change has a recovery point. It is owned by the
// reconciler.
type points struct {
	keeper dataKeeper // may be nil
	byUnit map[string]*pointRequest
}

// pointRequest is one attempt to get the points for one load of a unit.
type pointRequest struct {
	hash   unit.Hash
	isDone bool
	err    error // of this attempt, or of the one before while it runs
}

// pointFacts is the state of the request for a unit.
type pointFacts struct {
	isMissing bool
	isRunning bool
	err       error
}

func (p *points) facts(u desiredUnit, groups record.VolumeGroups) (f pointFacts) {
	needsPoint := func(g record.VolumeGroup) bool { return transition.NeedsPoint(g, updated(u)) }
	f.isMissing = p.keeper != nil && slices.ContainsFunc(groups, needsPoint)
	if q := p.byUnit[u.Name]; q != nil && q.hash == u.stored {
		hasSucceeded := q.isDone && q.err == nil
		f.isMissing = f.isMissing && !hasSucceeded
		f.isRunning = !q.isDone
		f.err = q.err
	}
	return f
}

// updated returns the unit whose new file needs the point. A stand-in is the first to run that file.
func updated(u desiredUnit) record.Unit {
	original := u.original()
	original.Name = twin.Original(u.Name)
	return original
}

// begin requests the points for a unit.
func (p *points) begin(c *candidate) {
	p.byUnit[c.unit.Name] = &pointRequest{hash: c.unit.stored, err: c.point.err}
}

// keepPoints runs the chores of the requests. A request ends with the load of its unit.
func (r *reconciler) keepPoints(ctx context.Context, actual map[string]unit.State) {
	for name, q := range r.points.byUnit {
		u := r.desired[name]
		if u.stored != q.hash || u.paused || actual[name].Name != "" {
			delete(r.points.byUnit, name)
			continue
		}
		if q.isDone {
			continue
		}
		done, err := r.chores.result(ctx, q, func(ctx context.Context) error { return r.points.keeper.KeepPoints(ctx, updated(u)) })
		if !done {
			continue
		}
		isNews := err == nil || q.err == nil
		q.isDone = true
		q.err = err
		if isNews {
			delete(r.retries, name)
		}
	}
}

// checkPoint lets a new file load only after the snapshot of the data that it may change.
func checkPoint(c *candidate) decision {
	if !c.point.isMissing {
		return decision{}
	}
	d := waitQuietly("its data gets a recovery point")
	if c.point.err != nil {
		d = refuse(code.UnitNoPoint, "no recovery point from before the update: "+c.point.err.Error())
	}
	if !c.point.isRunning {
		d.step = keepPoints
	}
	return d
}
