//go:build linux

package router

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
)

// readiness is the answer of ingress.ReadyPath.
type readiness int

const (
	// undecided keeps the last answer. A fault is too new to count, or the daemon has just started.
	undecided readiness = iota
	ready
	notReady
)

const (
	readyInterval    = time.Second
	renewInterval    = 5 * time.Second
	firewallInterval = 10 * time.Second
	// readyLease is the time for which HAProxy stays ready without the daemon, in multiples of Config.Timeout. It
	// outlasts a restart.
	readyLease = 15
	// balancerNotice is the time in which a balancer usually acts on an answer 503.
	balancerNotice = 15 * time.Second
)

// keepReadiness tells the proxy whether this machine is ready, until ctx ends. It needs no store.
func (r *Router) keepReadiness(ctx context.Context, wake <-chan struct{}) {
	var told readiness
	var toldAt, checkedAt time.Time
	for reached := time.Now(); ; {
		hasProxy := slices.ContainsFunc(r.current().Services, isOfProxy)
		if r.cfg.StoreErr() == nil || !hasProxy {
			reached = time.Now()
		}
		var again <-chan time.Time
		if hasProxy {
			again = wait.Beat(readyInterval)
			if time.Since(checkedAt) >= firewallInterval {
				r.blocked.Store(r.BlockedFlows() != nil)
				checkedAt = time.Now()
			}
			answer := r.readiness(ctx, time.Since(reached) > max(cutOffAfter, 2*r.cfg.Timeout()))
			isDue := answer != told || time.Since(toldAt) >= renewInterval
			if answer != undecided && isDue && r.tellProxy(ctx, answer) {
				told = answer
				toldAt = time.Now()
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-wake:
		case <-again:
		}
	}
}

// readiness decides the answer. If a fault hits all machines, a balancer must keep them: they may still serve
// some sites, and traffic needs no quorum.
func (r *Router) readiness(ctx context.Context, lacksStoreForLong bool) readiness {
	hasTrouble := r.Trouble() != "" || r.blocked.Load()
	hasStore := r.cfg.StoreErr() == nil
	switch {
	case r.isDraining():
		return notReady
	case r.isFit():
		return ready
	case hasStore && !hasTrouble:
		return undecided
	}
	machines := r.current().Machines
	answers, hasFit := r.askOthers(ctx, machines)
	reached := 1 + answers
	missed := len(machines) - reached
	switch isLasting := hasTrouble || lacksStoreForLong; {
	case hasFit && isLasting:
		return notReady
	case hasFit:
		return undecided
	case missed > reached, missed == reached && !hasStore: // it is cut off
		return notReady
	case !isLasting:
		return undecided
	}
	return ready
}

// isFit reports whether this machine serves well at this moment.
func (r *Router) isFit() bool {
	hasFault := r.blocked.Load() || r.findTrouble() != ""
	return !hasFault && !r.isDraining() && r.cfg.StoreErr() == nil
}

func (r *Router) isDraining() bool {
	return r.leaving.Load() || slices.ContainsFunc(r.current().Machines, func(m traffic.Machine) bool {
		return m.ID == r.cfg.Self.ID && m.State == schedule.Draining
	})
}

// askOthers counts the other machines that answer, and reports whether one of them is fit. The count ends there.
func (r *Router) askOthers(ctx context.Context, machines []traffic.Machine) (answers int, hasFit bool) {
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Timeout())
	defer cancel()
	var count atomic.Int64
	var fit atomic.Bool
	var calls sync.WaitGroup
	for _, m := range machines {
		if m.ID == r.cfg.Self.ID {
			continue
		}
		calls.Go(func() {
			report, err := r.cfg.ReportOf(ctx, r.cfg.Machine(m.ID))
			if err != nil {
				return
			}
			count.Add(1)
			if report != nil && report.Fit {
				fit.Store(true)
				cancel()
			}
		})
	}
	calls.Wait()
	return int(count.Load()), fit.Load()
}

// tellProxy reports whether HAProxy has the answer. The status of the proxy tells why it has not.
func (r *Router) tellProxy(ctx context.Context, answer readiness) bool {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	var lease time.Duration
	if answer == ready {
		lease = readyLease * r.cfg.Timeout()
	}
	err := r.https.proxy.SetReady(ctx, lease)
	if err != nil {
		r.cfg.Logger.Debug("failed to tell the proxy whether the machine is ready", "err", err)
	}
	return err == nil
}

// awaitBalancers gives the balancers in front of the real ports the time to turn to the other machines.
func (r *Router) awaitBalancers(ctx context.Context) {
	t := r.current()
	hasOthers := slices.ContainsFunc(t.Machines, func(m traffic.Machine) bool { return m.ID != r.cfg.Self.ID && !m.Gone })
	if t.RealPorts == nil || !hasOthers {
		return
	}
	for end := time.Now().Add(balancerNotice); time.Now().Before(end) && r.https.proxy.Status().Running; {
		if wait.Sleep(ctx, readyInterval) != nil {
			return
		}
	}
}
