//go:build linux

package router

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/net/netns"
	"github.com/strakeproject/strake/internal/net/privatenet"
	"github.com/strakeproject/strake/overlay/balance"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// privateAddresses has the private addresses of the containers on the other machines.
type privateAddresses struct {
	mu     sync.Mutex
	byUnit map[string][]netip.Addr // nil until the first update; guarded by mu

	loopback []uint16 // the last privatenet.Private.Loopback; owned by Private
}

// update reads the states of the units that have changed.
func (p *privateAddresses) update(cache *recordstore.Cache, changed []string, self string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byUnit == nil {
		p.byUnit = map[string][]netip.Addr{}
		for _, u := range cache.Units() {
			changed = append(changed, u.Name)
		}
	}
	for _, name := range changed {
		delete(p.byUnit, name)
		for _, s := range cache.States(name) {
			if s.Machine != self && s.State.Private.IsValid() {
				p.byUnit[name] = append(p.byUnit[name], s.State.Private)
			}
		}
	}
}

func (p *privateAddresses) all() (all []netip.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, addresses := range p.byUnit {
		all = append(all, addresses...)
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return all
}

// PrivateConnections is agentparts.Config.PrivateConnections.
func PrivateConnections(ctx context.Context, addr netip.AddrPort) (int, error) {
	count, err := balance.ServerConnections(ctx, addr)
	if err != nil {
		return 0, fmt.Errorf("count the connections of %s: %w", addr, err)
	}
	return count, nil
}

// connectionsOf counts the open connections of a backend on this machine.
func (r *Router) connectionsOf(ctx context.Context, b record.Backend) (int, error) {
	if b.Private {
		return PrivateConnections(ctx, b.Addr)
	}
	return r.Connections(ctx, b.Addr.Port())
}

// Private returns the private addresses of the cluster, given those of this machine, its active units, and the
// address of its tunnel. Only one goroutine may call it.
func (r *Router) Private(ctx context.Context, own []podmanhost.Forward, active []record.Unit, tunnel netip.Addr) (privatenet.Private, error) {
	p := privatenet.Private{Others: r.private.all(), Tunnel: tunnel}
	for _, f := range own {
		p.Forwards = append(p.Forwards, privatenet.Forward(f))
	}
	if tunnel.IsValid() {
		// A unit that is about to stop is no longer active, but still gets requests.
		loopback, err := onlyOnLoopback(ctx, append(webPorts(active), r.private.loopback...))
		if err != nil {
			return p, err
		}
		r.private.loopback = loopback
		p.Loopback = loopback
	}
	return p, nil
}

// webPorts returns the ports of the machine that are targets of Host=.
func webPorts(units []record.Unit) (ports []uint16) {
	for _, u := range units {
		for _, route := range u.Routes() {
			if route.Host != "" && !route.Private && u.Profile.Ports == nil {
				ports = append(ports, route.Target)
			}
		}
	}
	return ports
}

// onlyOnLoopback returns the ports on which this machine listens at 127.0.0.1, and at no address of an interface.
func onlyOnLoopback(ctx context.Context, ports []uint16) ([]uint16, error) {
	if len(ports) == 0 {
		return nil, nil
	}
	listeners, err := netns.Host.Listeners(ctx)
	if err != nil {
		return nil, err
	}
	slices.Sort(ports)
	return slices.DeleteFunc(slices.Compact(ports), func(port uint16) bool {
		isOnLoopback := slices.Contains(listeners, netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), port))
		isElsewhere := slices.ContainsFunc(listeners, func(l netip.AddrPort) bool { return l.Port() == port && !l.Addr().IsLoopback() })
		return !isOnLoopback || isElsewhere
	}), nil
}
