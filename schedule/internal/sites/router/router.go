//go:build linux

// Package router carries out the options Expose= and Host= on one machine.
package router

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/overlay/balance"
	"github.com/strakeproject/strake/overlay/floating"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// servicesDir has what carries the traffic through a restart of the node without a quorum.
const servicesDir = "/run/strake-services"

const tableFile = servicesDir + "/table.json"

// Config connects a Router with its machine. All fields are required.
type Config struct {
	Self     trust.Machine
	Registry *recordstore.Registry
	Store    kv.Store
	// StoreErr returns nil while this machine reaches the store. It does not wait.
	StoreErr func() error
	// Machine returns a machine of the cluster, or the zero Machine after its removal.
	Machine func(id string) trust.Machine
	// Call sends a request to another machine, which has Timeout to respond. That time follows the timing of the cluster.
	Call    func(ctx context.Context, to trust.Machine, method, path string, body []byte, result any) error
	Timeout func() time.Duration
	// ConnectTimeout is ingress.Routes.ConnectTimeout.
	ConnectTimeout func() time.Duration
	// ReportOf asks another machine for its Report, which is nil if it has no Router.
	ReportOf func(context.Context, trust.Machine) (*Report, error)
	// Withdraw takes the units of this machine out of the traffic, or puts them back.
	Withdraw func(on bool)
	// Resolved returns Report.Resolved.
	Resolved func() []netip.Addr
	Logger   *slog.Logger
}

// Router decides where the traffic goes. The kernel and HAProxy carry the packets:
//
//	registry ──▶ follow ──▶ table ──▶ apply ─────▶ floating.Keeper, balance.Balancer
//	               │          │  ├──▶ handOver ──▶ another machine
//	               │          │  ├──▶ sites ─────▶ sitecheck.Monitor
//	               │          │  └──▶ readiness ─▶ ingress.Proxy
//	               ▼          └─────▶ https ─────▶ ingress.Proxy, issuer.Issuer
//	           tableFile
//
// A Router that does not run has no services.
type Router struct {
	cfg      Config
	keeper   *floating.Keeper
	balancer *balance.Balancer
	https    *https
	sites    *sitecheck.Monitor
	trouble  trouble
	private  privateAddresses

	table   atomic.Pointer[traffic.Table] // nil until the file or the store has given one
	changed chan struct{}                 // capacity 1; has an element if table has changed
	leaving atomic.Bool                   // the host shuts down
	blocked atomic.Bool                   // the firewall closes a real port
	applied atomic.Pointer[error]         // result of the last apply

	balanced atomic.Pointer[traffic.Table] // the last table that the balancer has got; may be nil

	sitesChanged chan struct{} // capacity 1; has an element if siteTargets may have changed
}

// New returns a Router. It does no I/O.
func New(cfg Config) *Router {
	r := &Router{
		cfg: cfg, https: newHTTPS(cfg), changed: make(chan struct{}, 1),
		keeper: floating.New(floating.Config{Logger: cfg.Logger}), balancer: balance.New(balance.Config{Logger: cfg.Logger}),
	}
	r.sites = r.newMonitor()
	r.sitesChanged = make(chan struct{}, 1)
	return r
}

// current returns the zero Table if there is none yet.
func (r *Router) current() traffic.Table {
	if t := r.table.Load(); t != nil {
		return *t
	}
	return traffic.Table{}
}

// Run needs no store. It returns when ctx ends, and leaves addresses, rules and HAProxy as they are.
func (r *Router) Run(ctx context.Context) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	if err := r.readTable(); err != nil {
		r.cfg.Logger.Warn("ignoring the saved services", "file", tableFile, "err", err)
	}
	tasks.Go(func() { _ = r.keeper.Run(ctx) })   // fails only if it runs twice
	tasks.Go(func() { _ = r.balancer.Run(ctx) }) // likewise
	tasks.Go(func() { r.https.run(ctx) })
	tasks.Go(func() { r.follow(ctx) })
	handOver := make(chan struct{}, 1)
	delayShutdown := sync.OnceFunc(func() { tasks.Go(func() { r.watchShutdown(ctx) }) })
	tasks.Go(func() { r.keepHandingOver(ctx, handOver) })
	readiness := make(chan struct{}, 1)
	tasks.Go(func() { r.keepReadiness(ctx, readiness) })
	tasks.Go(func() { r.sites.Run(ctx, r.sitesChanged) })
	for {
		if t := r.table.Load(); t != nil {
			r.applied.Store(new(r.apply(*t)))
			wait.Notify(handOver)
			wait.Notify(readiness)
			wait.Notify(r.sitesChanged)
			if len(t.Services) > 0 {
				delayShutdown()
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-r.changed:
		case <-r.keeper.Changes():
		}
	}
}

