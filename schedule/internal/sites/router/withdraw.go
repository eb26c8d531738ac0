//go:build linux

package router

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
)

// This file lets the machines confirm that they lead no new client to a copy of a unit.

// AwaitWithdrawal is agentparts.Config.AwaitWithdrawal.
func (r *Router) AwaitWithdrawal(ctx context.Context, name string, addresses []netip.Addr) error {
	own := traffic.Copy{Unit: name, Machine: r.cfg.Self.ID}
	if err := awaitQuickly(ctx, func() bool { return slices.Contains(r.unused(), own) }); err != nil {
		return err
	}
	return r.awaitReports(ctx, func(report *Report) bool {
		isResolved := slices.ContainsFunc(addresses, func(addr netip.Addr) bool { return slices.Contains(report.Resolved, addr) })
		return slices.Contains(report.Unused, own) && !isResolved
	})
}

// awaitReports asks each machine until its report passes a check. A machine without a Router passes.
func (r *Router) awaitReports(ctx context.Context, check func(*Report) bool) error {
	var machines errgroup.Group
	for _, m := range r.current().Machines {
		if m.Gone {
			continue
		}
		machines.Go(func() error {
			return awaitQuickly(ctx, func() bool {
				report, err := r.cfg.ReportOf(ctx, r.cfg.Machine(m.ID))
				return err == nil && (report == nil || check(report))
			})
		})
	}
	return machines.Wait()
}

// balancerPatience is the time for which a Report waits for the rules of the ports.
const balancerPatience = 50 * time.Millisecond

// unused returns Report.Unused.
func (r *Router) unused() []traffic.Copy {
	applied := r.balanced.Load()
	if applied == nil {
		return nil
	}
	all := slices.DeleteFunc(applied.Standbys(), r.https.mayUse)
	if len(all) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), balancerPatience)
	defer cancel()
	if r.balancer.Sync(ctx) != nil {
		return nil
	}
	return all
}

// mayUse reports whether the proxy of this machine may send a new request to a copy.
func (h *https) mayUse(c traffic.Copy) bool {
	if h.wanted.Load() == nil {
		return false
	}
	served := h.served.Load() // before the status, which is then at least as new
	status := h.proxy.Status()
	isUpToDate := status.Current || !status.Running
	return served == nil || !isUpToDate || !slices.Contains(served.standbys, c)
}
