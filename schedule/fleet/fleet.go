//go:build linux

// Package fleet is all that fleetd runs on one machine: the agent, the engine and the API. It works on any
// store, also on etcd 3.4:
//
//	f, err := fleet.Open(ctx, cfg)
//	if err != nil {
//		log.Fatal(err)
//	}
//	defer f.Close()
//	go f.Run(ctx, listener)
//
// Only Config.Registry is required. By default the units run with systemd, and Quadlet files with Podman,
// which needs root. Pass the listener of [ListenSocket], and fleetctl works.
//
// Package node adds a store of its own, joins by token, and the other parts of a machine.
package fleet

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"iter"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/containernet"
	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/sockets"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/engine"
	"github.com/strakeproject/strake/schedule/engine/enginemetrics"
	"github.com/strakeproject/strake/schedule/internal/agentparts"
	"github.com/strakeproject/strake/schedule/internal/backend"
	"github.com/strakeproject/strake/schedule/internal/copies"
	"github.com/strakeproject/strake/schedule/internal/engineparts"
	"github.com/strakeproject/strake/schedule/internal/hostinfo"
	"github.com/strakeproject/strake/schedule/internal/nodeparts"
	"github.com/strakeproject/strake/schedule/internal/outdated"
	"github.com/strakeproject/strake/schedule/internal/pool"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/session"
	"github.com/strakeproject/strake/schedule/internal/transfer"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
	"github.com/strakeproject/strake/unit/systemd"
)

// Version is the version of fleet that this package is compatible with.
const Version = "1.0.0"

// Config configures a Fleet.
type Config struct {
	// Registry stores the state of the cluster. Required.
	Registry *registry.Registry
	// Machine describes this machine. To change a part of the default, start from [ThisMachine].
	// Other machines read the journals of this one at Machine.Endpoint.
	Machine record.Machine
	// Runner runs the units. The caller closes it. Default: systemd, and Podman for Quadlet files.
	Runner unit.Runner
	// Systemd configures the default Runner.
	Systemd systemd.Config
	// SecretsDir gets the secrets of the loaded units, see [agent.Config]. Default: a directory in
	// Systemd.Dir, and none for another Runner.
	SecretsDir string
	// TTL is the time without a heartbeat after which the units move away. Default: [agent.DefaultTTL].
	TTL time.Duration
	// Interval is the pace of the engine. Default: [engine.DefaultInterval].
	Interval time.Duration
	// Heal restarts failing services, and then moves them, see [agent.Config]. Default: off.
	Heal bool
	// DisableEngine keeps this machine from scheduling units.
	DisableEngine bool
	// Token must be in each request over TCP, and is sent to other machines. Default: none.
	Token string
	// TLS is for requests to other machines. Default: the system's certificate authorities.
	TLS *tls.Config
	// Node is opaque. Package node sets it. Default: volumes and images do not travel between machines, units with
	// Copies= fail to load, and a boot needs a quorum.
	Node nodeparts.Config
	// TokenLimit is the number of entries in one page of a list. Default: [api.DefaultTokenLimit].
	TokenLimit uint16
	// Collectors add to /metrics, which has the metrics of the engine and of the process.
	Collectors []prometheus.Collector
	// Logger gets the messages of all parts. Default: no logging.
	Logger *slog.Logger
}

func (c *Config) records() *recordstore.Registry { return (*recordstore.Registry)(c.Registry) }

// ThisMachine returns the default of Config.Machine: the ID, address, capacity and facts of this machine. It fails if
// the machine has no ID. The address is the zero Addr if there is no route to other networks.
func ThisMachine() (record.Machine, error) { return hostinfo.Read() }

// Fleet has the parts of fleet on one machine. Its methods are safe for concurrent use.
type Fleet struct {
	door

	cfg      Config
	agent    *agent.Agent
	engine   *engine.Engine
	api      *api.Server
	copier   *transfer.Copier
	peers    *http.Client    // for the images of other machines; nil without Config.Node.ShareImages
	services *systemd.Runner // nil with the caller's Runner

	containers unit.Containers // Config.Runner, or nil if it runs no containers
	podman     *quadlet.Runner // Config.Runner, or nil if it has another type
	images     recordstore.ImageCache

	pool          *pool.Pool // nil without Config.Node.Pool, as is keeper
	keeper        *copies.Keeper
	poolIsDeleted atomic.Bool

	relays   relays
	commands commandCounts
	confined atomic.Pointer[nodeparts.Confinement] // nil before Confine

	jobsDir, timersDir string // empty with the caller's Runner
}

