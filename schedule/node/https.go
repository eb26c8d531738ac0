//go:build linux

package node

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/mail"
	"net/netip"
	"net/url"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/traffic"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
)

// IngressUnit is the global unit that runs HAProxy. Its file is the only record of an [HTTPSConfig].
const IngressUnit = "ingress.service"

// ordersKey has the failures of ACME orders.
const ordersKey = "/_cluster/acme"

// HTTPSConfig configures the proxies that serve the option Host=.
type HTTPSConfig struct {
	// Addrs are the floating addresses for the ports 80 and 443. Default: these ports on all machines.
	Addrs []netip.Addr
	// Email turns on certificates by ACME, and accepts the terms of the CA. Default: only the secrets tls-NAME.
	Email string
	// Directory is the URL of the CA's ACME directory. Default: Let's Encrypt.
	Directory string
	// Roots has the certificates, in PEM, that sign the TLS certificate of Directory. Default: those of the system.
	Roots string
}

func proxyConfig() ingress.ProxyConfig {
	return ingress.ProxyConfig{Dir: filepath.Join(servicesDir, "haproxy"), HTTPPort: 10080, HTTPSPort: 10443}
}

func (h HTTPSConfig) check() error {
	address, errEmail := mail.ParseAddress(h.Email)
	directory, errURL := url.Parse(h.Directory)
	switch {
	case h.Email == "" && h.Directory+h.Roots != "":
		return errors.New("an ACME directory or its roots need an e-mail address")
	case h.Email != "" && (errEmail != nil || address.Address != h.Email):
		return fmt.Errorf("%q is not an e-mail address", h.Email)
	case h.Directory != "" && (errURL != nil || directory.Scheme != "https" || directory.Host == ""):
		return fmt.Errorf("%q is not the https URL of an ACME directory", h.Directory)
	case h.Roots != "" && !x509.NewCertPool().AppendCertsFromPEM([]byte(h.Roots)):
		return errors.New("the roots of the ACME directory contain no certificate in PEM")
	}
	return nil
}

// file returns the file of IngressUnit.
func (h HTTPSConfig) file() (*unit.File, error) {
	cfg := proxyConfig()
	cfg.Program = "haproxy" // each machine looks for its own
	command := ingress.Command(cfg)
	f, err := unit.Parse(fmt.Appendf(nil, `[Unit]
Description=HTTPS for the units with Host=; change it with "strake https"
StartLimitIntervalSec=0
[Service]
Type=notify
ExecStartPre=/bin/sh -c 'command -v haproxy >/dev/null || { echo Install the package haproxy.; exit 1; }; until test -e %s; do sleep 0.2; done'
ExecStart=%s
KillMode=mixed
KillSignal=SIGUSR1
TimeoutStopSec=30
SuccessExitStatus=143
Restart=always
RestartSec=1
[X-Fleet]
Global=yes
Ports=%d %d
[%s]
`, command[slices.Index(command, "-f")+1], strings.Join(command, " "), cfg.HTTPPort, cfg.HTTPSPort, deploy.OwnSection))
	if err != nil {
		return nil, err
	}
	options, prefixes := f.Options(), []string{""}
	if len(h.Addrs) > 0 {
		prefixes = nil
	}
	for _, addr := range h.Addrs {
		prefixes = append(prefixes, strings.TrimSuffix(netip.AddrPortFrom(addr, 0).String(), "0"))
	}
	for _, prefix := range prefixes {
		options = append(options, unit.Option{Section: "X-Fleet", Name: "Expose", Value: fmt.Sprintf("%s80:%d %[1]s443:%[3]d", prefix, cfg.HTTPPort, cfg.HTTPSPort)})
	}
	for _, o := range [][2]string{{"Command", "https"}, {"Email", h.Email}, {"Directory", h.Directory}} {
		if o[1] != "" {
			options = append(options, unit.Option{Section: deploy.OwnSection, Name: o[0], Value: o[1]})
		}
	}
	if f, err = unit.NewFile(options); err != nil || h.Roots == "" {
		return f, err
	}
	return f.WithFiles(map[string]string{"roots.pem": h.Roots})
}

// httpsOf returns the ACME settings in the file of a unit, or nil if it is not IngressUnit, or is stopped.
func httpsOf(u registry.Unit) *HTTPSConfig {
	if !isIngress(u) || u.DesiredState != registry.Launched {
		return nil
	}
	_, files := u.File.SplitFiles()
	return &HTTPSConfig{Email: u.File.Value(deploy.OwnSection, "Email"), Directory: u.File.Value(deploy.OwnSection, "Directory"), Roots: files["roots.pem"]}
}

func isIngress(u registry.Unit) bool {
	return u.Name == IngressUnit && u.File != nil && u.File.Value(deploy.OwnSection, "Command") == "https"
}

// readIngress returns whether IngressUnit exists. It fails if a user's unit has this name.
func (c *Client) readIngress(ctx context.Context) (exists bool, err error) {
	u, err := c.registry.Unit(ctx, IngressUnit)
	if errors.Is(err, registry.ErrUnitNotFound) {
		return false, nil
	}
	if err == nil && !isIngress(u) {
		err = fmt.Errorf("the cluster has another unit with the name %s: rename it first", IngressUnit)
	}
	return err == nil, err
}

