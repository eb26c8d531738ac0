package simulation

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/internal/status/outdated"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

var shopSite = unit.Frontend{Host: "shop.example"}

// cluster has the machines of a simulation.
type cluster struct {
	plan
	members    []string
	hosts      map[string]*host  // by ID; those of the last daemons
	hit        map[string]string // the present fault of each machine
	entry      string            // the machine that the operator's client asks
	killClient func()
}

// host has the parts of a daemon beside its agent, engine and keeper.
type host struct {
	listener fakecluster.Pipes
	monitor  *sitecheck.Monitor
	proxy    *proxy
}

// proxy stands for HAProxy, which outlives the daemon.
type proxy struct {
	machine  *fakecluster.Model
	targets  traffic.Targets
	backends []sitecheck.Backend // those of this machine
	visits   sitecheck.Visits    // since the last count
}

// boot gives the world all parts of a daemon, and starts the machines.
func (s *simulation) boot() (stop func()) {
	s.Locked(func() {
		s.IsIdle = true // the visitors write
		s.Pauses = rand.New(rand.NewPCG(s.Uint64(), 0))
		s.Delays = rand.New(rand.NewPCG(s.Uint64(), 0))
		s.StepTime = time.Second
		s.hosts = map[string]*host{}
		s.hit = map[string]string{}
		s.OnSuccess = s.migrateShop
		s.OnStart = func(u *fakecluster.ModelUnit) {
			s.Migrate(u)
			s.checkMigration(u)
		}
		s.Outside = func(id string) fakecluster.Outside { return window{s, id} }
		for i := range s.size {
			s.members = append(s.members, fmt.Sprint("m", i+1))
		}
	})
	configure := s.Configure
	s.Configure = func(cfg *agent.Config) {
		configure(cfg)
		s.addHost(cfg)
	}
	s.GuardData()
	for _, id := range s.members[3:] {
		s.PowerOn(id)
	}
	var err error
	s.cache, err = s.Registry.Follow(s.Context(), recordstore.Scope{States: true})
	s.OK(err)
	go s.Repeat(time.Second, s.visitShop)
	go s.watchShop()
	return func() {
		s.cache.Close()
		for id := range s.Daemons {
			s.PowerOff(id)
		}
	}
}

// addHost completes the daemon of a machine. The caller holds the lock.
func (s *simulation) addHost(cfg *agent.Config) {
	id, m, reg := cfg.Machine.ID, cfg.Runner.(*fakecluster.Model), (*recordstore.Registry)(cfg.Registry)
	cfg.Machine.PublicIP = netip.MustParseAddr("192.0.2." + id[1:])
	cfg.Machine.Facts[label.ServicesFact] = "yes"
	cfg.Machine.Facts[label.OverlayFact] = cfg.Machine.PublicIP.String()
	cfg.Host.Activity = m.Activity
	cfg.Host.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		return window{s, id}.Dial(ctx, network, address)
	}
	cfg.Host.Connections = func(context.Context, uint16) (int, error) { return 0, nil }
	h := &host{proxy: &proxy{machine: m}}
	if last := s.hosts[id]; last != nil && last.proxy.machine == m {
		h.proxy = last.proxy
	}
	h.monitor = sitecheck.NewMonitor(sitecheck.Config{
		Dialer: new(sockets.Dialer),
		Targets: func(context.Context) (t sitecheck.Targets) {
			s.Locked(func() { t = sitecheck.Targets{Sites: []unit.Frontend{shopSite}, Backends: h.proxy.backends} })
			return t
		},
		Count: func(context.Context) (counts map[string]sitecheck.Visits, _ error) {
			s.Locked(func() {
				counts = map[string]sitecheck.Visits{shopSite.String(): h.proxy.visits}
				h.proxy.visits = sitecheck.Visits{}
			})
			return counts, nil
		},
	})
	s.hosts[id] = h
	sources := backend.Sources{Images: s.World, Backups: fakecluster.BackupsOf{Keeper: s.Keepers[id]}, Sizes: s.Keepers[id], Findings: findingsOf{s, reg, id}}
	sources.Outdated = window{s, id}.findSilent
	server, err := api.NewServer(api.ServerConfig{Registry: cfg.Registry, Backend: sources})
	s.OK(err)
	keep := s.Beside
	s.Beside = func(ctx context.Context) {
		var parts sync.WaitGroup
		defer parts.Wait()
		s.Locked(func() { h.listener = fakecluster.NewPipes(ctx) })
		changed := make(chan struct{}, 1)
		parts.Go(func() { _ = server.Serve(ctx, h.listener) })
		parts.Go(func() { h.monitor.Run(ctx, changed) })
		parts.Go(func() { s.route(ctx, reg, h.proxy, changed) })
		keep(ctx)
	}
}