type door = friend.Door[plumbing]

// plumbing has the methods that only package node calls.
type plumbing struct{ *Fleet }

// Open creates the parts. It starts none of them, and does not use the store.
func Open(ctx context.Context, cfg Config) (*Fleet, error) {
	if cfg.Registry == nil {
		return nil, errors.New("fleet config: Registry is missing")
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	f := &Fleet{cfg: cfg}
	f.door = friend.NewDoor(plumbing{f})
	if err := f.open(ctx); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

func (f *Fleet) open(ctx context.Context) (err error) {
	cfg, reg, log := &f.cfg, f.cfg.Registry, f.cfg.Logger
	if reflect.ValueOf(cfg.Machine).IsZero() {
		if cfg.Machine, err = hostinfo.Read(); err != nil {
			return err
		}
	}
	cfg.Machine.Version = cmp.Or(cfg.Machine.Version, Version)
	dialer := &sockets.Dialer{Timeout: 30 * time.Second}
	// A request that waits for a copy is silent. With the default probes, it would wait 150 s for a machine without power.
	dialer.KeepAliveConfig = net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 5 * time.Second, Count: 5}
	transport := &http.Transport{
		TLSClientConfig: cfg.TLS, DisableKeepAlives: true, TLSHandshakeTimeout: 30 * time.Second, DialContext: dialer.DialContext,
	}
	if cfg.Runner == nil {
		if err := f.openSystemd(ctx); err != nil {
			return err
		}
	}
	f.containers, _ = cfg.Runner.(unit.Containers)
	f.podman, _ = cfg.Runner.(*quadlet.Runner)
	if f.podman != nil {
		friend.Of(f.podman).Images().UseSpares(f.spareImages, f.reportLostImage)
		friend.Of(f.podman).Images().ReportMends(f.reportMendedImage)
	}
	if cfg.Node.ShareImages {
		f.peers = &http.Client{Transport: transport}
		if f.podman != nil {
			friend.Of(f.podman).Images().UsePeers(f.peerURLs, f.peers)
		}
	}
	f.copier = transfer.New((*recordstore.Registry)(reg), cfg.Runner, cfg.Machine.ID, transport)
	if cfg.Node.Pool != nil {
		if err := f.openPool(ctx, transport); err != nil {
			return err
		}
	}
	f.agent, err = agent.New(agent.Config{
		Registry: reg, Runner: cfg.Runner, Machine: cfg.Machine, TTL: cfg.TTL, Heal: cfg.Heal, SecretsDir: cfg.SecretsDir, Logger: log,
		Host: f.agentParts(),
	})
	if err != nil {
		return err
	}
	f.engine, err = engine.New(engine.Config{
		Registry: reg, MachineID: cfg.Machine.ID, Interval: cfg.Interval, Journal: f, Logger: log,
		Host: engineparts.Config{Registration: friend.Of(f.agent).Registration, Images: puller{f}, Visits: cfg.Node.Visits},
	})
	if err != nil {
		return err
	}
	metrics := prometheus.NewRegistry()
	metrics.MustRegister(enginemetrics.New(f.engine), collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	for _, c := range cfg.Collectors {
		if err := metrics.Register(c); err != nil {
			return err
		}
	}
	f.api, err = api.NewServer(api.ServerConfig{
		Registry: reg, Version: Version, TokenLimit: cfg.TokenLimit, Journal: f,
		Token: cfg.Token, Ready: f.Joined(), Executor: executor{f}, Logger: log,
		Backend: backend.Sources{
			Images:   puller{f},
			Builder:  f.newBuilder(),
			Runner:   cfg.Runner,
			Archives: archiver{f},
			Backups:  backupLister{f},
			Sizes:    f.sizeSource(),
			Findings: cfg.Node.Findings,
			Outdated: f.findOutdated,

			RetryOrders: cfg.Node.RetryOrders,
		},
		Loader:  imageLoader{f},
		Metrics: promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}),
	})
	return err
}

