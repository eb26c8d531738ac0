// Package dns gives names to the units of a cluster.
//
// The answers come from the states that the agents publish, so a unit needs no registration. With
// the units web@1.service and web@2.service, these names exist:
//
//	web.strake.internal        A, AAAA  addresses of the machines with a healthy instance
//	                           SRV      all ports of the healthy instances
//	1.web.strake.internal               the same for web@1 only
//	_web._tcp.strake.internal  SRV      only TCP ports; _udp for UDP ports
//
// [recordstore.Cache.Endpoints] says which units are healthy. Their ports are those of Ports= and PublishPort=. The target of an SRV record is
// MACHINE-ID.web.strake.internal.
//
// The name of a container gives its private address in place of its machine, so it needs no published port, and
// its traffic uses the tunnel. Clients outside the machines always get the machine.
//
// A container on a network that spans the machines also has its names of Podman, see [unit.Network]:
//
//	db.systemd-shop.net.strake.internal  A  the containers with the name db on the network systemd-shop
//
// While the store is unreachable, the server answers from the last known state. It refuses names
// outside its domain, except for the clients of a [Resolver].
package dns

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/registry"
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
	// Fallback lets Serve start without the store. Default: none.
	Fallback *Fallback
	// Resolver lets some containers look up all names. Default: none.
	Resolver *Resolver
	// Answers gets the addresses that the server gives out. Default: none.
	Answers *Answers
}

func (c *Config) records() *recordstore.Registry { return (*recordstore.Registry)(c.Registry) }

// Serve answers queries until ctx ends, and then returns nil. It closes both sockets. Without a Fallback
// it fails if the first read of the registry fails; a retry is safe.
func Serve(ctx context.Context, cfg Config, udp net.PacketConn, tcp net.Listener) error {
	defer udp.Close()
	defer tcp.Close()
	z := &zone{origin: dns.CanonicalName(cmp.Or(cfg.Domain, DefaultDomain)), resolver: cfg.Resolver, answers: cfg.Answers}
	z.outside = &zone{origin: z.origin, answers: cfg.Answers}
	if _, ok := dns.IsDomainName(z.origin); !ok {
		return fmt.Errorf("%q is not a domain name", cfg.Domain)
	}
	var cache *recordstore.Cache
	follow := func(ctx context.Context) (err error) {
		cache, err = cfg.records().Follow(ctx, recordstore.Scope{States: true})
		return err
	}
	if cfg.Fallback != nil {
		z.setSource(func() []endpoint { return cfg.Fallback.endpoints(ctx) }, time.Second)
	} else if err := follow(ctx); err != nil {
		return err
	} else {
		z.setSource(func() []endpoint { return healthy(cache) }, 0)
	}

	tasks, running := errgroup.WithContext(ctx)
	for _, s := range []*dns.Server{{PacketConn: udp, Handler: z}, {Listener: tcp, Handler: z}} {
		s.NotifyStartedFunc = func() { // Shutdown has no effect before the start
			tasks.Go(func() error { <-running.Done(); return s.Shutdown() })
		}
		tasks.Go(s.ActivateAndServe)
	}
	if cache != nil || wait.Until(running, func() error { return follow(running) }) == nil {
		defer cache.Close()
		z.follow(running, cache, cfg.Fallback)
	}
	return tasks.Wait()
}

// zone has the records of the domain. The first query after a change of the cluster builds them.
type zone struct {
	origin   string
	resolver *Resolver
	answers  *Answers // may be nil
	outside  *zone    // the same names without private addresses; nil in that zone

	mu      sync.Mutex
	records map[string][]dns.RR // by name in lower case; nil if outdated; guarded by mu
	source  func() []endpoint   // guarded by mu
	maxAge  time.Duration       // of records; 0 if they last until setSource; guarded by mu
	built   time.Time           // guarded by mu
}

func (z *zone) setSource(source func() []endpoint, maxAge time.Duration) {
	if z.outside != nil {
		z.outside.setSource(func() []endpoint { return withoutPrivate(source()) }, maxAge)
	}
	z.mu.Lock()
	defer z.mu.Unlock()
	z.source, z.maxAge, z.records = source, maxAge, nil
}