func (r *Router) readTable() error {
	var t traffic.Table
	text, err := os.ReadFile(tableFile)
	if err == nil {
		err = json.Unmarshal(text, &t)
	}
	if err == nil {
		r.table.Store(&t)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// follow derives the table from the registry until ctx ends.
func (r *Router) follow(ctx context.Context) {
	var cache *recordstore.Cache
	if wait.Until(ctx, func() (err error) {
		cache, err = r.cfg.Registry.Follow(ctx, recordstore.Scope{States: true})
		return err
	}) != nil {
		return
	}
	defer cache.Close()
	for isNeeded := true; ; {
		var holdDelay time.Duration
		changes := cache.TakeChanges()
		r.private.update(cache, changes.States, r.cfg.Self.ID)
		if isNeeded || slices.ContainsFunc(changes.Units, func(name string) bool { u, _ := cache.Unit(name); return u.Options.Routes != nil }) {
			services := cache.Services()
			if cache.Repository().History.Drill { // the floating addresses belong to the old cluster
				services = slices.DeleteFunc(slices.Clone(services), func(s record.Service) bool { return s.Addr.IsValid() })
			}
			earlier := slices.DeleteFunc(slices.Clone(r.current().Machines), func(m traffic.Machine) bool { return r.cfg.Machine(m.ID).ID == "" })
			t := traffic.New(services, cache.Machines(), earlier)
			proxy, _ := cache.Unit(ProxyUnit)
			t.RealPorts = r.realPorts(t, proxy)
			r.setTable(t)
			holdDelay = r.https.updateHolds(ctx, t, cache)
			isHTTPSChanged := r.https.set(t, cache)
			if isHTTPSChanged { // a hold can begin or end without a change of the table
				wait.Notify(r.sitesChanged)
			}
			isNeeded = len(services) > 0 // a large cluster without services must not pay for each change
		}
		var again <-chan time.Time
		if proxy, _ := cache.Unit(ProxyUnit); usesAllMachines(proxy) && hasOldFile(proxy) {
			again = wait.Beat(5 * time.Second) // realPorts depends on the proxy and the firewall
		}
		if holdDelay > 0 {
			again = time.After(holdDelay)
		}
		_ = wait.Sleep(ctx, 20*time.Millisecond)
		select {
		case <-ctx.Done():
			return
		case <-cache.Changed():
		case <-again:
		}
	}
}

func (r *Router) setTable(t traffic.Table) {
	if reflect.DeepEqual(r.table.Load(), &t) {
		return
	}
	r.table.Store(&t)
	wait.Notify(r.changed)
	text, err := json.Marshal(t)
	if err == nil {
		err = os.MkdirAll(servicesDir, 0o755)
	}
	if err == nil {
		err = atomicfile.Write(tableFile, bytes.NewReader(text), atomicfile.Options{Mode: 0o600})
	}
	if err != nil { // an outdated file would be worse than none
		r.cfg.Logger.Warn("failed to save the services", "err", errors.Join(err, os.RemoveAll(tableFile)))
	}
}

// apply gives this machine its part of a table.
func (r *Router) apply(t traffic.Table) error {
	self := r.cfg.Self.ID
	var addresses []floating.Address
	for _, addr := range t.Addresses() {
		candidates := t.Candidates(addr)
		a := floating.Address{Addr: addr, Rank: min(slices.IndexFunc(candidates, func(c traffic.Candidate) bool { return c.ID == self }), traffic.Probers)}
		if a.Rank < 0 {
			continue
		}
		a.Standby = a.Rank == traffic.Probers || r.leaving.Load()
		for _, c := range candidates {
			a.Peers = append(a.Peers, c.Addr)
		}
		addresses = append(addresses, a)
	}
	if err := r.keeper.Set(addresses); err != nil {
		return err
	}
	usable := map[netip.Addr]bool{}
	for _, s := range r.keeper.Status() {
		usable[s.Addr] = s.Held || s.Stranger == nil // the rules would take this machine's traffic from the stranger
	}
	if slices.ContainsFunc(addresses, func(a floating.Address) bool { _, isKnown := usable[a.Addr]; return !isKnown }) {
		return nil // the keeper is about to report
	}
	var ports []balance.Port
	for _, s := range t.Services {
		if s.Host != "" || s.Addr.IsValid() && !usable[s.Addr] {
			continue
		}
		p := balance.Port{Addr: s.Addr, Port: s.Port, AllowFrom: t.Clients(s, self)}
		backends := traffic.Backends(s, self)
		if realPort, ok := t.RealPort(s.Port); ok && isProxyPort(s) {
			p.Listens = true
			backends = realPort.Backends(s, self)
		}
		for _, b := range backends {
			p.Backends = append(p.Backends, balance.Backend{Addr: t.Reach(b, s.Addr), Local: b.Machine == self, Private: b.Private, Start: b.Since.String()})
		}
		ports = append(ports, p)
	}
	if err := r.balancer.Set(ports); err != nil {
		return err
	}
	r.balanced.Store(&t)
	return nil
}

// Connections is agentparts.Config.Connections.
func (r *Router) Connections(ctx context.Context, port uint16) (int, error) {
	count, err := balance.ServerConnections(ctx, netip.AddrPortFrom(r.cfg.Self.Addr, port))
	if err != nil {
		return 0, fmt.Errorf("count the connections of port %d: %w", port, err)
	}
	return count, nil
}

// Report is what a machine says about its part in Expose= and Host=.
type Report struct {
	// Held are its floating addresses.
	Held []netip.Addr `json:",omitempty"`
	// Problems has a text for each frontend that the machine cannot serve as it should, by its String.
	Problems map[string]string `json:",omitempty"`
	// Obstacles tells for each floating address why the machine cannot hold it.
	Obstacles  map[netip.Addr]string `json:",omitempty"`
	HasHAProxy bool                  `json:",omitempty"`
	// Proxy is a problem of HAProxy that concerns all names.
	Proxy string `json:",omitempty"`
	// Settings is a hash of the settings of HTTPS with which HAProxy runs. It is empty until HAProxy is up to date.
	Settings string `json:",omitempty"`
	// Fit is true if the machine serves well at this moment: it does not drain, and reaches the store and the backends.
	Fit bool `json:",omitempty"`
	// HeldSites has the frontends whose requests wait while their only instance is replaced, by their String. The
	// value is the number of requests that the old instance still works on. A site is left out after a minute,
	// because its requests then begin to fail.
	HeldSites map[string]int `json:",omitempty"`
	// Unused has the copies that could take connections, and get no new ones from this machine.
	Unused []traffic.Copy `json:",omitempty"`
	// Resolved has the addresses that clients of the machine's DNS server may have in their caches. It is empty without Unused.
	Resolved []netip.Addr `json:",omitempty"`
}

// Report returns what this machine serves, and what it fails to serve.
func (r *Router) Report() *Report {
	_, missing := exec.LookPath(ingress.Command(proxyConfig())[0])
	t := &Report{Held: r.held(), Problems: map[string]string{}, Obstacles: map[netip.Addr]string{}, HasHAProxy: missing == nil}
	for _, s := range r.keeper.Status() {
		if s.Problem != "" {
			t.Obstacles[s.Addr] = s.Problem
		}
	}
	ports := r.balancer.Status()
	for _, p := range ports.Ports {
		if p.Problem != "" {
			t.Problems[unit.Frontend{Addr: p.Addr, Port: p.Port}.String()] = p.Problem
		}
	}
	if err := r.applied.Load(); err != nil {
		ports.Err = cmp.Or(*err, ports.Err)
	}
	for _, s := range r.current().Services {
		if s.Host == "" && ports.Err != nil {
			t.Problems[s.String()] = ports.Err.Error()
		}
	}
	r.https.report(t, r.current())
	t.Fit = r.isFit()
	if t.Unused = r.unused(); t.Unused != nil {
		t.Resolved = r.cfg.Resolved()
	}
	return t
}

// Remove deletes the rules and the files of a Router that does not run. Its addresses expire.
func Remove() error {
	if _, err := os.Stat(servicesDir); err != nil {
		return nil
	}
	return errors.Join(balance.Remove(""), os.RemoveAll(servicesDir))
}