// agentParts completes Config.Node.Agent. Call it after openPool.
func (f *Fleet) agentParts() agentparts.Config {
	parts := f.cfg.Node.Agent
	parts.JobsDir = f.jobsDir
	parts.TimersDir = f.timersDir
	parts.Conditions = f.hostConditions
	parts.Barrier = f.barrier
	parts.CheckSlice = func() string { return f.confinement().Slice }
	if f.cfg.Node.Pool != nil {
		parts.Pool = f.keeper
	}
	if f.cfg.Node.MoveVolumes {
		parts.Copier = f.copier
	}
	if f.services != nil {
		parts.Fencer = f.services
		parts.Activity = hostinfo.Activity
		parts.FreeMemory = hostinfo.FreeMemory
	}
	return parts
}

func (f *Fleet) openSystemd(ctx context.Context) (err error) {
	cfg := &f.cfg
	cfg.Systemd.Dir, cfg.Systemd.Logger = cmp.Or(cfg.Systemd.Dir, systemd.DefaultDir), cmp.Or(cfg.Systemd.Logger, cfg.Logger)
	cfg.SecretsDir = cmp.Or(cfg.SecretsDir, filepath.Join(cfg.Systemd.Dir, ".secrets"))
	if f.jobsDir = filepath.Join(cfg.Systemd.Dir, ".jobs"); !cfg.Systemd.User {
		f.timersDir = "/var/lib/systemd/timers"
	}
	if _, err := os.Stat(quadlet.DefaultGenerator); err != nil {
		cfg.Logger.Info("this machine cannot run containers", "missing", quadlet.DefaultGenerator)
	}
	cfg.Systemd.Deploys = deploys{f}
	if f.services, err = systemd.Open(ctx, cfg.Systemd); err != nil {
		return err
	}
	cfg.Runner, err = quadlet.Open(ctx, quadlet.Config{
		Runner:   f.services,
		Patience: 2 * time.Second,
		Overlay:  cfg.Node.Overlay,
		Address:  cfg.Machine.PublicIP,
		Deploys:  deploys{f},
	})
	return err
}

// Run runs the agent and the engine, and serves the API on the listeners. Each client of the API controls
// the cluster. Run waits for a store that is away. It returns nil when ctx ends, and an error if a
// listener fails or another process takes the ID of this machine. The units keep running. Call it once.
func (f *Fleet) Run(ctx context.Context, listeners ...net.Listener) error {
	defer f.relays.close()
	tasks, ctx := errgroup.WithContext(ctx)
	if f.services != nil {
		go session.EndOrphans(f.cfg.Machine.ID) // a process on a hung disk can block it
	}
	if f.cfg.Node.DisableAgent {
		tasks.Go(func() error { <-ctx.Done(); return nil })
	} else {
		tasks.Go(func() error { return f.agent.Run(ctx) })
		tasks.Go(func() error { f.sweepOneOffs(ctx); return nil })
	}
	if f.podman != nil {
		tasks.Go(func() error { f.keepImages(ctx); return nil })
	}
	if !f.cfg.DisableEngine {
		tasks.Go(func() error { return f.engine.Run(ctx) })
	}
	tasks.Go(func() error { return f.sweepBuilds(ctx) })
	for _, l := range listeners {
		tasks.Go(func() error { return f.api.Serve(ctx, l) })
	}
	return tasks.Wait()
}

// Joined returns a channel that is closed when Run has registered the machine. Until then the API
// responds with status 503.
func (f *Fleet) Joined() <-chan struct{} {
	if f.cfg.Node.DisableAgent {
		closed := make(chan struct{})
		close(closed)
		return closed
	}
	return f.agent.Joined()
}

// Stalled returns an error while the agent hangs, see [agent.Agent.Stalled]. Use it for a watchdog.
func (f *Fleet) Stalled() error { return f.agent.Stalled() }

// LastOutdated returns when the states that this machine has published were last out of date. Without an agent, it is zero.
func (f plumbing) LastOutdated() time.Time {
	if f.cfg.Node.DisableAgent {
		return time.Time{}
	}
	return friend.Of(f.agent).LastOutdated()
}