// route gives a proxy its targets, as the router of a node does.
func (s *simulation) route(ctx context.Context, reg *recordstore.Registry, p *proxy, changed chan struct{}) {
	var cache *recordstore.Cache
	follow := func() (err error) {
		cache, err = reg.Follow(ctx, recordstore.Scope{States: true})
		return err
	}
	if wait.Until(ctx, follow) != nil {
		return
	}
	defer cache.Close()
	var holds traffic.Holds
	for self := p.machine.ID; wait.Sleep(ctx, 20*time.Millisecond) == nil; {
		cache.TakeChanges()
		services := cache.Services()
		holds.Update(time.Now(), self, services, cache, !s.IsCut(self))
		for _, site := range holds.Unconfirmed() {
			backends := holds.Of(site).Backends
			if backends == nil || sitecheck.AskRoot(ctx, site, backends[0]).Status != http.StatusServiceUnavailable {
				holds.Confirm(site)
			}
		}
		targets := holds.Of(shopSite)
		var own []sitecheck.Backend
		for _, service := range services {
			for _, b := range traffic.Backends(service, "") {
				if b.Machine == self {
					isHeld := !targets.HeldSince.IsZero()
					own = append(own, sitecheck.Backend{Site: shopSite, Unit: b.Unit, Machine: self, Addr: b.Addr, Start: b.Since.UnixNano(), IsHeld: isHeld})
				}
			}
		}
		s.Locked(func() { p.targets, p.backends = targets, own })
		wait.Notify(changed)
		var again <-chan time.Time
		if holds.IsHolding() {
			again = time.After(time.Second)
		}
		select {
		case <-ctx.Done():
		case <-cache.Changed():
		case <-again:
		}
	}
}

// connect returns a client for the operator.
func (s *simulation) connect() *api.Client {
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		var listener fakecluster.Pipes
		s.Locked(func() { listener = s.hosts[s.entry].listener })
		if listener.Ctx == nil {
			return nil, syscall.ECONNREFUSED
		}
		conn, err := listener.Dial(ctx, network, address)
		if err == nil {
			context.AfterFunc(listener.Ctx, func() { conn.Close() }) // as with the end of a process
		}
		return conn, err
	}
	client, err := api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: dial})
	s.OK(err)
	return client
}

// window is the view of one machine on the backends and the other daemons.
type window struct {
	s  *simulation
	id string
}

func (window) Listen(string, string) (net.Listener, error) { return nil, syscall.ENOTSUP }

func (w window) Dial(ctx context.Context, _, address string) (net.Conn, error) {
	var status int
	var err error
	w.s.Locked(func() { status, _, err = w.s.request(w.id, netip.MustParseAddrPort(address)) })
	if err == syscall.ETIMEDOUT {
		<-ctx.Done()
	}
	if err != nil {
		return nil, err
	}
	client, server := net.Pipe()
	go func() {
		defer server.Close()
		if _, err := http.ReadRequest(bufio.NewReader(server)); err == nil && status != 0 {
			fmt.Fprintf(server, "HTTP/1.0 %d Status\r\n\r\n", status)
			return
		}
		_, _ = io.Copy(io.Discard, server)
	}()
	return client, nil
}

func (w window) ProbeFrom(ctx context.Context, machine string, p sitecheck.Probe) (sitecheck.Result, error) {
	if !w.s.Asks(w.id, machine) {
		_ = wait.Sleep(ctx, p.Limit+2*time.Second)
		return sitecheck.Result{}, fakecluster.ErrCut
	}
	return p.Run(sockets.WithNetwork(ctx, window{w.s, machine})), ctx.Err()
}

// findSilent is an outdated.Source.
func (w window) findSilent(context.Context) (map[string]string, error) {
	silent := map[string]string{}
	for _, m := range w.s.cache.Machines() {
		if !w.s.Asks(w.id, m.ID) {
			silent[m.ID] = outdated.Silent
		}
	}
	return silent, nil
}

// monitors returns those of the daemons that answer.
func (w window) monitors() (all []*sitecheck.Monitor) {
	var hosts map[string]*host
	w.s.Locked(func() { hosts = maps.Clone(w.s.hosts) })
	for id, h := range hosts {
		if w.s.Asks(w.id, id) {
			all = append(all, h.monitor)
		}
	}
	return all
}

func (w window) Visits(ctx context.Context, d time.Duration) map[string]sitecheck.Visits {
	var sum sitecheck.Visits
	for _, m := range w.monitors() {
		sum = sum.Add(m.Visits(ctx, d)[shopSite.String()])
	}
	return map[string]sitecheck.Visits{shopSite.String(): sum}
}

