//go:build linux

package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/host/machineid"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/internal/sysupdate"
	"github.com/strakeproject/strake/reboot/login1"
	"github.com/strakeproject/strake/reboot/probe"
	"github.com/strakeproject/strake/reboot/updateengine"
)

// Config configures Run. Store is required.
type Config struct {
	// Store holds the semaphore.
	Store kv.Store
	// MachineID names this machine in the semaphore and for the Drainer. Default: /etc/machine-id.
	MachineID string
	// Root is the directory that contains the machine's /etc, /run and /var. It does not change which
	// machine reboots. Default: "/".
	Root string
	// Strategy says whether a reboot needs a slot. Default: reboot.StrategyLock.
	Strategy reboot.Strategy
	// Group is a group of machines with a semaphore of its own. Default: the group without a name.
	Group string
	// TTL is the time after which the slot of a dead machine expires. Negative: never. Default: 1 hour.
	TTL time.Duration
	// Windows are the times for reboots. Default: any time.
	Windows reboot.Windows
	// NeedRebootCommand is a shell command that succeeds if the machine needs a reboot. Default: only
	// update_engine and [probe.RebootRequired] ask for one.
	NeedRebootCommand string
	// RebootDelay is the time for users to log out. Negative: none. Default: 5 minutes.
	RebootDelay time.Duration
	// RetryInterval is the time between a cancelled reboot and the next attempt. Negative: none.
	// Default: 5 minutes.
	RetryInterval time.Duration

	// Workload admits the reboot, and must work again before the slot is released. Default: none.
	Workload reboot.Workload
	// Drainer moves work to other machines before the reboot. Default: none.
	Drainer Drainer
	// DrainCommand is a shell command that runs before Drainer.Drain, and UndrainCommand one that runs
	// after Drainer.Undrain. Default: none.
	DrainCommand, UndrainCommand string
	// DrainTimeout is the time after which the drain fails. Default: 10 minutes.
	DrainTimeout time.Duration
	// RebootUndrained reboots even if the drain fails. Default: the reboot is cancelled.
	RebootUndrained bool

	// HealthStates are the healthy results of "systemctl is-system-running". Default: running, degraded.
	HealthStates []string
	// HealthCommand is a shell command that succeeds if the machine is healthy. Default: none.
	HealthCommand string
	// HealthURL returns a status from 200 to 299 if the machine is healthy. Default: none.
	HealthURL string
	// HealthTimeout is the time after which the machine is unhealthy. Default: 10 minutes.
	HealthTimeout time.Duration
	// ReleaseUnhealthy releases the slot of an unhealthy machine, and an expired slot. Default: both cause a
	// [reboot.Halt].
	ReleaseUnhealthy bool

	// Notify is called with each new Status, on the goroutine of Run. The first call comes before any
	// waiting. Default: no calls.
	Notify func(Status)
	// NotifyUpdate is called with each signal of update_engine, on another goroutine. Default: the
	// signal is logged.
	NotifyUpdate func(updateengine.Status)
	// Logger receives events and errors. Default: no logging.
	Logger *slog.Logger
}

// Drainer moves work away from a machine. The Client of the package schedule/api is a Drainer.
type Drainer interface {
	// Drain returns when the work has left the machine.
	Drain(ctx context.Context, machineID string) error
	// Undrain lets the machine take work again. It must also succeed if the machine is not drained.
	Undrain(ctx context.Context, machineID string) error
}

// Status is the state of Run.
type Status struct {
	Phase reboot.Phase
	// Err is the reason why the reboot has failed in Phase, or nil. Run retries after RetryInterval.
	Err error
}

// String returns the phase, or "reboot failed, retrying".
func (s Status) String() string {
	if s.Err != nil {
		return "reboot failed, retrying"
	}
	return string(s.Phase)
}

