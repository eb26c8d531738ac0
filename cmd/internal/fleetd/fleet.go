package fleetd

import (
	"context"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/engine"
	"github.com/strakeproject/strake/schedule/engine/enginemetrics"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
	"github.com/strakeproject/strake/unit/systemd"
)

// Config configures a Fleet.
type Config struct {
	Registry   *registry.Registry
	Machine    registry.Machine // from hostinfo.Read
	Units      systemd.Config
	TTL        time.Duration  // of the agent
	Interval   time.Duration  // of the engine
	Access     service.Access // to the API of this and other machines
	TokenLimit uint16
	Logger     *slog.Logger
}

// Fleet has the parts of fleet on one machine. The programs fleetd and strake run them.
type Fleet struct {
	Agent    *agent.Agent
	Engine   *engine.Engine
	API      *api.Server
	Journals api.JournalSource
	Metrics  *prometheus.Registry // served by API

	runner   unit.Runner
	services *systemd.Runner
}

// Open connects to systemd and creates the parts. It starts none of them.
func Open(ctx context.Context, cfg Config) (_ *Fleet, err error) {
	reg, m, log := cfg.Registry, cfg.Machine, cfg.Logger
	m.Version = version
	facts := withPodman(m.Facts, log)
	if m.Facts = facts(ctx); m.Facts["podman"] == "" {
		log.Info("this machine cannot run containers", "missing", quadlet.DefaultGenerator)
	}
	f := &Fleet{Metrics: prometheus.NewRegistry()}
	if f.services, err = systemd.Open(ctx, cfg.Units); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			f.Close()
		}
	}()
	if f.runner, err = quadlet.Open(ctx, quadlet.Config{Runner: f.services}); err != nil {
		return nil, err
	}
	f.Agent, err = agent.New(agent.Config{
		Registry: reg, Runner: f.runner, Machine: m, Facts: facts, TTL: cfg.TTL, SecretsDir: filepath.Join(cfg.Units.Dir, ".secrets"), Logger: log,
	})
	if err != nil {
		return nil, err
	}
	f.Journals = journals{m.ID, f.runner, reg, cfg.Access}
	if f.Engine, err = engine.New(engine.Config{Registry: reg, MachineID: m.ID, Interval: cfg.Interval, Journal: f.Journals, Logger: log}); err != nil {
		return nil, err
	}
	f.Metrics.MustRegister(enginemetrics.New(f.Engine), collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	f.API, err = api.NewServer(api.ServerConfig{
		Registry: reg, Version: version, TokenLimit: cfg.TokenLimit, Journal: f.Journals,
		Token: cfg.Access.Token, Ready: f.Agent.Joined(), Logger: log,
		Metrics: promhttp.HandlerFor(f.Metrics, promhttp.HandlerOpts{}),
	})
	return f, err
}

// withPodman returns a function that adds the current version of Podman to some facts. A known version
// stays while a package manager replaces the generator, because its loss would evict all containers.
func withPodman(facts map[string]string, log *slog.Logger) func(context.Context) map[string]string {
	var read time.Time // modification time of the generator whose version is in facts
	return func(ctx context.Context) map[string]string {
		info, err := os.Stat(quadlet.DefaultGenerator)
		if err != nil || info.ModTime().Equal(read) {
			return facts
		}
		version, err := quadlet.Version(ctx, quadlet.DefaultGenerator)
		if err != nil {
			log.Warn("failed to read the version of podman", "err", err)
			return facts
		}
		facts, read = maps.Clone(facts), info.ModTime()
		facts["podman"] = version
		return facts
	}
}

// Close closes the connection to systemd. The units keep running.
func (f *Fleet) Close() { _ = f.services.Close() }

// StopUnits unloads all units of this machine and deletes their secrets. It does not use the store. No
// other Fleet may be open.
func StopUnits(ctx context.Context) error {
	f, err := Open(ctx, Config{
		Registry: registry.New(nil, registry.Config{}), // an agent that has never run does not use it
		Machine:  registry.Machine{ID: "unregistered", Facts: map[string]string{}},
		Units:    systemd.Config{Dir: systemd.DefaultDir}, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return err
	}
	defer f.Close()
	return f.Agent.Shutdown(ctx)
}
