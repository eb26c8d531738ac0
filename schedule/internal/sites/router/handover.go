//go:build linux

package router

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/overlay/floating"
	"github.com/strakeproject/strake/reboot/login1"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
)

// HandoverPath is the route of ServeHandover. A planned move of a floating address loses no connection:
//
//  1. The holder asks the best fit candidate.
//  2. That machine adds a rule that passes unknown connections back.
//  3. The holder stops resetting unknown connections, and asks again.
//  4. The candidate takes the address. Now both have it, and a client may send to either.
//  5. The holder deletes the address. Its kernel finishes the open connections.
const HandoverPath = "/strake/v1/handover"

// handover is the body of a request to HandoverPath.
type handover struct {
	Addr, From netip.Addr
	// NeedsStore asks a machine to refuse unless it reaches the store.
	NeedsStore bool
	// Prepare is true in the first request, which does not move the address.
	Prepare bool
}

const (
	handoverInterval = time.Second
	// cutOffAfter is the time without the store after which a holder passes its address on, because its
	// table may be outdated.
	cutOffAfter = 5 * time.Second
)

// keepHandingOver passes on the addresses that another machine serves better, until ctx ends.
func (r *Router) keepHandingOver(ctx context.Context, wake <-chan struct{}) {
	for reached := time.Now(); ; {
		var again <-chan time.Time
		held := r.held()
		if r.cfg.StoreErr() == nil || held == nil {
			reached = time.Now()
		}
		for _, addr := range held {
			if err := r.handOver(ctx, addr, time.Since(reached) > cutOffAfter); err != nil {
				r.cfg.Logger.Debug("failed to hand an address over", "address", addr, "err", err)
			}
			again = wait.Beat(handoverInterval)
		}
		if len(r.held()) < len(held) && r.Trouble() != "" {
			r.dismissClients(ctx)
		}
		select {
		case <-ctx.Done():
			return
		case <-wake:
		case <-again:
		}
	}
}

func (r *Router) held() (all []netip.Addr) {
	for _, s := range r.keeper.Status() {
		if s.Held {
			all = append(all, s.Addr)
		}
	}
	return all
}

// successors returns the machines to which this one should pass an address, and its own address there.
func (r *Router) successors(addr netip.Addr, isCutOff bool) (from netip.Addr, to []traffic.Candidate) {
	all := r.current().Candidates(addr)
	i := slices.IndexFunc(all, func(c traffic.Candidate) bool { return c.ID == r.cfg.Self.ID })
	if i < 0 {
		return from, nil
	}
	mustLeave := !all[i].Fit || isCutOff || r.leaving.Load()
	if !mustLeave && r.Trouble() == "" { // its own entry in the table is late, and needs the store
		return from, nil
	}
	from, self := all[i].Addr, all[i].ID
	return from, slices.DeleteFunc(all, func(c traffic.Candidate) bool { return !c.Fit || c.ID == self || c.CannotServe && !mustLeave })
}

// handOver does the steps of the holder, if the address should leave.
func (r *Router) handOver(ctx context.Context, addr netip.Addr, isCutOff bool) (failed error) {
	from, successors := r.successors(addr, isCutOff)
	for _, c := range successors[:min(len(successors), traffic.Probers)] {
		to := r.cfg.Machine(c.ID)
		h := handover{Addr: addr, From: from, NeedsStore: isCutOff && !r.leaving.Load(), Prepare: true}
		err := r.askToTake(ctx, to, h)
		if h.Prepare = false; err == nil {
			r.yield(ctx, addr)
			err = r.askToTake(ctx, to, h)
		}
		if err == nil {
			r.cfg.Logger.Info("handed an address over", "address", addr, "to", to.Name)
			return r.keeper.Release(ctx, addr)
		}
		failed = errors.Join(failed, fmt.Errorf("%s: %w", to.Name, err))
	}
	return failed
}

func (r *Router) askToTake(ctx context.Context, to trust.Machine, h handover) error {
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Timeout())
	defer cancel()
	body, _ := json.Marshal(h) // cannot fail
	return r.cfg.Call(ctx, to, http.MethodPost, HandoverPath, body, nil)
}

