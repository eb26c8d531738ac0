//go:build linux

package balance

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/conntrack"
	"github.com/strakeproject/strake/internal/net/kernel"
	"github.com/strakeproject/strake/internal/wait"
)

const (
	tickInterval = 500 * time.Millisecond
	// repairPause limits the load if another program undoes each repair.
	repairPause = 100 * time.Millisecond
)

// reconciler makes the kernel match a request. The goroutine of Run owns it, and opens all sockets.
//
//	Set, Adopt ------------+
//	change in nftables ----+--> reconcile --> Status
//	tick --> ping ---------+
//
// reconcile has four steps:
//
//  1. Inspect this machine: its addresses, its listeners, and the targets of local backends. This
//     happens after each change, and at every second tick.
//  2. Make a plan from the request, the inspection and the pings.
//  3. Write the rules, if the plan or nftables has changed.
//  4. Delete the unanswered connections to silent machines. Two ticks after new rules, also delete
//     those that the rules would no longer make.
type reconciler struct {
	table string
	log   *slog.Logger

	watcher  *kernel.Watcher // nil without ports
	machines map[netip.Addr]*machine
	locals   map[Backend]*local
	host     host

	inherited bool // the next two fields include the state of the previous program
	handovers map[netip.Addr]handover
	reserved  map[uint16]bool // the ports without address that have rules

	written    plan                    // the last plan that the kernel has accepted
	verified   bool                    // the kernel still has written
	inspected  bool                    // host and locals are up to date
	unanswered map[netip.AddrPort]bool // the targets for step 4
	sweepIn    int                     // ticks until sweep; 0 if none is due
}

func newReconciler(table string, log *slog.Logger) *reconciler {
	return &reconciler{
		table: table, log: log,
		machines: map[netip.Addr]*machine{}, locals: map[Backend]*local{},
		handovers: map[netip.Addr]handover{}, reserved: map[uint16]bool{}, unanswered: map[netip.AddrPort]bool{},
	}
}

func (r *reconciler) run(ctx context.Context, b *Balancer) {
	defer r.stopWatching()
	defer r.trackMachines(nil)
	var tick <-chan time.Time
	var version, ticks uint64
	for ctx.Err() == nil {
		if want := b.desired(); want.version > 0 {
			if want.version != version {
				version, r.inspected = want.version, false
			}
			status, repaired := r.reconcile(ctx, want)
			if ctx.Err() != nil {
				return
			}
			b.publish(version, status)
			if len(want.ports) == 0 && status.Err == nil {
				tick = nil
			} else if tick == nil {
				tick = wait.Beat(tickInterval)
			}
			if repaired {
				r.log.Warn("restored the rules of the balanced ports", "table", r.table)
				_ = wait.Sleep(ctx, repairPause) // the loop checks ctx
			}
		}
		var changed <-chan struct{}
		if r.watcher != nil {
			changed = r.watcher.Changed()
		}
		select {
		case <-ctx.Done():
		case <-b.wake:
		case <-changed:
			r.verified, r.inspected = false, false
			for _, l := range r.locals {
				l.hairpin = false // "podman network reload" replaces the bridge port
			}
		case <-tick:
			tick, ticks = nil, ticks+1
			r.inspected = r.inspected && ticks%2 != 0
			r.pingMachines(ctx)
			r.sweep(ctx)
		}
	}
}

// reconcile reports as repaired that it has written an unchanged plan again.
func (r *reconciler) reconcile(ctx context.Context, want request) (status Status, repaired bool) {
	defer r.trackMachines(want.ports) // last, because step 4 needs the machines that have left
	if len(want.ports) == 0 {
		return Status{Err: r.clear()}, false
	}
	if err := errors.Join(r.watch(), r.inherit()); err != nil {
		return Status{Err: err}, false
	}
	maps.Copy(r.handovers, want.handovers)

	inspects := !r.inspected
	var hostErr, forwardErr, writeErr error
	if inspects {
		hostErr = errors.Join(r.host.inspect(ctx), r.host.findBridges(want.ports))
		r.findLocals(ctx, want.ports)
	}
	next, ports := r.plan(want)
	isNew := !reflect.DeepEqual(next, r.written)
	if inspects || isNew {
		forwardErr = enableForwarding(next)
		r.inspected = hostErr == nil && forwardErr == nil
	}
	if isNew || !r.verified {
		var wrote bool
		wrote, writeErr = writeRules(r.table, next)
		r.verified, repaired = writeErr == nil, wrote && !isNew
		if wrote || writeErr == nil {
			r.noteWritten(next)
			r.sweepIn = 2
		}
	}
	return Status{Ports: ports, Err: errors.Join(writeErr, hostErr, forwardErr, r.deleteUnanswered(ctx))}, repaired
}

