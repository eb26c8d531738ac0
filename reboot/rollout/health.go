package rollout

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
)

const (
	// steady is how long a machine must work without a break before its version is blessed.
	steady = time.Minute
	// patience is how long a blessed version may be broken.
	patience = 10 * time.Minute
	// maxStarts is the number of restarts that a soak allows. Each one begins the soak again.
	maxStarts = 3
)

// health is the history of the checks of a new version.
type health struct {
	began, checked time.Time
	good           time.Time // the last success, or began
	since          time.Time // the first of the current run of successes, or zero
	last           string    // the last failure
}

func (h *health) interrupt() { h.since = time.Time{} }

func (h *health) hasLasted(d time.Duration) bool {
	return !h.since.IsZero() && h.good.Sub(h.since) >= d
}

// judge checks the health of a new version, blesses it, and enters the verdict in v. It returns true if it
// has taken time, so that v is out of date.
func (a *Agent) judge(ctx context.Context, v *view) bool {
	h := &a.health
	if !a.self.Trial && (!v.admits(a.cfg.ID) || !v.Target.isReachedBy(a.self)) {
		*h = health{}
		return false
	}
	if h.began.IsZero() {
		h.began, h.good = time.Now(), time.Now()
	}
	if time.Since(h.checked) >= busyInterval {
		a.probe(ctx, *v)
		return true
	}
	needed := steady
	if !v.Soaked && !v.Target.Back {
		needed += a.settings.Soak
	}
	switch v.proven = h.hasLasted(needed) && a.settings != (Settings{}); {
	case a.self.Starts > maxStarts:
		v.unhealthy = fmt.Sprintf("the machine or its update service restarted %d times during the soak", a.self.Starts)
	case a.self.Doubt != "" && (time.Since(h.good) >= patience || time.Since(h.began) >= 2*(needed+patience)):
		v.unhealthy = "the machine is unhealthy: " + a.self.Doubt
	}
	return false
}

func (a *Agent) probe(ctx context.Context, v view) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	var err error
	if bad, isBad := v.IsBad(a.self.Running); isBad && a.self.Trial {
		err = errors.New(bad.ReasonFor(a.cfg.ID))
	} else if v.halt != nil && v.halt.Holder == a.cfg.ID {
		err = errors.New(v.halt.Reason)
	} else {
		err = a.cfg.Healthy(ctx)
	}
	h := &a.health
	if h.checked, a.self.Doubt = time.Now(), ""; err != nil {
		if a.self.Doubt = brief(err); a.self.Doubt != h.last {
			a.cfg.Logger.Warn("health check failed", "version", a.self.Running, "err", err)
		}
		h.last = a.self.Doubt
		h.interrupt()
		return
	}
	if h.good = h.checked; h.since.IsZero() {
		h.since = h.good
	}
	if a.self.Trial && h.hasLasted(steady) {
		a.stale = true
		if err := a.cfg.Image.Bless(ctx); err != nil {
			a.self.Doubt = "bless: " + brief(err)
			a.cfg.Logger.Error("failed to bless the version", "err", err)
		} else {
			a.cfg.Logger.Info("version is good", "version", a.self.Running)
		}
	}
}

// brief returns an error as one short line that JSON does not change.
func brief(err error) string {
	text := []rune(strings.Join(strings.Fields(err.Error()), " "))
	return string(text[:min(len(text), 600)])
}
