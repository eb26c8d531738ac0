package fleetd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/activation"
	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/strakeproject/strake/cmd/internal/build"
	"github.com/strakeproject/strake/cmd/internal/poweroff"
	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/schedule/fleet"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit/systemd"
)

// stopTimeout limits how long fleetd waits for its units with --stop-units-on-exit.
const stopTimeout = time.Minute

// process has what stays the same when the configuration is reloaded.
type process struct {
	args           []string
	stdout, stderr io.Writer
	signals        chan os.Signal // SIGHUP and SIGUSR1
	sockets        []*os.File     // of the API
}

// openSockets returns the sockets of the API. They stay open when the configuration is reloaded.
func openSockets() ([]*os.File, error) {
	if passed := activation.Files(true); len(passed) > 0 {
		return passed, nil
	}
	l, err := fleet.ListenSocket(fleet.DefaultSocket)
	if err != nil {
		return nil, err
	}
	defer l.Close()
	f, err := l.File()
	return []*os.File{f}, err
}

// listen returns a listener for each socket. When it is closed, the socket stays open.
func listen(sockets []*os.File) ([]net.Listener, error) {
	var listeners []net.Listener
	for _, f := range sockets {
		l, err := net.FileListener(f)
		if err != nil {
			return nil, fmt.Errorf("socket of the API: %w", err)
		}
		listeners = append(listeners, l)
	}
	return listeners, nil
}

// serve runs agent, engine and API. It returns the new settings after SIGHUP, and nil when ctx ends.
func (s *settings) serve(ctx context.Context, p *process) (next *settings, err error) {
	log := s.logger(p.stderr)
	store, err := s.etcd(log)
	if err != nil {
		return nil, err
	}
	defer store.Close()
	if err := checkAPI(ctx, store, s.EtcdKeyPrefix); err != nil {
		return nil, err
	}
	m, err := fleet.ThisMachine()
	if err != nil {
		return nil, err
	}
	if err := s.describe(&m); err != nil {
		return nil, err
	}
	remote, err := s.remoteAPI(log)
	if err != nil {
		return nil, err
	}
	listeners, err := listen(p.sockets)
	if err != nil {
		return nil, err
	}
	if s.Listen != "" {
		l, url, err := remote.listen(ctx, s.Listen, m.PublicIP)
		if err != nil {
			return nil, err
		}
		listeners, m.Endpoint = append(listeners, l), url
	}
	f, err := fleet.Open(ctx, fleet.Config{
		Registry: registry.New(store, registry.Config{
			Prefix: s.EtcdKeyPrefix, Timeout: 5 * seconds(s.EtcdRequestTimeout), SecretKey: s.secretKey, Logger: log,
		}),
		Systemd: systemd.Config{Dir: filepath.Clean(s.UnitsDirectory), User: s.SystemdUser, Logger: log},
		Machine: m, TTL: s.AgentTTL, Interval: seconds(s.EngineReconcileInterval),
		Heal: s.Heal, DisableEngine: s.DisableEngine, Token: remote.Token, TLS: remote.Client, TokenLimit: s.TokenLimit, Logger: log,
	})
	if err != nil {
		return nil, err
	}
	defer f.Close()

	running, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	tasks := []func(context.Context) error{
		func(ctx context.Context) error { return f.Run(ctx, listeners...) },
		func(ctx context.Context) error { return service.WatchdogFor(ctx, log, 0, f.Stalled) },
	}
	ended := make(chan error, len(tasks))
	for _, task := range tasks {
		go func() { ended <- task(running) }()
	}
	log.Info("fleetd started", "version", build.Version(), "machine", m.ID, "ip", m.PublicIP)
	service.Notify(log, daemon.SdNotifyReady)

	left := len(tasks)
	for waiting := true; waiting; {
		select {
		case <-ctx.Done():
			service.Notify(log, daemon.SdNotifyStopping)
			poweroff.Before(log, f.PreparePowerOff)
			waiting = false
		case received := <-p.signals:
			if received == syscall.SIGUSR1 {
				log.Info("Dumping server state")
				if err := dump(ctx, p.stdout, m.ID, f); err != nil {
					log.Error("failed to dump server state", "err", err)
				}
				continue
			}
			log.Info("Reloading configuration")
			var invalid error
			if next, invalid = p.load(); invalid != nil {
				log.Error("failed to reload configuration, the old one stays in effect", "err", invalid)
			}
			waiting = next == nil
		case err = <-ended: // for example because another machine has the same ID
			left--
			waiting = false
		}
	}
	cancel()
	for range left {
		err = errors.Join(err, <-ended)
	}
	if s.StopUnitsOnExit && next == nil {
		stopping, done := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
		defer done()
		err = errors.Join(err, f.StopUnits(stopping))
	}
	return next, err
}

// dump writes the states of all units of this machine as one line of JSON, with the names of fleet 1.0.
func dump(ctx context.Context, out io.Writer, machine string, f *fleet.Fleet) error {
	type unitState struct{ LoadState, ActiveState, SubState, MachineID, UnitHash, UnitName string }
	var server struct {
		Agent struct {
			Cache struct{ TargetStates map[string]record.State }
		}
		UnitStatePublisher struct{ Cache, ToPublish map[string]unitState }
		UnitStateGenerator struct{ Subscribed []string }
	}
	server.Agent.Cache.TargetStates = map[string]record.State{}
	server.UnitStatePublisher.Cache = map[string]unitState{}
	server.UnitStatePublisher.ToPublish = map[string]unitState{}
	server.UnitStateGenerator.Subscribed = []string{}
	states, err := f.States(ctx)
	if err != nil {
		return err
	}
	for _, s := range states {
		server.Agent.Cache.TargetStates[s.Name] = record.Loaded
		if s.Started {
			server.Agent.Cache.TargetStates[s.Name] = record.Launched
		}
		server.UnitStatePublisher.Cache[s.Name] = unitState{s.Load, s.Active, s.Sub, machine, s.Hash.String(), s.Name}
		server.UnitStateGenerator.Subscribed = append(server.UnitStateGenerator.Subscribed, s.Name)
	}
	return json.NewEncoder(out).Encode(server)
}

// checkAPI refuses a store without the v2 API. It does not wait for one that is away.
func checkAPI(ctx context.Context, store kv.Store, prefix string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if _, err := store.Get(ctx, prefix, kv.GetOptions{}); errors.Is(err, client.ErrNoV2) {
		return fmt.Errorf("%w; fleetd needs that API, so use the etcd of Strake", client.ErrNoV2)
	}
	return nil
}
