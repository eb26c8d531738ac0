package agent

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	conditionInterval = 5 * time.Second
	// A machine keeps getting lost after maxLosses within lossWindow, until such a window has none.
	maxLosses, lossWindow = 3, 30 * time.Minute
)

// Conditions returns the result of Config.Host.Conditions, and adds whether the machine keeps getting lost. If
// the engine does not know them yet, the agent publishes them at once.
func (a plumbing) Conditions(ctx context.Context) record.Conditions {
	defer wait.Notify(a.asked)
	return a.conditions(ctx)
}

func (a *Agent) conditions(ctx context.Context) record.Conditions {
	all := record.Conditions{}
	if a.cfg.Host.Conditions != nil {
		maps.Copy(all, a.cfg.Host.Conditions(ctx))
	}
	if until := a.unsteady.Load(); until != nil && time.Now().Before(*until) {
		all[record.KeepsGettingLost] = fmt.Sprintf("it was lost at least %d times within %.0f minutes", maxLosses, lossWindow.Minutes())
	}
	return all
}

// keepDescribing publishes changed facts and conditions until ctx ends. The machine m is registered.
func (a *Agent) keepDescribing(ctx context.Context, reg *recordstore.Registration, m record.Machine) {
	_, finds := a.cfg.Runner.(unit.FactFinder)
	// The engine records a loss a moment after the return, so the events are read in two rounds.
	for reads, described, isStored := 0, time.Now(), true; ; {
		interval := min(a.ttl.wanted(), conditionInterval)
		select {
		case <-ctx.Done():
			return
		case <-a.returned:
			reads = 2
			continue
		case <-a.asked:
		case <-wait.Beat(interval):
			if reads > 0 && a.countLosses(ctx) == nil { // the heartbeat logs an outage of the store
				reads--
			}
		}
		if (finds || a.cfg.Host.Facts != nil) && time.Since(described) > a.cfg.TTL-interval/2 {
			m, described, isStored = a.describe(ctx), time.Now(), false
		} else if now := a.conditions(ctx); !maps.Equal(now, m.Conditions) {
			m.Conditions, isStored = now, false
		}
		m.TTL = a.ttl.wanted()
		if isStored && m.TTL == a.ttl.registered() {
			continue
		}
		err := a.update(ctx, reg, m)
		if isStored = err == nil; !isStored && ctx.Err() == nil {
			a.cfg.Logger.Warn("publishing the facts of the machine failed, retrying", "err", err)
		}
	}
}

// countLosses reads the events, because a machine that loses power cannot count for itself.
func (a *Agent) countLosses(ctx context.Context) error {
	events, err := a.cfg.records().Events(ctx, time.Now().Add(-lossWindow))
	events = slices.DeleteFunc(events, func(e record.Event) bool {
		isInFuture := time.Until(e.Time) > stored.MaxClockOffset // it would count for as long as its clock was ahead
		return e.Kind != record.EventMachineLost || e.Machine != a.cfg.Machine.ID || isInFuture
	})
	if len(events) >= maxLosses {
		a.unsteady.Store(new(events[len(events)-1].Time.Add(lossWindow)))
	}
	return err
}