// Run coordinates the reboots of this machine until ctx ends, and then returns nil. It fails if another
// coordinator runs on the machine, or the system bus disconnects. It is safe to call Run again then.
//
// With reboot.StrategyOff, Run tries once to release a slot of this machine, and returns without a call
// of Notify.
func Run(ctx context.Context, cfg Config) error {
	if err := cfg.setDefaults(); err != nil {
		return err
	}
	log := cfg.Logger
	engine := updateengine.New(updateengine.Config{Notify: cfg.NotifyUpdate})
	wiring, err := cfg.coordinator(engine)
	if err != nil {
		return err
	}
	// A machine on trial may reboot again at any time, so it keeps its slot. The trial has its own deadline.
	if image := (sysupdate.Image{Root: cfg.Root}); image.CheckBlessed(ctx) != nil {
		wiring.Ready, wiring.ReadyTimeout = probe.All(slowRetry(image.CheckBlessed), wiring.Ready), max(wiring.ReadyTimeout, 30*time.Minute)
	}
	state := &coordinatorFile{path: filepath.Join(cfg.Root, coordinatorPath), strategy: cfg.Strategy}
	var phase reboot.Phase
	wiring.Notify = func(p reboot.Phase) {
		phase = p
		cfg.Notify(Status{Phase: p})
		if err := state.write(p); err != nil {
			log.Warn("failed to write the coordinator file", "err", err)
		}
	}
	coordinator, err := reboot.NewCoordinator(wiring)
	if err != nil {
		return err
	}
	if cfg.Strategy == reboot.StrategyOff {
		return coordinator.Run(ctx)
	}
	if state.locked, err = openLocked(state.path); err != nil {
		return fmt.Errorf("unable to become 'update coordinator': %w", err)
	}
	defer func() { state.locked.Close() }() // write replaces the file
	log.Info("locksmithd starting", "strategy", cfg.Strategy, "group", cfg.Group)

	tasks, running := errgroup.WithContext(ctx)
	tasks.Go(func() error { return engine.Run(running) })
	for running.Err() == nil {
		if err := coordinator.Run(running); running.Err() == nil {
			log.Error("reboot failed, retrying", "err", err, "in", cfg.RetryInterval)
			cfg.Notify(Status{Phase: phase, Err: err})
		}
		_ = wait.Sleep(running, cfg.RetryInterval)
	}
	if err := tasks.Wait(); ctx.Err() == nil {
		return err
	}
	return nil
}

func (c *Config) setDefaults() (err error) {
	c.Root = cmp.Or(c.Root, "/")
	c.Strategy = cmp.Or(c.Strategy, reboot.StrategyLock)
	c.TTL = max(0, cmp.Or(c.TTL, time.Hour))
	c.RebootDelay = max(0, cmp.Or(c.RebootDelay, 5*time.Minute))
	c.RetryInterval = cmp.Or(c.RetryInterval, 5*time.Minute)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	if len(c.HealthStates) == 0 {
		c.HealthStates = []string{"running", "degraded"}
	}
	if c.Notify == nil {
		c.Notify = func(Status) {}
	}
	if c.NotifyUpdate == nil {
		c.NotifyUpdate = func(s updateengine.Status) { c.Logger.Info(s.String()) }
	}
	if c.MachineID == "" {
		c.MachineID, err = machineid.Read(c.Root)
	}
	return err
}

