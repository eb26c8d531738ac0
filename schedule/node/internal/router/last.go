//go:build linux

package router

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/registry"
)

// AwaitLastInstance is agent.Config.AwaitLastInstance.
func (r *Router) AwaitLastInstance(ctx context.Context, name string) error {
	var services []registry.Service
	err := awaitQuickly(ctx, func() bool {
		services = r.servicesOf(name)
		hasOther := func(s registry.Service) bool { return len(s.Backends) > 1 }
		return len(services) > 0 && !slices.ContainsFunc(services, hasOther)
	})
	sites := slices.DeleteFunc(services, func(s registry.Service) bool { return s.Host == "" || s.Redirect != "" })
	if err != nil || len(sites) == 0 || r.https.wanted.Load() == nil {
		return err
	}
	var proxies errgroup.Group
	for _, m := range r.current().Machines {
		if !m.Gone {
			proxies.Go(func() error { return awaitQuickly(ctx, func() bool { return r.isQuiet(ctx, m.ID, sites) }) })
		}
	}
	return proxies.Wait()
}

// servicesOf returns the services that have the copy of a unit on this machine as a backend.
func (r *Router) servicesOf(name string) (all []registry.Service) {
	isCopy := func(b registry.Backend) bool { return b.Unit == name && b.Machine == r.cfg.Self.ID }
	for _, s := range r.current().Services {
		if slices.ContainsFunc(s.Backends, isCopy) {
			all = append(all, s)
		}
	}
	return all
}

// isQuiet reports whether the proxy of a machine holds the sites, and has no open request for them.
func (r *Router) isQuiet(ctx context.Context, machine string, sites []registry.Service) bool {
	report, err := r.cfg.ReportOf(ctx, r.cfg.Machine(machine))
	if err != nil || report == nil {
		return err == nil
	}
	return !slices.ContainsFunc(sites, func(s registry.Service) bool {
		open, isHeld := report.HeldSites[s.String()]
		return !isHeld || open > 0
	})
}

// awaitQuickly repeats a check until it passes. Clients wait meanwhile, so each pause is a small part of the time so far.
func awaitQuickly(ctx context.Context, check func() bool) error {
	for begin := time.Now(); !check(); {
		if err := wait.Sleep(ctx, 10*time.Millisecond+time.Since(begin)/10); err != nil {
			return err
		}
	}
	return nil
}