// clear removes the rules, and all state.
func (r *reconciler) clear() error {
	r.stopWatching()
	// A program that has never had a port only removes the rules of an earlier run. It may lack the
	// permission, or the kernel may lack nftables.
	if _, err := writeRules(r.table, plan{}); err != nil && len(r.written.services) > 0 {
		return err
	}
	r.written, r.verified = plan{}, false
	clear(r.locals)
	clear(r.reserved)
	clear(r.unanswered)
	return nil
}

func (r *reconciler) watch() error {
	if r.watcher != nil {
		return nil
	}
	r.watcher = kernel.NewWatcher()
	// The messages about tables, chains and rules have the lowest numbers. Sets can change very often.
	isRelevant := func(kind uint16, _ []byte) bool { return kind <= unix.NFT_MSG_DELRULE }
	err := r.watcher.SubscribeNftables(isRelevant)
	if err != nil {
		r.stopWatching()
	}
	return err
}

func (r *reconciler) stopWatching() {
	if r.watcher != nil {
		r.watcher.Close()
		r.watcher = nil
	}
}

func (r *reconciler) inherit() error {
	if r.inherited {
		return nil
	}
	err := readState(r.table, r.handovers, r.reserved)
	r.inherited = err == nil
	return err
}

// plan decides which backends each port uses.
func (r *reconciler) plan(want request) (next plan, statuses []PortStatus) {
	for _, p := range want.ports {
		status := PortStatus{Addr: p.Addr, Port: p.Port}
		problems, usable := r.conflicts(p)
		for _, f := range families {
			if !usable || !p.serves(f) {
				continue
			}
			s := service{family: f, addr: p.Addr, port: p.Port, allowFrom: p.AllowFrom, listens: p.Listens}
			backends, silent := r.dropSilent(p.backendsOf(f))
			for _, b := range backends {
				t, problem := r.targetOf(b, want.ports)
				if problem != "" {
					problems = append(problems, fmt.Sprintf("backend %s %s", b.Addr, problem))
				}
				if !b.Local && r.machines[b.Addr.Addr()].isSilent() {
					status.Unreachable = true
				}
				if t.addr.IsValid() {
					s.targets, status.Backends = append(s.targets, t), append(status.Backends, b.Addr)
				}
			}
			next.services, status.Silent = append(next.services, s), append(status.Silent, silent...)
		}
		switch f := familyOf(p.Addr); {
		case p.Listens:
		case len(p.Backends) == 0:
			problems = append(problems, "no backend")
		case p.Addr.IsValid() && len(p.backendsOf(f)) == 0:
			problems = append(problems, "no backend has an "+f.name+" address")
		}
		status.Problem = strings.Join(problems, "; ")
		statuses = append(statuses, status)
	}
	next.bridges = r.host.bridges
	next.handovers = maps.Clone(r.handovers)
	maps.DeleteFunc(next.handovers, func(_ netip.Addr, h handover) bool { return time.Now().After(h.until) })
	next.yields = maps.Clone(want.yields)
	maps.DeleteFunc(next.yields, func(_ netip.Addr, until time.Time) bool { return time.Now().After(until) })
	return next, statuses
}

// conflicts compares a port with the other uses of this machine. The first user keeps an address or a
// port, so that a wrong port cannot cut off SSH.
func (r *reconciler) conflicts(p Port) (problems []string, usable bool) {
	if r.host.hasFixed(p.Addr) {
		return []string{fmt.Sprintf("%s is a fixed address of this machine, and cannot float", p.Addr)}, false
	}
	isBackend := slices.ContainsFunc(p.Backends, func(b Backend) bool { return b.Local && b.takes(p.Port) })
	switch {
	case isBackend, p.Listens, !r.host.listens(p.Addr, p.Port):
		return nil, true
	case p.Addr.IsValid() || r.reserved[p.Port]:
		return []string{fmt.Sprintf("a local program also listens on port %d, and gets no connections", p.Port)}, true
	}
	return []string{fmt.Sprintf("a local program already listens on port %d, so this machine does not balance it", p.Port)}, false
}

