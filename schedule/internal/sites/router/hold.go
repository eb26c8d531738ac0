//go:build linux

package router

import (
	"context"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/unit"
)

// updateHolds decides which sites are held. It returns the time after which the caller must repeat it, or 0.
func (h *https) updateHolds(ctx context.Context, t traffic.Table, cache *recordstore.Cache) time.Duration {
	h.holds.Update(time.Now(), h.cfg.Self.ID, t.Services, cache, h.cfg.StoreErr() == nil)
	var unconfirmed []rootOfSite
	for _, site := range h.holds.Unconfirmed() {
		backends := h.holds.Of(site).Backends
		if backends == nil || h.wanted.Load() == nil {
			h.holds.Confirm(site)
			continue
		}
		unconfirmed = append(unconfirmed, rootOfSite{site, backends[0]})
	}
	for _, root := range h.probes.ready(ctx, unconfirmed) {
		h.holds.Confirm(root.site)
	}
	switch {
	case h.holds.Unconfirmed() != nil:
		return 100 * time.Millisecond
	case h.holds.IsHolding():
		return time.Second
	}
	return 0
}

func (h *https) logEndedHolds(last, next *httpsState) {
	for site, since := range last.heldSince {
		if _, isHeld := next.heldSince[site]; !isHeld {
			h.cfg.Logger.Info("held the requests of a site", "site", site.String(), "duration", time.Since(since).Round(time.Millisecond))
		}
	}
}

// AwaitLastInstance is agentparts.Config.AwaitLastInstance.
func (r *Router) AwaitLastInstance(ctx context.Context, name string, routes []unit.Route) error {
	served := func() []unit.Route { return r.current().StillServed(routes) }
	err := awaitQuickly(ctx, func() bool { return r.current().IsOnlyBackend(name, r.cfg.Self.ID, served()) })
	https := r.https.wanted.Load()
	if err != nil || https == nil {
		return err
	}
	sites := func() []unit.Frontend {
		all := slices.Clone(https.sitesBefore[name])
		for _, route := range served() {
			if route.Host != "" && route.Redirect == "" {
				all = append(all, route.Frontend)
			}
		}
		return all
	}
	if len(sites()) == 0 {
		return nil
	}
	return r.awaitReports(ctx, func(report *Report) bool { return report.isQuiet(sites()) })
}

// isQuiet reports whether the proxy of a machine holds the sites, and has no open request for them.
func (report *Report) isQuiet(sites []unit.Frontend) bool {
	return !slices.ContainsFunc(sites, func(s unit.Frontend) bool {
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

// LongRequests counts the requests of some sites that stay open at the proxy of this machine. A site is a name with its path.
func (r *Router) LongRequests(ctx context.Context, sites []string) (int, error) {
	if r.https.wanted.Load() == nil {
		return 0, nil
	}
	return friend.Of(r.https.proxy).LongRequests(ctx, sites)
}