// follow keeps the zone and the file of the fallback up to date until ctx ends.
func (z *zone) follow(ctx context.Context, cache *recordstore.Cache, fallback *Fallback) {
	var save <-chan time.Time
	for {
		z.setSource(func() []endpoint { return healthy(cache) }, 0)
		select {
		case <-ctx.Done():
			if save != nil {
				_ = fallback.save(healthy(cache)) // the previous file stays
			}
			return
		case <-cache.Changed():
			if cache.TakeChanges(); save == nil && fallback != nil {
				save = time.After(saveDelay)
			}
		case <-save:
			if save = nil; fallback.save(healthy(cache)) != nil {
				save = time.After(time.Minute)
			}
		}
	}
}

// ServeDNS implements dns.Handler.
func (z *zone) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	reply := new(dns.Msg).SetReply(query)
	edns := query.IsEdns0()
	switch {
	case edns != nil && edns.Version() != 0: // RFC 6891, 6.1.3
		reply.Rcode = dns.RcodeBadVers
	case len(query.Question) != 1 || query.Opcode != dns.OpcodeQuery:
		reply.Rcode = dns.RcodeRefused
	case z.contains(query.Question[0]):
		z.viewFor(w).answer(reply, query.Question[0])
	default:
		z.resolve(w, query, reply)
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
	if z.records == nil || z.maxAge > 0 && time.Since(z.built) > z.maxAge {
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
	z.answers.note(reply.Answer)
	for _, r := range reply.Answer {
		if service, isService := r.(*dns.SRV); isService {
			z.answers.note(z.records[strings.ToLower(service.Target)])
		}
	}
	// Most clients use the first address. Query IDs are random, so this spreads the load.
	first := int(reply.Id) % len(reply.Answer)
	reply.Answer = slices.Concat(reply.Answer[first:], reply.Answer[:first])
}

func (z *zone) build() {
	z.records = map[string][]dns.RR{"_tcp." + z.origin: nil, "_udp." + z.origin: nil}
	z.add(z.origin, dns.TypeSOA, &dns.SOA{Ns: z.origin, Mbox: z.origin, Serial: 1, Minttl: negativeTTL})
	for _, e := range z.addContainers(z.source()) {
		z.addEndpoint(e)
	}
	z.built = time.Now()
	for name, records := range z.records {
		z.records[name] = dns.Dedup(records, nil) // instances may share a machine
	}
}

func healthy(cache *recordstore.Cache) (all []endpoint) {
	for _, e := range cache.Endpoints() {
		next := endpointOf(e.Unit, e.Machine)
		if hasTunnel(e.Machine) {
			next.Private = privateOf(e.Unit, e.Machine, e.State.State)
		}
		all = append(all, next)
	}
	return withContainers(cache, all)
}

func (z *zone) addEndpoint(e endpoint) {
	prefix := e.Unit.Prefix()
	service := prefix + "." + z.origin
	target, names := e.Machine+"."+service, []string{service}
	if e.isSpare {
		names = nil
	}
	if instance := e.Unit.Instance(); instance != "" {
		names = append(names, instance+"."+service)
	}
	targets := []string{target}
	if e.Private != nil {
		e.Addr = e.Private.Addr
		e.Ports = slices.Concat(e.Ports, e.Private.Ports)
		target = e.Private.label() + "." + service
		targets = append(targets, target)
	}
	for _, name := range slices.Concat(names, targets) {
		if e.Addr.Is4() {
			z.add(name, dns.TypeA, &dns.A{A: e.Addr.AsSlice()})
		} else {
			z.add(name, dns.TypeAAAA, &dns.AAAA{AAAA: e.Addr.AsSlice()})
		}
	}
	for _, p := range e.Ports {
		protocol := "._tcp."
		if p.UDP {
			protocol = "._udp."
		}
		owners := names
		if !e.isSpare {
			owners = append(owners, "_"+prefix+protocol+z.origin)
		}
		for _, name := range owners {
			z.add(name, dns.TypeSRV, &dns.SRV{Weight: 1, Port: p.Number, Target: target})
		}
	}
}

func (z *zone) add(name string, kind uint16, r dns.RR) {
	name = strings.ToLower(name)
	*r.Header() = dns.RR_Header{Name: name, Rrtype: kind, Class: dns.ClassINET, Ttl: ttl}
	z.records[name] = append(z.records[name], r)
}
