//go:build linux

// Package parts wires the agent, the engine and the API of one machine to its Runner, its images and its pool.
// Package fleet offers the result to importers. Package node adds a NodeConfig, and uses the parts directly.
//
//	API ──── adapters of this package, such as puller and archiver ──┬── Runner: systemd, Podman, images
//	engine                                                           ├── copier: volumes between machines
//	Agent ───────────────────────────────────────────────────────────┴── keeper: the pool, copies, backups
package parts

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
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

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/engine"
	"github.com/strakeproject/strake/schedule/engine/enginemetrics"
	"github.com/strakeproject/strake/schedule/internal/access/session"
	"github.com/strakeproject/strake/schedule/internal/data/copies"
	"github.com/strakeproject/strake/schedule/internal/data/pool"
	"github.com/strakeproject/strake/schedule/internal/data/transfer"
	"github.com/strakeproject/strake/schedule/internal/machine/activity"
	"github.com/strakeproject/strake/schedule/internal/machine/hostinfo"
	"github.com/strakeproject/strake/schedule/internal/parts/agentparts"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/parts/engineparts"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/status/outdated"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
	"github.com/strakeproject/strake/unit/systemd"
)

// Version is the version of fleet that the API reports.
const Version = "1.0.0"

// Config is documented as fleet.Config.
type Config struct {
	Registry      *registry.Registry
	Machine       record.Machine
	Runner        unit.Runner
	Systemd       systemd.Config
	SecretsDir    string
	TTL           time.Duration
	Interval      time.Duration
	Heal          bool
	DisableEngine bool
	Token         string
	TLS           *tls.Config
	TokenLimit    uint16
	Collectors    []prometheus.Collector
	Logger        *slog.Logger
}

func (c *Config) records() *recordstore.Registry { return (*recordstore.Registry)(c.Registry) }

// Set has the parts of one machine. Its methods are safe for concurrent use.
type Set struct {
	// Agent and API are immutable after Open.
	Agent Agent
	API   *api.Server

	cfg      Config
	node     NodeConfig
	engine   *engine.Engine
	copier   *transfer.Copier
	peers    *http.Client    // for the images of other machines; nil without NodeConfig.ShareImages
	services *systemd.Runner // nil with the caller's Runner

	containers unit.Containers // Config.Runner, or nil if it runs no containers
	podman     *quadlet.Runner // Config.Runner, or nil if it has another type
	images     imageStore      // of podman; nil without it
	imageCache recordstore.ImageCache

	pool          *pool.Pool // nil without NodeConfig.Pool, as is keeper
	keeper        *copies.Keeper
	poolIsDeleted atomic.Bool

	relays   relays
	commands commandCounts
	confined atomic.Pointer[Confinement] // nil before Confine

	jobsDir, timersDir string // empty with the caller's Runner
}

// Agent is an agent.Agent, together with its methods for the other parts of a machine.
type Agent interface {
	Run(context.Context) error
	Joined() <-chan struct{}
	Stalled() error
	PreparePowerOff(context.Context) error
	Shutdown(context.Context) error

	Registration() *recordstore.Registration
	RunAlone(context.Context)
	WaitingAlone() []record.Finding
	Resume(context.Context)
	ActiveUnits(context.Context) ([]record.Unit, error)
	Conditions(context.Context) record.Conditions
	LastOutdated() time.Time
	SetTTL(time.Duration)
	Withdraw(on bool)
}

// imageStore has the images of this machine.
type imageStore interface {
	Build(context.Context, unit.Build, podmanhost.BuildOptions) (id string, _ error)
	SweepBuilds(context.Context) error
	LoadImages(ctx context.Context, archive io.Reader) (unit.Images, error)
	Export(ctx context.Context, id string, save func(dir string) error) error

	HasImage(ctx context.Context, id string) bool
	HoldImage(ctx context.Context, name, id string) (unit.Image, error)
	CopyImage(context.Context, unit.Image) error
	KeepCopy(ctx context.Context, image unit.Image, id string) error
	ServeImage(http.ResponseWriter, *http.Request)
	IsDiskLow() bool
	MakeRoom(context.Context) error

	UsePeers(urls func(context.Context) ([]string, error), client *http.Client)
	UseBackups(read func(ctx context.Context, id string, load func(io.Reader) error) error)
	UseSpares(spares func(context.Context) ([]string, error), lost func(context.Context, string))
	ReportMends(func(context.Context, string, error))
}

