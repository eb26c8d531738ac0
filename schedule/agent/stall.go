package agent

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/machine/activity"
	"github.com/strakeproject/strake/schedule/internal/releases/standin"
	"github.com/strakeproject/strake/unit"
)

// This file tells a slow start from one that has ended without a result. No time limit may cut an import or a migration.
// But these use the processor, write, or wait for a database, and a server with a wrong port does none of that.

const (
	// stallTime is the time without work after which a start has stalled.
	stallTime = 30 * time.Second
	// stallInterval is the time between two looks at a container.
	stallInterval = 5 * time.Second
)

// stallWatch follows one run of a unit until that has been healthy.
type stallWatch struct {
	run     time.Time // its begin
	next    time.Time // of the next look
	pending *activity.Sample
	last    activity.Sample
	worked  time.Time // when a look has last seen work, or has failed
	looked  time.Time
}

// findStall returns Run.Stall. A start has stalled if it has rested for stallTime, and if either its time is over, or it
// listens where no client can find it.
func (r *reconciler) findStall(ctx context.Context, u desiredUnit, s unit.State, run stored.Run) string {
	w := &r.history(u.Name).stall
	isOnItsWay := run.Unchecked || s.Active == "activating" && s.Sub == "start"
	if r.host.Activity == nil || !u.Profile.Compose.IsPatient(u.Options) || u.Profile.Oneshot || !isOnItsWay {
		*w = stallWatch{}
		return ""
	}
	if w.next.IsZero() || !w.run.Equal(s.Since) {
		*w = stallWatch{run: s.Since, next: time.Now().Add(stallInterval), worked: time.Now()}
	}
	if r.isPast(w.next) {
		r.lookAtStart(ctx, u, w)
	}
	switch wrong := wrongListener(u, w.last); {
	case w.looked.Sub(w.worked) < stallTime:
		return ""
	case wrong.IsValid():
		return fmt.Sprintf("listens on %s, but must listen on 0.0.0.0:%d", wrong, standin.PortInContainer(u.Unit, u.Options.Routes[0]))
	case run.Hung:
		return fmt.Sprintf("has not become healthy within %v, and does no work", u.StartLimit())
	}
	return ""
}

func (r *reconciler) lookAtStart(ctx context.Context, u desiredUnit, w *stallWatch) {
	if w.pending == nil {
		w.pending = new(activity.Sample)
	}
	sample := w.pending
	done, err := r.chores.result(ctx, sample, func(context.Context) (err error) {
		*sample, err = r.host.Activity(u.Profile.Service)
		return err
	})
	if !done {
		return
	}
	now := time.Now()
	hasWorked := sample.HasWorked
	if wrongListener(u, *sample).IsValid() { // it has started, so the chatter of an idle server must not count
		hasWorked = sample.HasToiled
	}
	if err != nil || w.looked.IsZero() || hasWorked(w.last, now.Sub(w.looked)) {
		w.worked = now
	}
	w.pending = nil
	w.last = *sample
	w.looked = now
	w.next = now.Add(stallInterval)
	r.isPast(w.next)
}

// wrongListener returns an address of a served container that listens on none of its targets, or the zero value.
func wrongListener(u desiredUnit, sample activity.Sample) netip.AddrPort {
	isRight := func(l netip.AddrPort) bool {
		isTarget := func(route unit.Route) bool { return standin.PortInContainer(u.Unit, route) == l.Port() }
		return slices.ContainsFunc(u.Options.Routes, isTarget) && (!l.Addr().IsLoopback() || sample.IsOnHost)
	}
	if u.Options.Routes == nil || sample.Listeners == nil || slices.ContainsFunc(sample.Listeners, isRight) {
		return netip.AddrPort{}
	}
	return sample.Listeners[0]
}
