package agent

import (
	"context"
	"errors"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/depends"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file delays the start of a Compose service until its DependsOn= holds. systemd cannot do that: Requires=
// stops the service with the other one, and Wants= starts a finished job again, and ignores its failure.

// remoteDelay is the time between two looks at an awaited unit of another machine.
const remoteDelay = time.Second

// remoteLook is one read of an awaited unit from the store.
type remoteLook struct {
	begun   time.Time
	unit    record.Unit
	verdict record.Verdict
}

// remoteUnit is an awaited unit that this machine does not have.
type remoteUnit struct {
	pending *remoteLook // written by its chore; nil if none runs
	last    remoteLook
}

// delayStarts sets r.delayed, and adds the reasons to the records.
func (r *reconciler) delayStarts(ctx context.Context, records map[string]unitReport, actual map[string]unit.State) {
	known := r.remote
	r.remote = map[string]*remoteUnit{}
	lookup := func(d unit.Dependency) (record.Unit, record.Verdict) {
		if u, isHere := r.desired[d.Unit]; isHere {
			return u.original(), r.judge(u, records[d.Unit], "")
		}
		if !d.Ready { // the order of mere starts counts only on one machine
			return record.Unit{}, record.Verdict{}
		}
		if r.remote[d.Unit] == nil {
			r.remote[d.Unit] = r.lookAt(ctx, d.Unit, known[d.Unit])
		}
		return r.remote[d.Unit].last.unit, r.remote[d.Unit].last.verdict
	}
	r.delayed = map[string]depends.Obstacle{}
	for name, u := range r.desired {
		isAwaitingStart := !records[name].run.Started || actual[name].Hash != u.Hash
		if u.DesiredState != record.Launched || !isAwaitingStart {
			continue
		}
		if o := depends.Check(u.Profile.Compose, lookup); o.IsSet() {
			r.delayed[name] = o
		}
	}
	for name, o := range r.delayed {
		if rec := records[name]; rec.state.Load == "loaded" && rec.state.IsDown() {
			records[name] = rec.waiting(o)
		}
	}
}

// waiting returns the record of a unit whose start is delayed.
func (rec unitReport) waiting(o depends.Obstacle) unitReport {
	rec.run.BlockedBy = code.UnitWaits
	rec.state.Error = o.String()
	rec.state.Result = "success"
	if o.IsFault() {
		rec.state.Result = string(record.CauseDependency)
	}
	return rec
}

// lookAt keeps the last look at a unit current. Until the first one has ended, the unit counts as starting.
func (r *reconciler) lookAt(ctx context.Context, name string, u *remoteUnit) *remoteUnit {
	if u == nil {
		u = &remoteUnit{}
		u.last.unit = record.Unit{Name: name, DesiredState: record.Launched}
		u.last.verdict.Kind = record.Starting
	}
	isDue := u.pending != nil || r.isPast(u.last.begun.Add(remoteDelay))
	if r.alone || !isDue {
		return u
	}
	if u.pending == nil {
		u.pending = &remoteLook{begun: time.Now()}
	}
	look := u.pending
	done, err := r.chores.result(ctx, look, func(ctx context.Context) error {
		return persist(ctx, func() error { return look.read(ctx, r.registry, name) })
	})
	if !done {
		return u
	}
	if err == nil {
		u.last = *look
	}
	u.pending = nil
	r.isPast(time.Now().Add(remoteDelay))
	return u
}

// read judges a unit on its machine. For a global unit, one machine on which it works is enough.
func (l *remoteLook) read(ctx context.Context, reg *recordstore.Registry, name string) error {
	u, err := reg.Unit(ctx, name)
	if errors.Is(err, recordstore.ErrUnitNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	states, err := reg.States(ctx, name)
	l.unit = u
	l.verdict = record.Verdict{Kind: record.Starting}
	for _, s := range states {
		counts := s.Machine == u.Machine || u.Global()
		if counts && !trial.Works(l.verdict) {
			l.verdict = record.Judge(u, s, "")
		}
	}
	return err
}

// restartsWith reports whether a Compose service has "restart: true" for another unit.
func restartsWith(u desiredUnit, other string) bool {
	for _, d := range u.Profile.Compose.DependsOn {
		if d.Unit == other && d.Restart {
			return true
		}
	}
	return false
}
