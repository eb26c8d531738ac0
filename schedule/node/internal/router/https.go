//go:build linux

package router

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io/fs"
	"log/slog"
	"net/http"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/traffic"
	"github.com/strakeproject/strake/schedule/registry"
)

// ordersKey has the failures of ACME orders.
const ordersKey = "/_cluster/acme"

// secrets implements ingress.Secrets.
type secrets struct{ *registry.Registry }

func (s secrets) Get(ctx context.Context, name string) ([]byte, error) {
	if exists, err := s.HasSecret(ctx, name); !exists {
		return nil, cmp.Or(err, fs.ErrNotExist)
	}
	return s.Secret(ctx, name)
}

func (s secrets) Set(ctx context.Context, name string, value []byte) error {
	return s.SetSecret(ctx, name, value)
}

// IssuerConfig returns the configuration for ordering certificates, and for reading their state.
func (h ACME) IssuerConfig(reg *registry.Registry, store kv.Store, log *slog.Logger) ingress.IssuerConfig {
	cfg := ingress.IssuerConfig{Directory: h.Directory, Email: h.Email, Secrets: secrets{reg}, Store: store, Key: ordersKey, Logger: log}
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
}

// httpsState is immutable.
type httpsState struct {
	config ACME
	issues bool           // this machine orders the certificates
	sites  []ingress.Site // without certificates
}

func newHTTPS(cfg Config) *https {
	proxy := proxyConfig()
	proxy.Logger = cfg.Logger
	return &https{cfg: cfg, proxy: ingress.NewProxy(proxy), changed: make(chan struct{}, 1)}
}

// set passes on a new table.
func (h *https) set(t traffic.Table, cache *registry.Cache) {
	var next *httpsState
	u, _ := cache.Unit(ProxyUnit)
	if config := ReadACME(u); config != nil {
		first := slices.IndexFunc(t.Machines, func(m traffic.Machine) bool { return !m.Gone })
		isFirst := first >= 0 && t.Machines[first].ID == h.cfg.Self.ID
		isDrill := cache.Repository().History.Drill // the names lead to the old cluster
		next = &httpsState{config: *config, issues: config.Email != "" && isFirst && !isDrill}
		for _, s := range slices.DeleteFunc(slices.Clone(t.Services), func(s registry.Service) bool { return s.Host == "" }) {
			site := ingress.Site{Name: s.Host}
			for _, b := range traffic.Backends(s, "") {
				site.Backends = append(site.Backends, b.Addr)
			}
			next.sites = append(next.sites, site)
		}
	}
	if !reflect.DeepEqual(h.wanted.Swap(next), next) {
		wait.Notify(h.changed)
	}
}

// run calls serve while HTTPS is on, and again after each change of its settings.
func (h *https) run(ctx context.Context) {
	for ctx.Err() == nil {
		if state := h.wanted.Load(); state != nil {
			h.serve(ctx, *state)
			continue
		}
		select {
		case <-ctx.Done():
		case <-h.changed:
		}
	}
}

// serve returns when more than the sites has changed. A change of the backends never waits for the store.
func (h *https) serve(ctx context.Context, first httpsState) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	start := func(run func(context.Context) error) {
		tasks.Go(func() {
			if err := run(ctx); err != nil {
				h.cfg.Logger.Error("HTTPS has failed", "err", err)
			}
		})
	}
	start(h.proxy.Run)
	issuer := ingress.NewIssuer(first.config.IssuerConfig(h.cfg.Registry, h.cfg.Store, h.cfg.Logger))
	if first.issues {
		start(issuer.Run)
	}
	keys := newKeyring(h.cfg.Registry)
	start(keys.run)
	for {
		state := h.wanted.Load()
		if state == nil || state.issues != first.issues || state.config != first.config {
			return
		}
		var names []string
		for _, s := range state.sites {
			names = append(names, s.Name)
		}
		issuer.SetNames(names)
		keys.setNames(names)
		if routes, ok := keys.complete(state.sites); ok {
			h.proxy.Set(routes)
		}
		select {
		case <-ctx.Done():
			return
		case <-h.changed:
		case <-keys.changed:
		}
	}
}

// keyring has the secrets that a proxy needs, and follows their changes.
type keyring struct {
	secrets
	names   atomic.Pointer[[]string]
	loaded  atomic.Pointer[ingress.Routes] // its sites have no backends; nil before the first read
	stale   chan struct{}                  // capacity 1; has an element if loaded may be outdated
	changed chan struct{}                  // capacity 1; has an element if loaded has changed
}

func newKeyring(reg *registry.Registry) *keyring {
	return &keyring{secrets: secrets{reg}, stale: make(chan struct{}, 1), changed: make(chan struct{}, 1)}
}

func (k *keyring) setNames(names []string) {
	if old := k.names.Swap(&names); old == nil || !slices.Equal(*old, names) {
		wait.Notify(k.stale)
	}
}

// complete adds the certificates to sites. It reports false before the first read: HAProxy then keeps what it has.
func (k *keyring) complete(sites []ingress.Site) (ingress.Routes, bool) {
	loaded := k.loaded.Load()
	if loaded == nil {
		return ingress.Routes{}, false
	}
	routes := ingress.Routes{Thumbprint: loaded.Thumbprint}
	for _, s := range sites {
		if i := slices.IndexFunc(loaded.Sites, func(other ingress.Site) bool { return other.Name == s.Name }); i >= 0 {
			s.Certificate = loaded.Sites[i].Certificate
			routes.Sites = append(routes.Sites, s)
		}
	}
	return routes, true
}

func (k *keyring) run(ctx context.Context) error {
	var watch sync.WaitGroup
	defer watch.Wait()
	watch.Go(func() { k.WatchSecrets(ctx, func() { wait.Notify(k.stale) }) })
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-k.stale:
		}
		if names := k.names.Load(); names != nil {
			_ = wait.Until(ctx, func() error { return k.read(ctx, *names) }) // fails only if ctx ends
		}
	}
}

// read skips a secret that cannot be decrypted. The status reports it.
func (k *keyring) read(ctx context.Context, names []string) error {
	isFinal := func(err error) bool {
		_, isInvalid := errors.AsType[*registry.InvalidError](err)
		return err == nil || isInvalid || errors.Is(err, fs.ErrNotExist)
	}
	thumbprint, err := ingress.Thumbprint(ctx, k.secrets)
	if err != nil {
		if _, err := k.Get(ctx, ingress.AccountSecret); !isFinal(err) {
			return err
		}
		thumbprint, _ = ingress.Thumbprint(ctx, k.secrets) // a damaged account must not stop the sites
	}
	routes := ingress.Routes{Thumbprint: thumbprint}
	for _, name := range names {
		value, err := k.Get(ctx, ingress.SecretName(name))
		if !isFinal(err) {
			return err
		}
		routes.Sites = append(routes.Sites, ingress.Site{Name: name, Certificate: value})
	}
	k.loaded.Store(&routes)
	wait.Notify(k.changed)
	return nil
}
