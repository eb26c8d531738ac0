// Package dns gives names to the units of a cluster:
//
//	err := dns.Serve(ctx, dns.Config{Registry: reg}, udp, tcp)
//
// The answers come from the states that the agents publish, so a unit needs no registration. With
// the units web@1.service and web@2.service, these names exist:
//
//	web.strake.internal        A, AAAA  addresses of the machines with a healthy instance
//	                           SRV      all ports of the healthy instances
//	1.web.strake.internal               the same for web@1 only
//	_web._tcp.strake.internal  SRV      only TCP ports; _udp for UDP ports
//
// A unit is healthy if it is active on a registered machine, and [registry.Judge] says that it
// works. Its ports are those of Ports= and PublishPort=. The target of an SRV record is
// MACHINE-ID.web.strake.internal.
//
// While the store is unreachable, the server answers from the last known state. It refuses names
// outside its domain.
package dns

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// DefaultDomain is the default of Config.Domain.
const DefaultDomain = "strake.internal"

// Clients may cache an answer for ttl seconds, and the absence of a name for negativeTTL seconds.
const (
	ttl         = 5
	negativeTTL = 1
)

// maxUDP is the size of the largest UDP response, in bytes.
const maxUDP = 1232

// Config configures Serve.
type Config struct {
	// Registry has the units and their states. Required.
	Registry *registry.Registry
	// Domain is the suffix of all names. Default: DefaultDomain.
	Domain string
}

// Serve answers queries until ctx ends, and then returns nil. It closes both sockets. It fails if
// the first read of the registry fails; a retry is safe.
func Serve(ctx context.Context, cfg Config, udp net.PacketConn, tcp net.Listener) error {
	defer udp.Close()
	defer tcp.Close()
	z := &zone{origin: dns.CanonicalName(cmp.Or(cfg.Domain, DefaultDomain))}
	if _, ok := dns.IsDomainName(z.origin); !ok {
		return fmt.Errorf("%q is not a domain name", cfg.Domain)
	}
	var err error
	if z.cache, err = cfg.Registry.Follow(ctx, registry.Scope{States: true}); err != nil {
		return err
	}
	defer z.cache.Close()

	tasks, running := errgroup.WithContext(ctx)
	for _, s := range []*dns.Server{{PacketConn: udp, Handler: z}, {Listener: tcp, Handler: z}} {
		s.NotifyStartedFunc = func() { // Shutdown has no effect before the start
			tasks.Go(func() error { <-running.Done(); return s.Shutdown() })
		}
		tasks.Go(s.ActivateAndServe)
	}
	for {
		select {
		case <-running.Done():
			return tasks.Wait()
		case <-z.cache.Changed():
			z.cache.TakeChanges()
			z.mu.Lock()
			z.records = nil
			z.mu.Unlock()
		}
	}
}

// zone has the records of the domain. The first query after a change of the cluster builds them.
type zone struct {
	origin string
	cache  *registry.Cache

	mu      sync.Mutex
	records map[string][]dns.RR // by name in lower case; nil if outdated; guarded by mu
}

// ServeDNS implements dns.Handler.
func (z *zone) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	reply := new(dns.Msg).SetReply(query)
	edns := query.IsEdns0()
	switch {
	case edns != nil && edns.Version() != 0: // RFC 6891, 6.1.3
		reply.Rcode = dns.RcodeBadVers
	case len(query.Question) == 1 && query.Opcode == dns.OpcodeQuery && z.contains(query.Question[0]):
		z.answer(reply, query.Question[0])
	default:
		reply.Rcode = dns.RcodeRefused
	}
	size := dns.MinMsgSize
	if edns != nil {
		size = min(int(edns.UDPSize()), maxUDP)
		reply.SetEdns0(maxUDP, false)
	}
	if w.LocalAddr().Network() == "tcp" {
		size = dns.MaxMsgSize
	}
	reply.Truncate(size)
	_ = w.WriteMsg(reply) // the client retries
}

func (z *zone) contains(q dns.Question) bool {
	return (q.Qclass == dns.ClassINET || q.Qclass == dns.ClassANY) && dns.IsSubDomain(z.origin, q.Name)
}

func (z *zone) answer(reply *dns.Msg, q dns.Question) {
	z.mu.Lock()
	defer z.mu.Unlock()
	if z.records == nil {
		z.build()
	}
	reply.Authoritative = true
	records, exists := z.records[dns.CanonicalName(q.Name)]
	for _, r := range records {
		if r.Header().Rrtype == q.Qtype || q.Qtype == dns.TypeANY {
			reply.Answer = append(reply.Answer, r)
		}
	}
	if !exists {
		reply.Rcode = dns.RcodeNameError
	}
	if len(reply.Answer) == 0 {
		reply.Ns = slices.Clone(z.records[z.origin])
		return
	}
	// Most clients use the first address. Query IDs are random, so this spreads the load.
	first := int(reply.Id) % len(reply.Answer)
	reply.Answer = slices.Concat(reply.Answer[first:], reply.Answer[:first])
}

func (z *zone) build() {
	z.records = map[string][]dns.RR{"_tcp." + z.origin: nil, "_udp." + z.origin: nil}
	z.add(z.origin, dns.TypeSOA, &dns.SOA{Ns: z.origin, Mbox: z.origin, Serial: 1, Minttl: negativeTTL})
	for _, u := range z.cache.Units() {
		for _, s := range z.cache.States(u.Name) {
			if m, _ := z.cache.Machine(s.Machine); m.PublicIP.IsValid() && isHealthy(u, s) {
				z.addUnit(u, m)
			}
		}
	}
	for name, records := range z.records {
		z.records[name] = dns.Dedup(records, nil) // instances may share a machine
	}
}

// isHealthy is false as soon as the cluster has decided to stop or move the unit.
func isHealthy(u registry.Unit, s registry.UnitState) bool {
	return u.DesiredState == registry.Launched && (u.Global() || u.Machine == s.Machine) &&
		s.State.IsActive() && registry.Judge(u, s, "").OK
}

func (z *zone) addUnit(u registry.Unit, m registry.Machine) {
	prefix := unit.Name(u.Name).Prefix()
	service := prefix + "." + z.origin
	target, names := m.ID+"."+service, []string{service}
	if instance := unit.Name(u.Name).Instance(); instance != "" {
		names = append(names, instance+"."+service)
	}
	for _, name := range append(names, target) {
		if m.PublicIP.Is4() {
			z.add(name, dns.TypeA, &dns.A{A: m.PublicIP.AsSlice()})
		} else {
			z.add(name, dns.TypeAAAA, &dns.AAAA{AAAA: m.PublicIP.AsSlice()})
		}
	}
	ports := slices.Clone(u.Options.Ports)
	for _, dynamic := range u.Ports { // reserved for both protocols
		ports = append(ports, unit.Port{Number: dynamic}, unit.Port{Number: dynamic, UDP: true})
	}
	for _, p := range ports {
		protocol := "._tcp."
		if p.UDP {
			protocol = "._udp."
		}
		for _, name := range append(names, "_"+prefix+protocol+z.origin) {
			z.add(name, dns.TypeSRV, &dns.SRV{Weight: 1, Port: p.Number, Target: target})
		}
	}
}

func (z *zone) add(name string, kind uint16, r dns.RR) {
	name = strings.ToLower(name)
	*r.Header() = dns.RR_Header{Name: name, Rrtype: kind, Class: dns.ClassINET, Ttl: ttl}
	z.records[name] = append(z.records[name], r)
}
