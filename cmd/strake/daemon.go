package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/net/netutil"
	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/cmd/internal/build"
	"github.com/strakeproject/strake/cmd/internal/fleetd"
	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/server"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/dataplane"
	"github.com/strakeproject/strake/overlay/nat"
	"github.com/strakeproject/strake/overlay/underlay"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/host"
	"github.com/strakeproject/strake/schedule/agent/hostinfo"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/dns"
	"github.com/strakeproject/strake/schedule/dns/resolved"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit/systemd"
)

const (
	gatewayAddr = "127.0.0.1:2379"
	subnetFile  = "/run/flannel/subnet.env"

	// partNetworkConfig is separate from partNetwork, so that a warning does not roll back an upgrade.
	partNetworkConfig part = overlay.DefaultPrefix + "/config"
)

// daemon connects the parts. Each runs in its own goroutine, and uses the store through node:
//
//	127.0.0.1:2379 ── gateway ────────────────┐
//	/run/fleet.sock ─ fleet's API ─┐          │
//	:49153 ────────── API, page ───┼ registry ┼─ node ── mutual TLS ── a member, here or elsewhere
//	agent, engine, DNS ────────────┘          │
//	overlay network, reboot coordinator ──────┘
//
// An error of a listener, the agent or the engine ends the process. The other parts are retried, and
// "strake status" shows their errors. The units keep running in either case.
type daemon struct {
	cfg      *config
	log      *slog.Logger
	program  program
	id       *trust.Identity
	node     *cluster.Node
	registry *registry.Registry
	fleet    *fleetd.Fleet

	upgrading sync.Mutex // held while a new program arrives

	mu       sync.Mutex
	failures map[part]string // guarded by mu
}

type daemonCmd struct{}

func (daemonCmd) Run(ctx context.Context) error {
	d, err := openDaemon(ctx)
	if err != nil {
		return err
	}
	defer d.fleet.Close()
	// This port comes first: if another daemon runs, its socket must stay.
	public, err := net.Listen("tcp", fmt.Sprint(":", apiPort))
	if err != nil {
		return err
	}
	// A flood of connections must not take the file descriptors and the memory of the store.
	public = tls.NewListener(netutil.LimitListener(public, 512), d.id.Server(tls.VerifyClientCertIfGiven))
	gateway, err := net.Listen("tcp", gatewayAddr)
	if err != nil {
		return err
	}
	socket, err := fleetd.ListenSocket()
	if err != nil {
		return err
	}

	users, err := d.cfg.userIDs()
	if err != nil { // a deleted user must not stop the machine
		d.setFailure(partGateway, err.Error())
	}

	// The store ends last, so that the engine can release its lease.
	var store sync.WaitGroup
	storeCtx, stopStore := context.WithCancel(context.WithoutCancel(ctx))
	store.Go(func() { d.node.Run(storeCtx) })
	store.Go(func() { d.node.ServeGateway(storeCtx, gateway, users) })
	defer store.Wait()
	defer stopStore()

	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return service.Serve(ctx, public, d.handler()) })
	tasks.Go(func() error { return d.fleet.API.Serve(ctx, socket) })
	tasks.Go(func() error { d.startParts(ctx, tasks); return nil })
	d.log.Info("strake started", "version", build.Version(), "machine", d.id.Self().Name, "address", d.id.Self().Addr)
	service.Notify(d.log, "READY=1") // without a quorum, too: the other machines may boot much later
	return tasks.Wait()
}

func openDaemon(ctx context.Context) (d *daemon, err error) {
	d = &daemon{failures: map[part]string{partUnits: "waiting for the store"}}
	if d.cfg, err = loadConfig(configFile); err != nil {
		return nil, err
	}
	d.log = service.Logger(os.Stderr, d.cfg.Debug)
	if d.program, err = runningProgram(); err != nil {
		return nil, err
	}
	if d.id, err = loadIdentity(); err != nil {
		return nil, err
	}
	if d.node, err = cluster.New(cluster.Config{Dir: stateDir, ReplaceAfter: d.cfg.Store.ReplaceAfter, LevelHolder: d, Logger: d.log}, d.id); err != nil {
		return nil, err
	}
	d.registry = registry.New(d.node.Store(), registry.Config{SecretKey: d.id.Secret(), Level: d.id, Logger: d.log})

	m, err := hostinfo.Read()
	if err != nil {
		return nil, err
	}
	self := d.id.Self()
	m.PublicIP, m.Endpoint, m.Identity, m.Facts["hostname"] = self.Addr, apiURL(self), self.Addr.String(), self.Name
	m.Metadata, m.PortRange = d.cfg.Machine.Metadata, d.cfg.ports
	d.fleet, err = fleetd.Open(ctx, fleetd.Config{
		Registry: d.registry, Machine: m, TTL: d.cfg.Machine.TTL, Interval: time.Second,
		Units: systemd.Config{Dir: systemd.DefaultDir, Logger: d.log}, Access: service.Access{Client: d.id.Client()}, Logger: d.log,
	})
	if err != nil {
		return nil, err
	}
	// The member is not running yet, so the registry accepts any metrics from this collector.
	d.fleet.Metrics.MustRegister(prometheus.CollectorFunc(func(metrics chan<- prometheus.Metric) {
		if m := d.node.Member(); m != nil {
			for _, c := range server.Collectors(m) {
				c.Collect(metrics)
			}
		}
	}))
	return d, nil
}

