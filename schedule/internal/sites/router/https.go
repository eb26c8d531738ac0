//go:build linux

package router

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/sites/issuer"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/unit"
)

// ordersKey has the failures of ACME orders.
const ordersKey = "/_cluster/acme"

// IssuerConfig returns the configuration for ordering certificates, and for reading their state.
func (h ACME) IssuerConfig(reg *recordstore.Registry, store kv.Store, log *slog.Logger) issuer.Config {
	cfg := issuer.Config{Directory: h.Directory, Email: h.Email, Secrets: secrets{reg}, Store: store, Key: ordersKey, Logger: log}
	cfg.LookupHost = net.DefaultResolver.LookupHost
	if roots := x509.NewCertPool(); roots.AppendCertsFromPEM([]byte(h.Roots)) {
		cfg.HTTPClient = &http.Client{Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}}
	}
	return cfg
}

// https feeds the proxy of this machine. On the first machine it also runs the issuer.
type https struct {
	cfg     Config
	proxy   *ingress.Proxy
	wanted  atomic.Pointer[httpsState] // nil while HTTPS is off
	changed chan struct{}              // capacity 1; has an element if wanted has changed

	holds  traffic.Holds // owned by the caller of updateHolds and set
	probes holdProbes    // owned by the caller of updateHolds

	served        atomic.Pointer[httpsState] // of the proxy's routes; nil before the first ones
	settings      atomic.Pointer[Settings]   // of the proxy's routes; nil before the first ones
	lacksSettings atomic.Bool                // SettingsSecret should exist, and is not usable
}

// httpsState is immutable.
type httpsState struct {
	inFile         ACME           // counts without SettingsSecret
	needsSecret    bool           // the file has no settings
	mayIssue       bool           // this machine orders the certificates
	sites          []ingress.Site // without certificates
	heldSince      map[unit.Frontend]time.Time
	sitesBefore    map[string][]unit.Frontend // the sites that depend on a unit
	standbys       []traffic.Copy             // of the table with these sites
	realPorts      []uint16
	privateAddress netip.Addr // see ingress.Routes
}

func newHTTPS(cfg Config) *https {
	proxy := proxyConfig()
	proxy.Logger = cfg.Logger
	return &https{cfg: cfg, proxy: ingress.NewProxy(proxy), changed: make(chan struct{}, 1)}
}

// set passes on a new table, and reports whether the wanted state has changed.
func (h *https) set(t traffic.Table, cache *recordstore.Cache) (isChanged bool) {
	next := h.stateOf(t, cache)
	last := h.wanted.Swap(next)
	if reflect.DeepEqual(last, next) {
		return false
	}
	wait.Notify(h.changed)
	if last != nil && next != nil {
		h.logEndedHolds(last, next)
	}
	return true
}

// stateOf returns nil while HTTPS is off.
func (h *https) stateOf(t traffic.Table, cache *recordstore.Cache) *httpsState {
	u, _ := cache.Unit(ProxyUnit)
	inFile := ReadACME(u)
	if inFile == nil {
		return nil
	}
	first := slices.IndexFunc(t.Machines, func(m traffic.Machine) bool { return !m.Gone })
	isFirst := first >= 0 && t.Machines[first].ID == h.cfg.Self.ID
	isDrill := cache.Repository().History.Drill // the names lead to the old cluster
	state := &httpsState{
		inFile:      *inFile,
		needsSecret: !hasOldFile(u),
		mayIssue:    isFirst && !isDrill,
		standbys:    t.Standbys(),
		heldSince:   map[unit.Frontend]time.Time{},
		sitesBefore: map[string][]unit.Frontend{},
	}
	for _, p := range t.RealPorts {
		state.realPorts = append(state.realPorts, p.Port)
	}
	if usesAllMachines(u) && !hasOldFile(u) {
		state.privateAddress = h.serviceAddr(cache)
	}
	for _, s := range t.Services {
		if s.Host == "" {
			continue
		}
		targets := h.holds.Of(s.Frontend)
		if !targets.HeldSince.IsZero() {
			state.heldSince[s.Frontend] = targets.HeldSince
		}
		for _, name := range targets.Behind {
			state.sitesBefore[name] = append(state.sitesBefore[name], s.Frontend)
		}
		state.sites = append(state.sites, ingress.Site{
			Name:     s.Host,
			Path:     s.Path,
			Redirect: s.Redirect,
			Backends: targets.Backends,
			Hold:     !targets.HeldSince.IsZero(),
			Cut:      targets.IsReplaced,
		})
	}
	return state
}

// serviceAddr returns the address at which the agent checks the proxy. While the machine is not registered,
// the last one stays.
func (h *https) serviceAddr(cache *recordstore.Cache) (addr netip.Addr) {
	if last := h.wanted.Load(); last != nil {
		addr = last.privateAddress
	}
	for _, m := range cache.Machines() {
		if m.ID == h.cfg.Self.ID {
			addr = m.ServiceAddr()
		}
	}
	return cmp.Or(addr, netip.AddrFrom4([4]byte{127, 0, 0, 1}))
}