func (window) LongRequests(context.Context, []unit.Frontend) int { return 0 }

// findingsOf is the status, as one machine sees it. It lacks what a node knows of its store, its host and its certificates.
type findingsOf struct {
	s   *simulation
	reg *recordstore.Registry
	id  string
}

func (f findingsOf) Findings(ctx context.Context) ([]record.Finding, error) {
	o, err := f.reg.Overview(ctx)
	if err != nil {
		return nil, err
	}
	all, err := fakecluster.Unreachable{Registry: f.reg}.Findings(ctx)
	all = append(all, o.Findings()...)
	var reports []sitecheck.SiteReport
	for _, m := range (window{f.s, f.id}).monitors() {
		reports = append(reports, m.Report(sockets.WithNetwork(ctx, window{f.s, f.id})).Sites[shopSite.String()])
	}
	n := record.Finding{Subject: shopSite.String(), Frontends: []unit.Frontend{shopSite}}
	lacksInstance := slices.ContainsFunc(o.Services, func(service record.Service) bool { return service.Backends == nil })
	var isHeld bool
	f.s.Locked(func() { isHeld = !f.s.hosts[f.id].proxy.targets.HeldSince.IsZero() })
	switch reason := sitecheck.Judge(reports, false).Reason; {
	case lacksInstance && !isHeld:
		n.Code, n.Text, n.Problem = code.SiteFailing, "the site has no instance", true
	case reason == sitecheck.Answers:
		return all, err
	case reason == sitecheck.Untried:
		n.Code, n.Text = code.SiteStarting, "the site has not answered yet"
	default:
		n.Code, n.Text, n.Problem = code.SiteFailing, fmt.Sprint("the site does not answer, for the reason ", reason), true
	}
	return append(all, n), err
}

// request returns the answer of the backend at an address, or 0 if that hangs. The caller holds the lock.
func (s *simulation) request(from string, addr netip.AddrPort) (status int, on string, _ error) {
	octets := addr.Addr().As4()
	on = "m" + string(octets[1]) // see model.Load
	if octets[0] == 192 {
		on = fmt.Sprint("m", octets[3])
	}
	if !s.Connects(from, on) {
		return 0, on, syscall.ETIMEDOUT
	}
	units := s.Machines[on].Units
	for _, web := range []*fakecluster.ModelUnit{units[fakecluster.WebUnit], units[fakecluster.WebStandIn]} {
		if web != nil && web.IsActive() && (web.Private == addr.Addr() || web.Former == addr.Addr() || octets[0] == 192 && web.Name == fakecluster.WebUnit) {
			return s.answerOf(web), on, nil
		}
	}
	return 0, on, syscall.ECONNREFUSED
}

func (s *simulation) answerOf(web *fakecluster.ModelUnit) int {
	database := web.Machine.Units[shopDB]
	switch root := web.File.Value("X-Model", "Root"); {
	case root != "":
		status, _ := strconv.Atoi(root) // 0 for "hang"
		return status
	case database == nil || !database.IsActive() || database.Fault() != "":
		return http.StatusServiceUnavailable
	case web.Fault() != "", !slices.Contains(s.Disks[web.Machine.ID].At(shopRows).Rows[schemaKey], versionOf(web.File)):
		return http.StatusInternalServerError
	}
	return http.StatusOK
}

// visit returns the status that a visitor gets, or 0 if the request waits.
func (p *proxy) visit(ask func(backend netip.AddrPort) (status int)) (status int) {
	if !p.targets.HeldSince.IsZero() {
		return 0
	}
	p.visits.Requests++
	status = http.StatusServiceUnavailable
	if backends := p.targets.Backends; backends != nil {
		status = ask(backends[int(p.visits.Requests)%len(backends)])
	}
	if status == http.StatusOK {
		p.visits.Answers++
		p.visits.Successes++
	} else if status != 0 {
		p.visits.Errors++
	}
	return status
}

// visitShop sends one visitor to the proxy of each machine. The first one who is served writes a row.
func (s *simulation) visitShop() {
	writers := map[string]bool{}
	for id, h := range s.hosts {
		if s.Machines[id] != h.proxy.machine || s.Cut[id] && s.hit[id] == "flapping" {
			continue
		}
		h.proxy.visit(func(backend netip.AddrPort) int {
			status, on, err := s.request(id, backend)
			if err != nil {
				return http.StatusServiceUnavailable
			}
			if status == http.StatusOK && !writers[on] {
				writers[on] = true
				s.serve(on)
			}
			return status
		})
	}
	if len(writers) > 1 {
		s.Errorf("two databases take writes: on %v", slices.Sorted(maps.Keys(writers)))
	}
}