// Open creates the parts. It starts none of them, and does not use the store.
func Open(ctx context.Context, cfg Config, node NodeConfig) (*Set, error) {
	if cfg.Registry == nil {
		return nil, errors.New("fleet config: Registry is missing")
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	f := &Set{cfg: cfg, node: node}
	if err := f.open(ctx); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

func (f *Set) open(ctx context.Context) (err error) {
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
		f.images = friend.Of(f.podman)
		f.images.UseSpares(f.spareImages, f.reportLostImage)
		f.images.ReportMends(f.reportMendedImage)
	}
	if f.node.ShareImages {
		f.peers = &http.Client{Transport: transport}
		if f.podman != nil {
			f.images.UsePeers(f.peerURLs, f.peers)
		}
	}
	f.copier = transfer.New((*recordstore.Registry)(reg), cfg.Runner, cfg.Machine.ID, transport)
	if f.node.Pool != nil {
		if err := f.openPool(ctx, transport); err != nil {
			return err
		}
	}
	a, err := agent.New(agent.Config{
		Registry: reg, Runner: cfg.Runner, Machine: cfg.Machine, TTL: cfg.TTL, Heal: cfg.Heal, SecretsDir: cfg.SecretsDir, Logger: log,
		Host: f.agentParts(),
	})
	if err != nil {
		return err
	}
	f.Agent = friend.Of(a)
	f.engine, err = engine.New(engine.Config{
		Registry: reg, MachineID: cfg.Machine.ID, Interval: cfg.Interval, Journal: f, Logger: log,
		Host: engineparts.Config{Registration: f.Agent.Registration, Images: puller{f}, Visits: f.node.Visits},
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
	f.API, err = api.NewServer(api.ServerConfig{
		Registry: reg, Version: Version, TokenLimit: cfg.TokenLimit, Journal: f,
		Token: cfg.Token, Ready: f.Joined(), Executor: executor{f}, Logger: log,
		Backend: backend.Sources{
			Images:   puller{f},
			Builder:  f.newBuilder(),
			Runner:   cfg.Runner,
			Archives: archiver{f},
			Backups:  backupLister{f},
			Sizes:    f.sizeSource(),
			Findings: f.node.Findings,
			Outdated: f.findOutdated,

			RetryOrders: f.node.RetryOrders,
		},
		Loader:  imageLoader{f},
		Metrics: promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}),
	})
	return err
}

// agentParts completes NodeConfig.Agent. Call it after openPool.
func (f *Set) agentParts() agentparts.Config {
	parts := f.node.Agent
	parts.JobsDir = f.jobsDir
	parts.TimersDir = f.timersDir
	parts.Conditions = f.hostConditions
	parts.Barrier = f.barrier
	parts.CheckSlice = func() string { return f.confinement().Slice }
	if f.node.Pool != nil {
		parts.Pool = f.keeper
	}
	if f.node.MoveVolumes {
		parts.Copier = f.copier
	}
	if f.services != nil {
		parts.Fencer = f.services
		parts.Activity = hostinfo.Activity
		parts.FreeMemory = hostinfo.FreeMemory
	}
	if f.podman != nil {
		containers := friend.Of(f.podman)
		parts.Slots = containers
		parts.Activity = func(service string) (activity.Sample, error) {
			return hostinfo.Activity(containers.RunningService(service))
		}
	}
	return parts
}

func (f *Set) openSystemd(ctx context.Context) (err error) {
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
		Overlay:  f.node.Overlay,
		Address:  cfg.Machine.PublicIP,
		Deploys:  deploys{f},
	})
	return err
}

