//go:build linux

package router

import (
	"context"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/unit"
)

// probePatience is the time for which a round of the router waits for its probes. A slower probe goes on beside the router.
const probePatience = 100 * time.Millisecond

// rootOfSite is the root of a site on one of its backends.
type rootOfSite struct {
	site    unit.Frontend
	backend netip.AddrPort
}

// holdProbes ask the web servers of held sites whether they reach their programs. A web server can take seconds to
// find out that it does not, so silence is no yes. The zero value is ready.
type holdProbes struct {
	open map[rootOfSite]*holdProbe
}

type holdProbe struct {
	cancel context.CancelFunc
	done   chan struct{}
	status int // set before done is closed; 0 without a response
}

// ready returns the roots whose held requests can go on. It starts a probe for each root that has none, and ends the
// probes of all other roots.
func (p *holdProbes) ready(ctx context.Context, roots []rootOfSite) (ready []rootOfSite) {
	for root, probe := range p.open {
		if !slices.Contains(roots, root) {
			probe.cancel()
			delete(p.open, root)
		}
	}
	if p.open == nil {
		p.open = map[rootOfSite]*holdProbe{}
	}
	for _, root := range roots {
		if p.open[root] == nil {
			p.open[root] = startHoldProbe(ctx, root)
		}
	}
	patience, cancel := context.WithTimeout(ctx, probePatience)
	defer cancel()
	for root, probe := range p.open {
		if !probe.hasEnded(patience) {
			continue
		}
		delete(p.open, root)
		if !lacksProgram(probe.status) {
			ready = append(ready, root)
		}
	}
	return ready
}

func startHoldProbe(ctx context.Context, root rootOfSite) *holdProbe {
	ctx, cancel := context.WithCancel(ctx)
	probe := &holdProbe{cancel: cancel, done: make(chan struct{})}
	go func() { // ends within sitecheck.Timeout
		defer cancel()
		probe.status = sitecheck.AskRoot(ctx, root.site, root.backend).Status
		close(probe.done)
	}()
	return probe
}

// hasEnded waits for the probe until ctx ends.
func (p *holdProbe) hasEnded(ctx context.Context) bool {
	select {
	case <-p.done:
	case <-ctx.Done():
	}
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// lacksProgram reports whether a web server says with a status that it reaches nothing behind it.
func lacksProgram(status int) bool {
	return status == http.StatusBadGateway || status == http.StatusServiceUnavailable || status == http.StatusGatewayTimeout
}
