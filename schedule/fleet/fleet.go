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
	"context"
	"crypto/tls"
	"iter"
	"log/slog"
	"net"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/machine/hostinfo"
	"github.com/strakeproject/strake/schedule/internal/parts"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/systemd"
)

// Version is the version of fleet that this package is compatible with.
const Version = parts.Version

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
	// TokenLimit is the number of entries in one page of a list. Default: [api.DefaultTokenLimit].
	TokenLimit uint16
	// Collectors add to /metrics, which has the metrics of the engine and of the process.
	Collectors []prometheus.Collector
	// Logger gets the messages of all parts. Default: no logging.
	Logger *slog.Logger
}

// ThisMachine returns the default of Config.Machine: the ID, address, capacity and facts of this machine. It fails if
// the machine has no ID. The address is the zero Addr if there is no route to other networks.
func ThisMachine() (record.Machine, error) { return hostinfo.Read() }

// Fleet has the parts of fleet on one machine. Its methods are safe for concurrent use.
type Fleet struct{ parts *parts.Set }

// Open creates the parts. It starts none of them, and does not use the store. Volumes and images do not travel between
// machines, units with Copies= fail to load, and a boot needs a quorum: package node adds all that.
func Open(ctx context.Context, cfg Config) (*Fleet, error) {
	set, err := parts.Open(ctx, parts.Config(cfg), parts.NodeConfig{})
	if err != nil {
		return nil, err
	}
	return &Fleet{set}, nil
}

// Run runs the agent and the engine, and serves the API on the listeners. Each client of the API controls
// the cluster. Run waits for a store that is away. It returns nil when ctx ends, and an error if a
// listener fails or another process takes the ID of this machine. The units keep running. Call it once.
func (f *Fleet) Run(ctx context.Context, listeners ...net.Listener) error {
	return f.parts.Run(ctx, listeners...)
}

// Joined returns a channel that is closed when Run has registered the machine. Until then the API
// responds with status 503.
func (f *Fleet) Joined() <-chan struct{} {
	return f.parts.Joined()
}

// Stalled returns an error while the agent hangs, see [agent.Agent.Stalled]. Use it for a watchdog.
func (f *Fleet) Stalled() error {
	return f.parts.Agent.Stalled()
}

// API returns the server of the API, for a mux of your own.
func (f *Fleet) API() *api.Server {
	return f.parts.API
}

// States returns the states of the units on this machine. It needs no store.
func (f *Fleet) States(ctx context.Context) ([]unit.State, error) {
	return f.parts.States(ctx)
}

// Journal implements [api.JournalSource] for all machines. It asks the API of the machine that has the
// journal.
func (f *Fleet) Journal(ctx context.Context, machine, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	return f.parts.Journal(ctx, machine, name, opts)
}

// Usage implements [unit.Meter] for the units on this machine. It needs no store. If Config.Runner is no
// Meter, the error is [errors.ErrUnsupported].
func (f *Fleet) Usage(ctx context.Context) (map[string]unit.Usage, error) {
	return f.parts.Usage(ctx)
}

// PreparePowerOff is [agent.Agent.PreparePowerOff]. The engine and the API keep running.
func (f *Fleet) PreparePowerOff(ctx context.Context) error {
	return f.parts.Agent.PreparePowerOff(ctx)
}

// StopUnits unloads all units of this machine and deletes their secrets. If Run has registered the
// machine, the machine leaves the registry. Otherwise StopUnits does not use the store.
func (f *Fleet) StopUnits(ctx context.Context) error {
	return f.parts.Agent.Shutdown(ctx)
}

// Close closes the connection to systemd. The units keep running.
func (f *Fleet) Close() { f.parts.Close() }