// EnableHTTPS starts HAProxy on all machines, or replaces its settings one machine after the other. It
// waits until the proxies work and the addresses have a holder, but not for certificates. It changes
// nothing if a machine lacks HAProxy, or an address is in the subnet of no machine.
func (c *Client) EnableHTTPS(ctx context.Context, h HTTPSConfig) error {
	if err := h.check(); err != nil {
		return err
	}
	f, err := h.file()
	if err != nil {
		return err
	}
	if _, err := c.readIngress(ctx); err != nil {
		return err
	}
	s, err := c.Status(ctx)
	if err = cmp.Or(err, s.StoreErr, s.checkHTTPS(h.Addrs)); err != nil {
		return err
	}
	entry := quadlet.Entry{Unit: unit.Unit{Name: IngressUnit, File: f}}
	plan, err := deploy.NewPlan(ctx, c.fleet, deploy.Folder{Units: []deploy.Unit{{Entry: entry, DesiredState: registry.Launched}}}, deploy.PlanOptions{})
	if err != nil {
		return err
	}
	c.cfg.Progress("Starting HAProxy on all machines")
	if err := plan.Apply(ctx, c.fleet, deploy.WaitOptions{}); err != nil {
		return err
	}
	c.cfg.Progress("Waiting for the ports")
	ctx, cancel := context.WithTimeout(ctx, c.cfg.cluster().Scale(15*time.Second))
	defer cancel()
	return wait.Until(ctx, func() error {
		s, err := c.Status(ctx)
		for _, service := range s.Services {
			if service.Owner == unit.Name(IngressUnit).Prefix() && len(service.problems) > 0 {
				return errors.New(service.problems[0].What)
			}
		}
		return cmp.Or(err, s.StoreErr)
	})
}

// DisableHTTPS stops HAProxy on all machines. The certificates stay among the secrets.
func (c *Client) DisableHTTPS(ctx context.Context) error {
	if exists, err := c.readIngress(ctx); !exists {
		return err
	}
	if err := c.registry.DestroyUnit(ctx, IngressUnit); err != nil {
		return err
	}
	c.cfg.Progress("Stopping HAProxy on all machines")
	return deploy.WaitForRemoval(ctx, c.fleet, IngressUnit)
}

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

func (c *Client) issuerConfig(h HTTPSConfig) ingress.IssuerConfig {
	cfg := ingress.IssuerConfig{Directory: h.Directory, Email: h.Email, Secrets: secrets{c.registry}, Store: c.Store(), Key: ordersKey, Logger: c.cfg.Logger}
	if roots := x509.NewCertPool(); roots.AppendCertsFromPEM([]byte(h.Roots)) {
		cfg.HTTPClient = &http.Client{Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}}
	}
	return cfg
}

// https feeds the proxy of this machine. On the first machine it also runs the issuer.
type https struct {
	*Client
	proxy   *ingress.Proxy
	wanted  atomic.Pointer[httpsState] // nil while HTTPS is off
	changed chan struct{}              // capacity 1; has an element if wanted has changed
}

// httpsState is immutable.
type httpsState struct {
	config HTTPSConfig
	issues bool           // this machine orders the certificates
	sites  []ingress.Site // without certificates
}

func newHTTPS(c *Client) *https {
	cfg := proxyConfig()
	cfg.Logger = c.cfg.Logger
	return &https{Client: c, proxy: ingress.NewProxy(cfg), changed: make(chan struct{}, 1)}
}

// set passes on a new table.
func (h *https) set(t traffic.Table, cache *registry.Cache) {
	var next *httpsState
	u, _ := cache.Unit(IngressUnit)
	if config := httpsOf(u); config != nil {
		first := slices.IndexFunc(t.Machines, func(m traffic.Machine) bool { return !m.Gone })
		next = &httpsState{config: *config, issues: config.Email != "" && first >= 0 && t.Machines[first].ID == h.id.Self().ID}
		for _, s := range slices.DeleteFunc(slices.Clone(t.Services), func(s registry.Service) bool { return s.Host == "" }) {
			site := ingress.Site{Name: s.Host}
			for _, b := range traffic.Backends(s, "") {
				site.Backends = append(site.Backends, b.Addr)
			}
			next.sites = append(next.sites, site)
		}
	}
	if !reflect.DeepEqual(h.wanted.Swap(next), next) {
		notify(h.changed)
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
	issuer := ingress.NewIssuer(h.issuerConfig(first.config))
	if first.issues {
		start(issuer.Run)
	}
	keys := newKeyring(h.registry)
	start(keys.run)
	for {
		state := h.wanted.Load()
		if state == nil || state.issues != first.issues || !reflect.DeepEqual(state.config, first.config) {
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
		notify(k.stale)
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
	watch.Go(func() { k.WatchSecrets(ctx, func() { notify(k.stale) }) })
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
	notify(k.changed)
	return nil
}