// startParts waits for the store, and starts the parts that need it.
func (d *daemon) startParts(ctx context.Context, tasks *errgroup.Group) {
	start := func(p part, run func(context.Context) error) {
		tasks.Go(func() error { d.retry(ctx, p, run); return nil })
	}
	start(partOldNames, d.updateOldNames)
	if d.cfg.DNS.Enabled && d.cfg.DNS.Resolved {
		start(partResolver, func(ctx context.Context) error { return resolved.Route(ctx, d.cfg.DNS.Domain, d.cfg.DNS.Listen) })
	} else {
		start(partResolver, func(context.Context) error { return resolved.Remove() })
	}
	if poll(ctx, func() error { return d.id.Refresh(ctx, d.node.Store()) }) != nil {
		return
	}
	trial := d.selfTrial(ctx)
	if d.cfg.DNS.Enabled {
		start(partDNS, d.serveDNS)
	}
	if d.cfg.Network.Enabled {
		// Units may need the subnet file, so give the network a head start.
		waiting, proceed := context.WithTimeout(ctx, 2*time.Second)
		start(partNetwork, func(ctx context.Context) error { return d.runNetwork(ctx, proceed) })
		start(partLeases, d.releaseLeases)
		<-waiting.Done()
	}
	tasks.Go(func() error { return d.fleet.Agent.Run(ctx) })
	tasks.Go(func() error { return d.fleet.Engine.Run(ctx) })
	select {
	case <-ctx.Done():
	case <-d.fleet.Agent.Joined():
		trial()
		d.setFailure(partUnits, "")
		start(partReboot, d.coordinateReboots)
	}
}

