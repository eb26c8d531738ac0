package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/engine"
	"github.com/strakeproject/strake/schedule/engine/enginemetrics"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit/process"
)

// apiPort is the port of the fleet API on each machine.
const apiPort = "49153"

// machine simulates one machine. While it is on, it runs in this process:
//
//   - an agent with a process.Runner for the units of the cluster
//   - an engine, an overlay network, a reboot coordinator and the fleet API
//   - a second process.Runner for the units in the machine's cloud-config
//
// All of them share one client of the key-value store.
type machine struct {
	machineConfig
	id       string
	dir      string
	log      *slog.Logger
	net      *network
	journals api.JournalSource
	onReboot func(*machine) // called to reboot the machine
	onReady  func(*machine) // called when the machine has joined the cluster

	etcd *etcd // nil while stopped, and on machines without a member

	needReboot chan struct{} // capacity 1; has an element if a reboot is necessary

	mu      sync.Mutex
	session *session // nil while the machine is off
}

// session contains everything that runs on a machine between boot and halt.
type session struct {
	cancel  context.CancelFunc
	tasks   sync.WaitGroup
	store   *client.Client
	units   *process.Runner // units of the cluster
	own     *process.Runner // units of the machine's cloud-config
	agent   *agent.Agent
	network *overlay.Network
}

func newMachine(mc machineConfig, dir string, journals api.JournalSource, log *slog.Logger) (*machine, error) {
	m := &machine{
		machineConfig: mc, dir: filepath.Join(dir, mc.name), journals: journals, net: newNetwork(),
		log: log.With("machine", mc.name), needReboot: make(chan struct{}, 1),
	}
	if err := os.MkdirAll(m.dir, 0o755); err != nil {
		return nil, err
	}
	var err error
	m.id, err = machineID(filepath.Join(m.dir, "machine-id"))
	return m, err
}

// boot starts the services of the machine. It does not wait until the machine has
// joined the cluster.
func (m *machine) boot(ctx context.Context) (err error) {
	m.net.connect()
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	s := &session{cancel: cancel}
	defer func() {
		if err != nil {
			err = fmt.Errorf("%s: %w", m.name, err)
			s.end()
		}
	}()
	fleet := m.CoreOS.Fleet
	s.store, err = client.New(client.Config{
		Endpoints: strings.Split(fleet.Lookup("FLEET_ETCD_SERVERS"), ","),
		Timeout:   time.Second,
		Transport: &http.Transport{DialContext: m.net.dial, MaxIdleConnsPerHost: 16},
		Logger:    m.log,
	})
	if err != nil {
		return err
	}
	if s.units, err = m.runner(ctx, "units"); err != nil {
		return err
	}
	if s.own, err = m.runner(ctx, "own"); err != nil {
		return err
	}
	if err := m.startFleet(ctx, s); err != nil {
		return err
	}
	if err := m.startLocksmith(ctx, s); err != nil {
		return err
	}
	for _, u := range m.CoreOS.Units {
		if err := m.startOwn(ctx, s, u.Name, u.Content); err != nil {
			return err
		}
	}
	if err := m.startFlannel(ctx, s); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.session = s
	return nil
}

func (m *machine) runner(ctx context.Context, name string) (*process.Runner, error) {
	return process.Open(ctx, process.Config{
		Dir: filepath.Join(m.dir, name), MachineID: m.id, Hostname: m.Hostname, Logger: m.log,
	})
}

// startFleet starts the parts of fleetd: agent, engine and API.
func (m *machine) startFleet(ctx context.Context, s *session) error {
	fleet := m.CoreOS.Fleet
	ttl, err := time.ParseDuration(option(fleet, "FLEET_AGENT_TTL", "30s"))
	if err != nil {
		return fmt.Errorf("agent-ttl: %w", err)
	}
	interval, err := time.ParseDuration(option(fleet, "FLEET_ENGINE_RECONCILE_INTERVAL", "2") + "s")
	if err != nil {
		return fmt.Errorf("engine-reconcile-interval: %w", err)
	}
	reg := registry.New(s.store, registry.Config{Timeout: 2 * time.Second, Logger: m.log})
	s.agent, err = agent.New(agent.Config{
		Registry: reg, Runner: s.units, TTL: ttl, Logger: m.log,
		Machine: registry.Machine{
			ID: m.id, PublicIP: m.ip, Metadata: pairs(fleet.Lookup("FLEET_METADATA")), Version: "strake", Identity: m.id,
		},
	})
	if err != nil {
		return err
	}
	eng, err := engine.New(engine.Config{Registry: reg, MachineID: m.id, Interval: interval, Journal: m.journals, Logger: m.log})
	if err != nil {
		return err
	}
	metrics := prometheus.NewRegistry()
	metrics.MustRegister(enginemetrics.New(eng))
	server, err := api.NewServer(api.ServerConfig{
		Registry: reg, Journal: m.journals, Metrics: promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}),
	})
	if err != nil {
		return err
	}
	l, err := listen(ctx, func() (net.Listener, error) {
		return net.Listen("tcp", net.JoinHostPort(m.ip.String(), apiPort))
	})
	if err != nil {
		return err
	}
	s.run(ctx, m.log, "fleet API", func(ctx context.Context) error { return server.Serve(ctx, m.net.wrap(l)) })
	s.run(ctx, m.log, "agent", s.agent.Run)
	s.run(ctx, m.log, "engine", eng.Run)
	return nil
}

