//go:build linux

package router

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/schedule/internal/machine/firewall"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// The file of ProxyUnit exposes these ports, and names two others as its targets. Without a floating address,
// HAProxy also listens on the real ports, and the kernel translates nothing.
//
// In version 0.3.0, the kernel sent these ports to the targets, and the firewall saw only the targets. That version's file
// stays in an upgrade, because a new one would restart HAProxy. Such a cluster keeps the translation:
//
//  1. to the own machine, until HAProxy has the real port;
//  2. likewise, while the firewall admits the target, and may close the real port.
const (
	httpPort  = 80
	httpsPort = 443
)

// isProxyPort reports whether a service is a port of the proxies on all machines.
func isProxyPort(s record.Service) bool {
	return isOfProxy(s) && s.Host == "" && !s.Addr.IsValid()
}

func isOfProxy(s record.Service) bool { return s.Owner == record.SiteOwner(ProxyUnit) }

// realPorts returns the value for t.RealPorts. proxy is ProxyUnit, or the zero Unit. The table lacks a port of
// the proxy if another unit has it.
func (r *Router) realPorts(t traffic.Table, proxy record.Unit) (all []traffic.RealPort) {
	if !usesAllMachines(proxy) {
		return nil
	}
	for _, route := range proxy.Options.Routes {
		isServed := slices.ContainsFunc(t.Services, func(s record.Service) bool { return isProxyPort(s) && s.Port == route.Port })
		if isServed {
			all = append(all, traffic.RealPort{Port: route.Port, Translated: hasOldFile(proxy) && r.needsTranslation(route)})
		}
	}
	return all
}

// needsTranslation decides these two cases.
func (r *Router) needsTranslation(route unit.Route) bool {
	proxy := r.https.proxy.Status()
	if !proxy.Current { // its ports are unknown, so the last decision stays
		last, isKnown := r.current().RealPort(route.Port)
		return !isKnown || last.Translated
	}
	if !slices.Contains(proxy.Public, netip.AddrPortFrom(netip.IPv4Unspecified(), route.Port)) {
		return true
	}
	if tables, _ := os.ReadFile("/proc/net/ip_tables_names"); len(tables) > 0 { // package firewall cannot read iptables-legacy
		return true
	}
	self := r.cfg.Self.Addr
	mayBeClosed := firewall.Check(
		firewall.Flow{From: stranger, To: self, Port: route.Port},
		firewall.Flow{From: self.Next(), To: self, Port: route.Port},
	) != nil
	return mayBeClosed && !isBlocked(r.flowOfAnyClient(route.Target))
}

// BlockedFlows returns a flow for each real port that the firewall of this machine closes to all clients.
func (r *Router) BlockedFlows() (all []firewall.Flow) {
	var behind []netip.Prefix
	if settings := r.https.settings.Load(); settings != nil {
		behind = settings.Behind
	}
	for _, p := range r.current().RealPorts {
		flow := r.flowOfAnyClient(p.Port)
		isAdmitted := func(network netip.Prefix) bool {
			return network.Addr().Is4() && !isBlocked(firewall.Flow{From: network.Addr(), To: flow.To, Port: p.Port})
		}
		if !p.Translated && isBlocked(flow) && !slices.ContainsFunc(behind, isAdmitted) {
			all = append(all, flow)
		}
	}
	return all
}

// stranger stands for a client in the Internet. No packet is sent to it.
var stranger = netip.AddrFrom4([4]byte{198, 51, 100, 1})

// flowOfAnyClient returns a flow that passes if the firewall admits some client. The clients of a machine with only
// private addresses may all be its neighbors.
func (r *Router) flowOfAnyClient(port uint16) firewall.Flow {
	flow := firewall.Flow{From: r.cfg.Self.Addr.Next(), To: r.cfg.Self.Addr, Port: port, AnySource: true}
	addrs, _ := net.InterfaceAddrs() // without them, the neighbor must do
	for _, a := range addrs {
		link, _ := netip.ParsePrefix(a.String())
		if addr := link.Addr(); addr.Is4() && sockets.IsPublic(addr) {
			flow.From = stranger
		}
	}
	return flow
}

func isBlocked(f firewall.Flow) bool {
	_, blocked := errors.AsType[*firewall.BlockedError](firewall.Check(f))
	return blocked
}
