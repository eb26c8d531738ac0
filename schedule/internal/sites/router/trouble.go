//go:build linux

package router

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// troubleAfter outlasts a start of the proxy, and the removal of a backend that has died.
const troubleAfter = 5 * time.Second

// trouble is a reason why this machine cannot serve.
type trouble struct {
	mu    sync.Mutex
	since time.Time // zero if there is no reason; guarded by mu
}

// Trouble returns why clients that arrive at this machine are not served, or "". It does not wait. Call it regularly.
func (r *Router) Trouble() string {
	reason := r.findTrouble()
	r.trouble.mu.Lock()
	defer r.trouble.mu.Unlock()
	if reason == "" {
		r.trouble.since = time.Time{}
	} else if r.trouble.since.IsZero() {
		r.trouble.since = time.Now()
	}
	if time.Since(r.trouble.since) < troubleAfter-time.Second/2 { // the callers have a beat
		return ""
	}
	return reason
}

func (r *Router) findTrouble() string {
	if r.https.wanted.Load() != nil {
		switch proxy := r.https.proxy.Status(); {
		case !proxy.Running && proxy.Problem != "":
			return proxy.Problem
		case len(proxy.Unreachable) > 0:
			return "its proxy reaches no server of " + unit.Frontend{Host: proxy.Unreachable[0]}.String()
		}
	}
	ports := r.balancer.Status()
	if ports.Err != nil {
		return ports.Err.Error()
	}
	for _, p := range ports.Ports {
		if p.Unreachable {
			return "it reaches no backend of " + unit.Frontend{Addr: p.Addr, Port: p.Port}.String()
		}
	}
	return ""
}

// dismissClients ends the connections that clients keep alive after a handover. They would get errors for ever.
func (r *Router) dismissClients(ctx context.Context) {
	if !r.https.proxy.Status().Running {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 3*r.cfg.Timeout()) // enough for the reload; the old worker ends by itself
	defer cancel()
	if err := r.https.proxy.Drain(ctx); err != nil {
		r.cfg.Logger.Debug("the proxy still has clients", "err", err)
	}
}

// OpenPorts returns the ports of users' units that name no clients.
func (r *Router) OpenPorts() []record.Service {
	return slices.DeleteFunc(slices.Clone(r.current().Services), func(s record.Service) bool {
		return s.Host != "" || s.AllowFrom != nil || s.Owner == record.SiteOwner(ProxyUnit) && r.https.wanted.Load() != nil
	})
}