// targetOf returns the zero target if the backend cannot serve.
func (r *reconciler) targetOf(b Backend, ports []Port) (_ target, problem string) {
	if !b.Local {
		t := target{addr: b.Addr, remote: true, forwarded: true}
		if r.machines[b.Addr.Addr()].isSilent() {
			return t, "does not answer, but is the last one"
		}
		if _, found := slices.BinarySearchFunc(ports, Port{Port: b.Addr.Port()}, comparePorts); found && !b.Private {
			return t, "has a port that is balanced too"
		}
		return t, ""
	}
	l := r.locals[b]
	if l.err != nil {
		return l.target, "cannot be inspected: " + l.err.Error()
	}
	if l.target.addr.Addr().IsLoopback() {
		return target{}, "is on the loopback address, which other machines cannot reach"
	}
	return l.target, ""
}

// noteWritten records a plan that the kernel has accepted.
func (r *reconciler) noteWritten(next plan) {
	clear(r.reserved)
	for _, s := range next.services {
		if !s.addr.IsValid() {
			r.reserved[s.port] = true
		}
		for _, t := range r.written.targetsOf(s) {
			if !slices.Contains(s.targets, t) && r.machines[t.addr.Addr()].isSilent() {
				r.unanswered[t.addr] = true
			}
		}
	}
	r.written = next
}

// deleteUnanswered makes the kernel choose a backend again when a client repeats its SYN. It is only for
// silent machines: another machine could answer between the read and the deletion.
func (r *reconciler) deleteUnanswered(ctx context.Context) error {
	for _, f := range families {
		if !slices.ContainsFunc(slices.Collect(maps.Keys(r.unanswered)), func(a netip.AddrPort) bool { return familyOf(a.Addr()) == f }) {
			continue
		}
		flows, err := conntrack.Marked(ctx, f.id, markBalanced)
		if err == nil {
			err = conntrack.Delete(ctx, slices.DeleteFunc(flows, func(f conntrack.Flow) bool { return f.Answered || !r.unanswered[f.Reply.From] }))
		}
		if err != nil {
			return fmt.Errorf("delete unanswered connections: %w", err)
		}
	}
	clear(r.unanswered)
	return nil
}

// sweep deletes the unanswered connections to a floating address that lead to none of its targets, such as
// those from before the rules. The kernel keeps them for two minutes, and would send a new connection with
// the same source port the same way. The delay gives a backend that has just left the time to answer.
func (r *reconciler) sweep(ctx context.Context) {
	isDue := r.sweepIn == 1
	r.sweepIn = max(r.sweepIn-1, 0)
	isAstray := func(f conntrack.Flow) bool {
		return !f.Answered && slices.ContainsFunc(r.written.services, func(s service) bool {
			return f.Original.To == netip.AddrPortFrom(s.addr, s.port) && !slices.ContainsFunc(s.targets, func(t target) bool { return t.addr == f.Reply.From })
		})
	}
	for _, f := range families {
		if !isDue || !slices.ContainsFunc(r.written.services, func(s service) bool { return s.family == f && s.addr.IsValid() }) {
			continue
		}
		flows, err := conntrack.Unanswered(ctx, f.id)
		if err == nil {
			err = conntrack.Delete(ctx, slices.DeleteFunc(flows, func(f conntrack.Flow) bool { return !isAstray(f) }))
		}
		if err != nil && ctx.Err() == nil {
			r.log.Warn("failed to delete outdated connections", "err", err)
		}
	}
}

// serves reports whether the port has rules for a family. A machine that uses no IPv6 gets no such rules.
func (p Port) serves(f family) bool {
	if p.Addr.IsValid() {
		return familyOf(p.Addr) == f
	}
	return f == ipv4 || len(p.backendsOf(f)) > 0
}

func (p Port) backendsOf(f family) []Backend {
	return slices.DeleteFunc(slices.Clone(p.Backends), func(b Backend) bool { return familyOf(b.Addr.Addr()) != f })
}