// startFlannel writes the network configuration of the cloud-config to the store,
// and joins the overlay network.
func (m *machine) startFlannel(ctx context.Context, s *session) error {
	flannel := m.CoreOS.Flannel
	publicIP, err := netip.ParseAddr(option(flannel, "FLANNELD_PUBLIC_IP", m.ip.String()))
	if err != nil {
		return fmt.Errorf("flannel public-ip: %w", err)
	}
	s.network, err = overlay.New(overlay.Config{
		Store: s.store, Prefix: flannel.Lookup("FLANNELD_ETCD_PREFIX"),
		PublicIP: publicIP, MachineID: m.id, Logger: m.log,
		SubnetFile: filepath.Join(m.dir, "subnet.env"),
		Backend: func(c overlay.NetworkConfig) (overlay.Backend, error) {
			if c.BackendType != "alloc" {
				return nil, fmt.Errorf("backend %q needs root; this example supports only alloc", c.BackendType)
			}
			return overlay.Alloc{MTU: 1500}, nil
		},
	})
	if err != nil {
		return err
	}
	keys, err := flannelKeys(m.CoreOS.Units)
	if err != nil {
		return err
	}
	s.run(ctx, m.log, "overlay network", func(ctx context.Context) error {
		for _, k := range keys {
			if err := m.restart(ctx, "set "+k.key, func(ctx context.Context) error {
				_, err := s.store.Set(ctx, k.key, k.value, kv.SetOptions{})
				return err
			}); err != nil {
				return err
			}
		}
		return s.network.Run(ctx)
	})
	return nil
}

// startLocksmith starts the reboot coordinator. After a reboot, the coordinator
// waits until the agent has joined, and then releases its slot of the reboot
// semaphore.
func (m *machine) startLocksmith(ctx context.Context, s *session) error {
	if m.CoreOS.Update.RebootStrategy != "etcd-lock" {
		return nil
	}
	sem, err := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: s.store, Logger: m.log})
	if err != nil {
		return err
	}
	c, err := reboot.NewCoordinator(reboot.CoordinatorConfig{
		Semaphore: sem, Source: m, Rebooter: m, Holder: m.id, Logger: m.log,
		Ready: func(ctx context.Context) error {
			if err := await(ctx, s.agent.Joined()); err != nil {
				return err
			}
			m.onReady(m)
			return nil
		},
		Drain: s.agent.Shutdown,
	})
	if err != nil {
		return err
	}
	s.run(ctx, m.log, "reboot coordinator", func(ctx context.Context) error {
		return m.restart(ctx, "reboot coordinator", c.Run)
	})
	return nil
}

// startOwn starts a unit that is defined in the machine's cloud-config.
func (m *machine) startOwn(ctx context.Context, s *session, name, content string) error {
	if content == "" {
		return nil // a service such as fleet.service, which boot starts itself
	}
	u, err := parseUnit(name, []byte(content))
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if err := s.own.Load(ctx, u); err != nil {
		return err
	}
	return s.own.Start(ctx, name)
}

// WaitNeedReboot implements reboot.UpdateSource. It puts the element back into
// needReboot, because the reboot may fail and must then be tried again.
func (m *machine) WaitNeedReboot(ctx context.Context) error {
	if err := await(ctx, m.needReboot); err != nil {
		return err
	}
	select {
	case m.needReboot <- struct{}{}:
	default: // needReboot has a new element already
	}
	return nil
}

// Reboot implements reboot.Rebooter.
func (m *machine) Reboot(context.Context) error {
	select {
	case <-m.needReboot:
	default:
	}
	m.onReboot(m)
	return nil
}

// halt powers the machine off. It does not stop the services cleanly.
func (m *machine) halt() {
	m.mu.Lock()
	s := m.session
	m.session = nil
	m.mu.Unlock()
	m.net.disconnect()
	if s != nil {
		s.end()
	}
}

// running returns the current session, or an error while the machine is off.
func (m *machine) running() (*session, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.session == nil {
		return nil, fmt.Errorf("machine %s is off", m.name)
	}
	return m.session, nil
}

// run runs the function f in the background and logs its error.
func (s *session) run(ctx context.Context, log *slog.Logger, what string, f func(context.Context) error) {
	s.tasks.Go(func() {
		if err := f(ctx); err != nil && ctx.Err() == nil && !errors.Is(err, context.Canceled) {
			log.Error(what+" failed", "err", err)
		}
	})
}

// restart runs the function f again after each failure, like systemd with
// Restart=on-failure. f can fail because the store has no leader.
func (m *machine) restart(ctx context.Context, what string, f func(context.Context) error) error {
	for {
		err := f(ctx)
		if err == nil || ctx.Err() != nil {
			return err
		}
		m.log.Warn(what+" failed, restarting", "err", err)
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// end kills all units and stops all services of the session.
func (s *session) end() {
	s.cancel()
	for _, r := range []*process.Runner{s.units, s.own} {
		if r != nil {
			r.Kill()
		}
	}
	s.tasks.Wait()
}

func await(ctx context.Context, c <-chan struct{}) error {
	select {
	case <-c:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