// run calls serve while HTTPS is on.
func (h *https) run(ctx context.Context) {
	for ctx.Err() == nil {
		if h.wanted.Load() != nil {
			h.serve(ctx)
			continue
		}
		select {
		case <-ctx.Done():
		case <-h.changed:
		}
	}
}

// serve returns when HTTPS is turned off. A change of the backends never waits for the store.
func (h *https) serve(ctx context.Context) {
	keys := newKeyring(h.cfg.Registry)
	defer h.start(ctx, keys.run)()
	defer h.start(ctx, h.proxy.Run)()
	defer h.settings.Store(nil)
	orders := orders{https: h, stop: func() {}}
	defer func() { orders.stop() }()
	for {
		state := h.wanted.Load()
		if state == nil {
			return
		}
		if loaded := keys.loaded.Load(); loaded != nil { // until then, HAProxy keeps what it has
			settings := cmp.Or(loaded.settings, &Settings{ACME: state.inFile})
			h.proxy.Set(h.routes(state, loaded, settings))
			h.served.Store(state)
			h.settings.Store(settings)
			h.lacksSettings.Store(state.needsSecret && loaded.settings == nil)
			orders.update(ctx, state, settings.ACME)
		}
		select {
		case <-ctx.Done():
			return
		case <-h.changed:
		case <-keys.changed:
		case <-wait.Beat(15 * time.Second): // certificates expire, and the timing changes
		}
	}
}

func (h *https) routes(state *httpsState, loaded *proxySecrets, settings *Settings) ingress.Routes {
	routes := ingress.Routes{
		Sites:          state.sites,
		Thumbprint:     loaded.thumbprint,
		Certificates:   issuer.SelectCertificates(loaded.certificates, state.names(), time.Now()),
		PrivateAddress: state.privateAddress,
		Behind:         settings.Behind,
		ConnectTimeout: h.cfg.ConnectTimeout(),
	}
	if slices.Contains(state.realPorts, httpPort) {
		routes.PublicHTTPPort = httpPort
	}
	if slices.Contains(state.realPorts, httpsPort) {
		routes.PublicHTTPSPort = httpsPort
	}
	return routes
}

func (s *httpsState) names() (all []string) {
	for _, site := range s.sites {
		all = append(all, site.Name)
	}
	return all
}

// start calls run in the background. stop ends it, and waits for it.
func (h *https) start(ctx context.Context, run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var task sync.WaitGroup
	task.Go(func() {
		if err := run(ctx); err != nil {
			h.cfg.Logger.Error("HTTPS has failed", "err", err)
		}
	})
	return func() {
		cancel()
		task.Wait()
	}
}

// report adds the state of the proxy to a report.
func (h *https) report(to *Report, t traffic.Table) {
	state := h.wanted.Load()
	if state == nil {
		return
	}
	settings := h.settings.Load() // before the status, which is then at least as new
	proxy := h.proxy.Status()
	to.Proxy = proxy.Problem
	to.HeldSites = map[string]int{}
	if h.lacksSettings.Load() {
		to.Proxy = "the secret " + SettingsSecret + " with the settings is missing or invalid: run strake https again"
	}
	if settings != nil && proxy.Current {
		to.Settings = settings.Hash()
	}
	for _, s := range t.Services {
		if text := proxy.Sites[s.Host]; text != "" {
			to.Problems[s.String()] = text
		}
		open, isHeld := proxy.Held[s.Host+s.Path]
		since, isWanted := state.heldSince[s.Frontend]
		losesRequests := isWanted && time.Since(since) > holdTime
		if isHeld && !losesRequests {
			to.HeldSites[s.String()] = open
		}
		isOfService := func(addr netip.AddrPort) bool { return isProxyPort(s) && addr.Port() == s.Port }
		if i := slices.IndexFunc(proxy.Taken, isOfService); i >= 0 {
			to.Problems[s.String()] = "HAProxy cannot listen on " + proxy.Taken[i].String() + ", because another program has that port"
		}
	}
}

// orders runs an issuer while this machine orders the certificates. The goroutine of serve owns it.
type orders struct {
	*https
	account ACME           // zero without an issuer
	issuer  *issuer.Issuer // may be nil
	stop    func()
}

func (o *orders) update(ctx context.Context, state *httpsState, account ACME) {
	if !state.mayIssue {
		account = ACME{}
	}
	if account != o.account {
		o.stop()
		o.account = account
		o.issuer = nil
	}
	if account.Email == "" {
		return
	}
	if o.issuer == nil {
		o.issuer = issuer.New(account.IssuerConfig(o.cfg.Registry, o.cfg.Store, o.cfg.Logger))
		o.stop = o.start(ctx, o.issuer.Run)
	}
	o.issuer.SetNames(state.names())
}