// Run runs the agent and the engine, and serves the API on the listeners. Each client of the API controls
// the cluster. Run waits for a store that is away. It returns nil when ctx ends, and an error if a
// listener fails or another process takes the ID of this machine. The units keep running. Call it once.
func (f *Set) Run(ctx context.Context, listeners ...net.Listener) error {
	defer f.relays.close()
	tasks, ctx := errgroup.WithContext(ctx)
	if f.services != nil {
		go session.EndOrphans(f.cfg.Machine.ID) // a process on a hung disk can block it
	}
	if f.node.DisableAgent {
		tasks.Go(func() error { <-ctx.Done(); return nil })
	} else {
		tasks.Go(func() error { return f.Agent.Run(ctx) })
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
		tasks.Go(func() error { return f.API.Serve(ctx, l) })
	}
	return tasks.Wait()
}

// Joined returns a channel that is closed when Run has registered the machine. Until then the API
// responds with status 503.
func (f *Set) Joined() <-chan struct{} {
	if f.node.DisableAgent {
		closed := make(chan struct{})
		close(closed)
		return closed
	}
	return f.Agent.Joined()
}

// LastOutdated returns when the states that this machine has published were last out of date. Without an agent, it is zero.
func (f *Set) LastOutdated() time.Time {
	if f.node.DisableAgent {
		return time.Time{}
	}
	return f.Agent.LastOutdated()
}

func (f *Set) findOutdated(ctx context.Context) (map[string]string, error) {
	found := map[string]string{}
	if f.node.Outdated != nil {
		others, err := f.node.Outdated(ctx)
		if err != nil {
			return nil, err
		}
		maps.Copy(found, others)
	}
	own := outdated.Await(ctx, func() string {
		asked := time.Now()
		if f.LastOutdated().Before(asked) {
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
func (f *Set) Err() (err error) {
	if f.services != nil {
		_, err = f.services.States(context.Background()) // does not wait
	}
	if f.podman != nil {
		err = cmp.Or(err, f.podman.Err())
	}
	return cmp.Or(err, f.Agent.Stalled())
}

func (f *Set) hostConditions(ctx context.Context) record.Conditions {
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
	if f.node.Agent.Conditions != nil {
		maps.Copy(all, f.node.Agent.Conditions(ctx))
	}
	return all
}

// Volumes serves the files of the volumes that are moving away from this machine, and the snapshots of its pool,
// at [transfer.Path]. It checks no credentials: serve it only behind mutual TLS.
func (f *Set) Volumes() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("group") && f.keeper != nil {
			f.keeper.ServeHTTP(w, r)
		} else {
			f.copier.ServeHTTP(w, r)
		}
	})
}

// States returns the states of the units on this machine. It needs no store.
func (f *Set) States(ctx context.Context) ([]unit.State, error) { return f.cfg.Runner.States(ctx) }

// Forwards yields the private addresses of the running containers, and again after each change. With another Runner than
// a [quadlet.Runner] it yields nothing.
func (f *Set) Forwards(ctx context.Context) iter.Seq[[]podmanhost.Forward] {
	if f.podman != nil {
		return friend.Of(f.podman).Forwards(ctx)
	}
	return func(func([]podmanhost.Forward) bool) {}
}

// SetTimers replaces Config.TTL and Config.Interval. No unit restarts or moves for that.
func (f *Set) SetTimers(ttl, interval time.Duration) {
	f.Agent.SetTTL(ttl)
	friend.Of(f.engine).SetInterval(interval)
}

// RemoveContainers removes the containers that Compose services have kept, see [unit.Containers]. Call it
// after StopUnits if the machine leaves for ever.
func (f *Set) RemoveContainers(ctx context.Context) error {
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
func (f *Set) Close() {
	if f.services != nil {
		_ = f.services.Close()
	}
}