// yield only logs a failure: a holder whose rules do not work must still pass its address on.
func (r *Router) yield(ctx context.Context, addr netip.Addr) {
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Timeout())
	defer cancel()
	if err := r.balancer.Yield(ctx, addr, 3*r.cfg.Timeout()); err != nil { // the candidate may be late
		r.cfg.Logger.Warn("the handover may reset a connection", "err", err)
	}
}

// ServeHandover does the steps of the candidate.
func (r *Router) ServeHandover(w http.ResponseWriter, req *http.Request) {
	ctx := req.Context()
	var h handover
	err := json.NewDecoder(io.LimitReader(req.Body, 1<<10)).Decode(&h)
	if _, better := r.successors(h.Addr, false); err == nil && (len(better) > 0 || r.leaving.Load()) {
		err = errors.New("this machine would pass the address on")
	}
	if err == nil && h.NeedsStore {
		err = r.cfg.StoreErr()
	}
	if err == nil {
		err = r.balancer.Adopt(ctx, h.Addr, h.From, r.current().DrainTimeout(h.Addr))
	}
	if err == nil && !h.Prepare {
		err = r.keeper.Take(ctx, h.Addr)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

// Quiesce waits until a machine that drains or shuts down has no clients that another machine can serve.
// It gives up after the longest DrainTimeout, and the time for balancers.
func (r *Router) Quiesce(ctx context.Context) {
	limit := time.Duration(0)
	for _, s := range r.current().Services {
		limit = max(limit, s.DrainTimeout)
	}
	if limit == 0 {
		return
	}
	r.awaitBalancers(ctx)
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := wait.Until(ctx, func() error {
		for _, addr := range r.held() {
			if _, to := r.successors(addr, false); len(to) > 0 {
				return fmt.Errorf("it still holds %s", addr)
			}
		}
		return wait.Sleep(ctx, settleTime)
	})
	if err == nil && r.held() == nil {
		err = r.https.proxy.Drain(ctx)
	}
	if err == nil {
		err = wait.Until(ctx, func() error { return r.checkIdle(ctx) })
	}
	if err != nil {
		r.cfg.Logger.Warn("this machine still has clients", "err", err)
	}
}

// settleTime is the time in which the other machines usually act on a withdrawal. A proxy reloads once a second.
const settleTime = 2 * time.Second

// checkIdle returns an error while an address that has left, or an instance in standby, has connections.
func (r *Router) checkIdle(ctx context.Context) error {
	for _, s := range r.keeper.Status() {
		if err := r.checkAddressIdle(ctx, s); err != nil {
			return err
		}
	}
	for _, s := range r.current().Services {
		for _, b := range slices.DeleteFunc(slices.Clone(s.Backends), func(b record.Backend) bool { return !b.Standby || b.Machine != r.cfg.Self.ID }) {
			if n, err := r.connectionsOf(ctx, b); n > 0 || err != nil {
				return errors.Join(fmt.Errorf("%s has %d connections", b.Unit, n), err)
			}
		}
	}
	return nil
}

func (r *Router) checkAddressIdle(ctx context.Context, s floating.Status) error {
	if s.Held {
		return nil
	}
	if n, err := r.balancer.Connections(ctx, s.Addr); n > 0 || err != nil {
		return errors.Join(fmt.Errorf("%s has %d connections", s.Addr, n), err)
	}
	return nil
}

// Leave takes this machine out of the traffic before the host shuts down, or puts it back.
func (r *Router) Leave(ctx context.Context, on bool) {
	r.cfg.Withdraw(on)
	wasLeaving := r.leaving.Swap(on)
	wait.Notify(r.changed)
	if on && !wasLeaving {
		r.Quiesce(ctx)
	}
}

// watchShutdown delays each shutdown for Leave, because systemd then stops all units at once.
func (r *Router) watchShutdown(ctx context.Context) {
	for delay := 5 * time.Second; ctx.Err() == nil; delay = min(2*delay, time.Hour) {
		err := login1.DelayShutdown(ctx, "Passing clients on to other machines", r.Leave)
		r.cfg.Logger.Debug("cannot delay a shutdown", "err", err)
		_ = wait.Sleep(ctx, delay)
	}
}