// retry runs a part until it succeeds or ctx ends. A part that keeps running clears its own failure.
func (d *daemon) retry(ctx context.Context, p part, run func(context.Context) error) {
	for {
		err := run(ctx)
		if err == nil || ctx.Err() != nil {
			d.setFailure(p, "")
			return
		}
		if d.setFailure(p, err.Error()) {
			d.log.Warn("part failed, retrying", "part", p, "err", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(3 * time.Second):
		}
	}
}

// setFailure records why a part does not work, or "" if it works. It reports whether this is news.
func (d *daemon) setFailure(p part, reason string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	old := d.failures[p]
	if d.failures[p] = reason; reason == "" {
		delete(d.failures, p)
	}
	return old != reason
}

// handler serves apiPort.
func (d *daemon) handler() http.Handler {
	web := page.New(page.Config{
		Registry: d.registry, Journal: d.fleet.Journals, Readers: d.cfg.Page.Readers, Logger: d.log,
		Reboots: func(ctx context.Context) ([]page.RebootGroup, error) { return rebootGroups(ctx, d.node.Store()) },
		Expected: func() (all []registry.Machine) {
			for _, m := range d.id.Machines() {
				all = append(all, registry.Machine{ID: m.ID, PublicIP: m.Addr, Facts: map[string]string{"hostname": m.Name}})
			}
			return all
		},
	})
	login := func(w http.ResponseWriter, r *http.Request) {
		if r.TLS.PeerCertificates[0].Subject.CommonName != d.id.Self().Name { // the session would outlive a revocation
			http.Error(w, "only this machine can ask for a code", http.StatusUnauthorized)
			return
		}
		_ = json.NewEncoder(w).Encode(web.NewCode())
	}
	mux := http.NewServeMux()
	mux.Handle("/", web)
	mux.Handle("POST "+trust.JoinPath, d.id.JoinHandler(d.node.Store()))
	for pattern, forMachines := range map[string]http.HandlerFunc{
		"/fleet/":            d.fleet.API.ServeHTTP,
		"/metrics":           d.fleet.API.ServeHTTP,
		"GET " + reportPath:  func(w http.ResponseWriter, _ *http.Request) { _ = json.NewEncoder(w).Encode(d.report()) },
		"POST " + loginPath:  login,
		"PUT " + programPath: d.receiveProgram,
	} {
		mux.Handle(pattern, d.id.Require(forMachines))
	}
	return mux
}

func (d *daemon) report() report {
	d.mu.Lock()
	defer d.mu.Unlock()
	r := report{
		Version: build.Version(), Program: d.program.hash, PID: os.Getpid(), Switching: isSwitching(),
		Trusts: d.id.Machines(), Failures: maps.Clone(d.failures), MaxLevel: kv.MaxLevel,
	}
	if reason, err := os.ReadFile(failureFile); err == nil {
		r.RolledBack = strings.TrimSpace(string(reason))
	}
	if d.upgrading.TryLock() { // otherwise the script may be about to start
		if !isSwitching() && exists(guardFile) {
			r.Failures[partUpgrade] = errInterrupted.Error()
		}
		d.upgrading.Unlock()
	}
	if m := d.node.Member(); m != nil {
		r.Applied = m.Status().Applied
	}
	if err := d.node.Err(); err != nil {
		r.Failures[partStore] = err.Error()
	}
	return r
}

func (d *daemon) serveDNS(ctx context.Context) error {
	udp, err := net.ListenPacket("udp", d.cfg.DNS.Listen.String())
	if err != nil {
		return err
	}
	defer udp.Close()
	tcp, err := net.Listen("tcp", d.cfg.DNS.Listen.String())
	if err != nil {
		return err
	}
	d.setFailure(partDNS, "")
	return dns.Serve(ctx, dns.Config{Registry: d.registry, Domain: d.cfg.DNS.Domain}, udp, tcp)
}

// runNetwork calls settled when the machine has its subnet, or the network has failed.
func (d *daemon) runNetwork(ctx context.Context, settled func()) error {
	defer settled()
	_, err := d.node.Store().Create(ctx, overlay.DefaultPrefix+"/config", d.cfg.networkConfig(), kv.CreateOptions{})
	if err != nil && !errors.Is(err, kv.ErrKeyExists) {
		return err
	}
	host := dataplane.Config{
		Underlay: underlay.Options{PublicIP: d.id.Self().Addr}, Firewall: nat.Config{Masquerade: true, Forward: true},
		KeyFile: filepath.Join(stateDir, "wireguard.key"), Logger: d.log,
	}
	network, err := overlay.New(overlay.Config{
		Store: d.node.Store(), Backend: host.Backend, MachineID: d.id.Self().ID, IPMasq: true,
		SubnetFile: subnetFile, StateFile: filepath.Join(stateDir, "subnet.env"), Logger: d.log,
		Notify: func(s overlay.Status) {
			d.setFailure(partNetworkConfig, s.ConfigWarning)
			switch s.Phase {
			case overlay.PhaseHeld:
				d.setFailure(partNetwork, s.BackendError)
				settled()
			case overlay.PhaseLost:
				d.setFailure(partNetwork, string(s.Phase))
			}
		},
	})
	if err != nil {
		return err
	}
	defer time.AfterFunc(trialTime-3*time.Second, func() { // the first phases are a problem only if they last
		if phase := network.Status().Phase; phase != overlay.PhaseHeld {
			d.setFailure(partNetwork, string(phase))
		}
	}).Stop()
	return network.Run(ctx)
}

// releaseLeases disconnects removed machines from the overlay network: a lease contains a WireGuard key.
func (d *daemon) releaseLeases(ctx context.Context) error {
	for store := d.node.Store(); ; {
		changed := d.id.Changed()
		leases, err := overlay.ReadLeases(ctx, store, "")
		if err == nil {
			err = d.id.Refresh(ctx, store) // after the leases, so that the owner of a new lease is known
		}
		if err != nil {
			return err
		}
		for _, l := range leases {
			isOwner := func(m trust.Machine) bool { return m.Addr == l.Attributes.PublicIP }
			if l.Attributes.BackendType == "" || slices.ContainsFunc(d.id.Machines(), isOwner) { // "": an unused reservation
				continue
			}
			if err := overlay.Release(ctx, store, l); err != nil && !errors.Is(err, kv.ErrKeyNotFound) {
				return err
			}
		}
		d.setFailure(partLeases, "")
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}

func (d *daemon) coordinateReboots(ctx context.Context) error {
	strategy := reboot.StrategyLock
	if !d.cfg.Reboot.Enabled {
		strategy = reboot.StrategyOff
	}
	windows, err := reboot.ParseWindows(d.cfg.Reboot.Windows, time.Local)
	if err != nil {
		return err
	}
	fleet, err := api.NewClient(api.ClientConfig{Endpoint: "unix:///run/fleet.sock", Timeout: 30 * time.Second})
	if err != nil {
		return err
	}
	defer fleet.Close()
	return host.Run(ctx, host.Config{
		Store: d.node.Store(), MachineID: d.id.Self().ID, Strategy: strategy, Drainer: fleet, Logger: d.log,
		Group: d.cfg.Reboot.Group, Windows: windows, HealthCommand: d.cfg.Reboot.HealthCommand,
		MayReboot: func(ctx context.Context) error { return checkMembers(ctx, d.node) },
		Notify: func(s host.Status) {
			status := ""
			if s.Phase == reboot.PhaseUnhealthy || s.Err != nil {
				status = s.String()
			}
			d.setFailure(partReboot, status)
		},
	})
}

func rebootGroups(ctx context.Context, store kv.Store) (all []page.RebootGroup, err error) {
	names, err := reboot.Groups(ctx, store)
	for _, name := range names {
		semaphore, err := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store, Group: name})
		if err != nil {
			return nil, err
		}
		state, err := semaphore.Status(ctx)
		if err != nil {
			return nil, err
		}
		all = append(all, page.RebootGroup{Name: name, Slots: state.Max, Holders: state.Holders})
	}
	return all, err
}