func (c *Config) coordinator(engine *updateengine.Client) (cfg reboot.CoordinatorConfig, err error) {
	log := c.Logger
	machine := login1.Machine{Delay: c.RebootDelay, Logger: log}
	updates := []probe.Func{engine.NeedsReboot, probe.RebootRequired(c.Root)}
	if c.NeedRebootCommand != "" {
		updates = append(updates, probe.Command(c.NeedRebootCommand))
	}
	health := []probe.Func{probe.Systemd(c.HealthStates...), probe.Command(c.HealthCommand)}
	if c.HealthURL != "" {
		health = append(health, probe.HTTP(c.HealthURL))
	}
	drain, undrain := probe.All(), probe.All()
	if c.Drainer != nil {
		drain = func(ctx context.Context) error { return c.Drainer.Drain(ctx, c.MachineID) }
		undrain = func(ctx context.Context) error { return c.Drainer.Undrain(ctx, c.MachineID) }
	}
	cfg = reboot.CoordinatorConfig{
		Holder: c.MachineID, Windows: c.Windows, Strategy: c.Strategy, Source: probe.Poll{Checks: updates, Wake: engine.Changed()},
		Announce: machine.Announce, Rebooter: machine, Logger: log,
		Withdrawn: func(ctx context.Context) bool {
			ctx, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			return engine.Withdrawn() && !slices.ContainsFunc(updates, func(needed probe.Func) bool { return needed(ctx) == nil })
		},
		Clustered: func(ctx context.Context) bool {
			return probe.Command("systemctl is-active etcd etcd2 etcd-member | grep -qvx inactive")(ctx) == nil
		},
		Drain:        probe.All(probe.Command(c.DrainCommand), drain, probe.NoUpgrade(c.Root)),
		Undrain:      probe.All(checkNoShutdown, undrain, probe.Command(c.UndrainCommand)),
		DrainTimeout: c.DrainTimeout, RebootUndrained: c.RebootUndrained,
		Ready: probe.All(health...), ReadyTimeout: c.HealthTimeout, ReleaseUnhealthy: c.ReleaseUnhealthy,
	}
	cfg.Semaphore, err = reboot.NewSemaphore(reboot.SemaphoreConfig{
		Store: c.Store, Group: c.Group, TTL: c.TTL, HaltOnFailure: !c.ReleaseUnhealthy, Workload: c.Workload, Logger: log,
	})
	return cfg, err
}

// slowRetry makes a costly check wait five seconds after a failure.
func slowRetry(check probe.Func) probe.Func {
	return func(ctx context.Context) error {
		err := check(ctx)
		if err != nil {
			_ = wait.Sleep(ctx, 5*time.Second)
		}
		return err
	}
}

// checkNoShutdown keeps a machine drained if Run starts again while the machine goes down.
func checkNoShutdown(ctx context.Context) error {
	if probe.Systemd("stopping")(ctx) == nil {
		return errors.New("system is stopping")
	}
	return ctx.Err()
}

const coordinatorPath = "run/update-engine/coordinator.conf"

// RemoveCoordinatorFile removes the file that Run leaves below Config.Root, unless a coordinator runs.
func RemoveCoordinatorFile(root string) error {
	path := filepath.Join(root, coordinatorPath)
	f, err := openLocked(path)
	if err != nil {
		return nil // it is in use, or this user has written none
	}
	defer f.Close()
	defer atomicfile.RemoveEmpty(filepath.Dir(path))
	return os.Remove(path)
}

// coordinatorFile tells scripts which program reboots the machine. Its lock excludes a second one.
type coordinatorFile struct {
	path     string
	strategy reboot.Strategy
	locked   *atomicfile.LockedFile
}

// write replaces the file with one that is already locked.
func (c *coordinatorFile) write(p reboot.Phase) error {
	state := map[reboot.Phase]reboot.Phase{ // locksmith has fewer states
		reboot.PhaseUnhealthy: "starting", reboot.PhaseWindow: "running", reboot.PhaseSlot: "reboot-planned", reboot.PhaseDraining: "reboot-planned",
	}[p]
	f, err := openLocked(c.path + ".new")
	if err != nil {
		return err
	}
	if err = f.Truncate(0); err == nil {
		_, err = fmt.Fprintf(f, "NAME=locksmithd\nSTRATEGY=%s\nSTATE=%s", c.strategy, cmp.Or(state, p))
	}
	if err == nil {
		if err = os.Rename(f.Name(), c.path); err == nil {
			f, c.locked = c.locked, f
		}
	}
	return errors.Join(err, f.Close())
}

func openLocked(path string) (*atomicfile.LockedFile, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, err
	}
	f, err := atomicfile.Lock(path, os.O_WRONLY|os.O_CREATE, 0o644)
	if errors.Is(err, atomicfile.ErrLocked) {
		return nil, errors.New("file already locked") // as locksmithd of CoreOS says
	}
	return f, err
}