func (f *Fleet) findOutdated(ctx context.Context) (map[string]string, error) {
	found := map[string]string{}
	if f.cfg.Node.Outdated != nil {
		others, err := f.cfg.Node.Outdated(ctx)
		if err != nil {
			return nil, err
		}
		maps.Copy(found, others)
	}
	own := outdated.Await(ctx, func() string {
		asked := time.Now()
		if friend.Of(f).LastOutdated().Before(asked) {
			return ""
		}
		return outdated.Behind
	})
	if own != "" {
		found[f.cfg.Machine.ID] = own
	}
	return found, nil
}

// Err returns an error while the published states of this machine are out of date: the agent hangs, or
// systemd or Podman does not answer.
func (f plumbing) Err() (err error) {
	if f.services != nil {
		_, err = f.services.States(context.Background()) // does not wait
	}
	if f.podman != nil {
		err = cmp.Or(err, f.podman.Err())
	}
	return cmp.Or(err, f.Stalled())
}

// Agent returns the agent of this machine.
func (f plumbing) Agent() *agent.Agent { return f.agent }

func (f *Fleet) hostConditions(ctx context.Context) record.Conditions {
	all := record.Conditions{}
	if f.podman != nil {
		if err := friend.Of(f.podman).PodmanErr(ctx); err != nil {
			all[record.CannotContain] = err.Error()
		}
	}
	if f.keeper != nil {
		maps.Copy(all, f.keeper.Conditions())
	}
	if f.poolIsDeleted.Load() {
		all[record.CannotWrite] = "the image of its pool is deleted, so the next boot ends the data there: move its volumes away, and then reboot it"
	}
	if f.cfg.Node.Agent.Conditions != nil {
		maps.Copy(all, f.cfg.Node.Agent.Conditions(ctx))
	}
	return all
}

// API returns the server of the API, for a mux of your own.
func (f *Fleet) API() *api.Server { return f.api }

// Volumes serves the files of the volumes that are moving away from this machine, and the snapshots of its pool,
// at [transfer.Path]. It checks no credentials: serve it only behind mutual TLS.
func (f plumbing) Volumes() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("group") && f.keeper != nil {
			f.keeper.ServeHTTP(w, r)
		} else {
			f.copier.ServeHTTP(w, r)
		}
	})
}

// States returns the states of the units on this machine. It needs no store.
func (f *Fleet) States(ctx context.Context) ([]unit.State, error) { return f.cfg.Runner.States(ctx) }

// Forwards yields the private addresses of the running containers, and again after each change. With another Runner than
// a [quadlet.Runner] it yields nothing.
func (f plumbing) Forwards(ctx context.Context) iter.Seq[[]containernet.Forward] {
	if f.podman != nil {
		return friend.Of(f.podman).Forwards(ctx)
	}
	return func(func([]containernet.Forward) bool) {}
}

// SetTimers replaces Config.TTL and Config.Interval. No unit restarts or moves for that.
func (f plumbing) SetTimers(ttl, interval time.Duration) {
	friend.Of(f.agent).SetTTL(ttl)
	friend.Of(f.engine).SetInterval(interval)
}

// PreparePowerOff is [agent.Agent.PreparePowerOff]. The engine and the API keep running.
func (f *Fleet) PreparePowerOff(ctx context.Context) error { return f.agent.PreparePowerOff(ctx) }

// StopUnits unloads all units of this machine and deletes their secrets. If Run has registered the
// machine, the machine leaves the registry. Otherwise StopUnits does not use the store.
func (f *Fleet) StopUnits(ctx context.Context) error { return f.agent.Shutdown(ctx) }

// RemoveContainers removes the containers that Compose services have kept, see [unit.Containers]. Call it
// after StopUnits if the machine leaves for ever.
func (f plumbing) RemoveContainers(ctx context.Context) error {
	if f.containers == nil {
		return nil
	}
	remove := func() error { return f.containers.RemoveContainers(ctx, func(string) bool { return true }) }
	err := remove()
	for errors.Is(err, unit.ErrInProgress) && wait.Sleep(ctx, time.Second) == nil {
		err = remove()
	}
	return err
}

// Close closes the connection to systemd. The units keep running.
func (f *Fleet) Close() {
	if f.services != nil {
		_ = f.services.Close()
	}
}
