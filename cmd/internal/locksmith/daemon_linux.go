package locksmith

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/alecthomas/kong"
	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/cmd/internal/conffile"
	"github.com/strakeproject/strake/cmd/internal/goflags"
	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/login1"
	"github.com/strakeproject/strake/reboot/probe"
	"github.com/strakeproject/strake/reboot/updateengine"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/unit"
)

// daemon has the flags of locksmithd.
type daemon struct {
	globals
	Strategy           reboot.Strategy `env:"REBOOT_STRATEGY" default:"reboot" help:"etcd-lock, reboot, best-effort or off. The variable is REBOOT_STRATEGY."`
	RebootWindowStart  string          `env:"LOCKSMITHD_REBOOT_WINDOW_START,REBOOT_WINDOW_START" help:"Start of the window, such as 'Thu 04:00'."`
	RebootWindowLength string          `env:"LOCKSMITHD_REBOOT_WINDOW_LENGTH,REBOOT_WINDOW_LENGTH" help:"Length of the window, such as 1h30m."`
	RebootWindows      string          `help:"More windows: 'Mon-Fri 02:00/1h; Sat 22:00/6h'."`
	Timezone           string          `default:"Local" help:"Time zone of the windows, such as Europe/Berlin."`
	NeedRebootCommand  string          `help:"Shell command that succeeds if the machine needs a reboot."`
	RebootDelay        time.Duration   `default:"5m" help:"Time for users to log out."`
	TTL                time.Duration   `default:"1h" help:"Time after which the slot of a dead machine expires; 0 means never."`

	FleetSocket     string        `default:"/run/fleet.sock" help:"Socket of fleetd. If it exists, the machine is drained."`
	DrainCommand    string        `help:"Shell command to run before the reboot."`
	UndrainCommand  string        `help:"Shell command to run at each start, and after a cancelled reboot."`
	DrainTimeout    time.Duration `default:"10m" help:"Time after which the drain fails, and the reboot is cancelled."`
	RebootUndrained bool          `help:"Reboot even if the drain fails."`
	RetryInterval   time.Duration `default:"5m" help:"Time between a cancelled reboot and the next attempt."`

	HealthStates     []string      `default:"running,degraded" help:"Healthy results of systemctl is-system-running."`
	HealthCommand    string        `help:"Shell command that succeeds if the machine is healthy."`
	HealthURL        string        `help:"URL that returns status 200 if the machine is healthy."`
	HealthTimeout    time.Duration `default:"10m" help:"Time after which the machine is unhealthy. It keeps its slot."`
	ReleaseUnhealthy bool          `help:"Release the slot of an unhealthy machine."`
}

// Daemon runs locksmithd and returns its exit status.
func Daemon(args []string) int {
	for _, dir := range []string{"/etc/coreos", "/etc/flatcar", "/usr/share/coreos", "/usr/share/flatcar"} {
		if err := loadVariables(hostPath(dir + "/update.conf")); err != nil {
			fmt.Fprintln(os.Stderr, err) // the file may forbid reboots
			return 1
		}
	}
	goflags.UnsetEmptyVariables("REBOOT_")
	var d daemon
	return run("locksmithd", "Reboot this machine after updates, in turn with the others.", &d, &d.globals, args)
}

// loadVariables sets the variables of an optional file that are not set yet. It warns about the lines
// that it ignores, except for the variables of update_engine, which reads the same file.
func loadVariables(path string) error {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	lines, err := conffile.Parse(string(text), "#")
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	var known []string
	for _, flag := range kong.Must(&daemon{}, kong.DefaultEnvars("LOCKSMITHD")).Model.Flags {
		known = append(known, flag.Envs...)
	}
	values := map[string]string{}
	for _, line := range lines {
		warn := func(reason string) { fmt.Fprintf(os.Stderr, "%s: line %d: ignored: %s\n", path, line.Number, reason) }
		switch meant := unit.Suggest(line.Key, known); {
		case slices.Contains(known, line.Key):
			values[line.Key] = line.Value
		case line.Key == "" || strings.ContainsAny(line.Key, " \t"):
			warn("want KEY=VALUE")
		case meant != "":
			warn("unknown variable " + line.Key + ", did you mean " + meant + "?")
		case strings.HasPrefix(line.Key, "REBOOT_"), strings.HasPrefix(line.Key, "LOCKSMITHD_"):
			warn("unknown variable " + line.Key)
		}
	}
	for name, value := range values {
		// EnvironmentFile= of systemd may have set the variable from the same line, with its comment.
		rest, same := strings.CutPrefix(os.Getenv(name), value)
		if os.Getenv(name) == "" || same && strings.HasPrefix(strings.TrimSpace(rest), "#") {
			if err := os.Setenv(name, value); err != nil {
				return fmt.Errorf("%s: %s: %w", path, name, err)
			}
		}
	}
	return nil
}

// Config has the settings of locksmithd inside another program. All other flags have their defaults.
type Config struct {
	Store                         kv.Store
	Strategy                      reboot.Strategy
	Group, Windows, HealthCommand string
	// MayReboot runs before and after the drain. An error postpones the reboot.
	MayReboot probe.Func
	// Notify receives the messages for systemd, such as "STATUS=running".
	Notify func(state string)
	Logger *slog.Logger
}

// StatusFailed is the status after a cancelled reboot. All other statuses are a reboot.Phase.
const StatusFailed = "reboot failed, retrying"

// Coordinate runs locksmithd until ctx ends. With the strategy off, it returns at once.
func Coordinate(ctx context.Context, cfg Config) error {
	var d daemon
	if err := kong.ApplyDefaults(&d); err != nil {
		return err
	}
	d.Strategy, d.Group, d.RebootWindows, d.HealthCommand = cfg.Strategy, cfg.Group, cfg.Windows, cfg.HealthCommand
	return d.coordinate(ctx, cfg)
}

func (d *daemon) Run(ctx context.Context) error {
	store, err := d.store()
	if err != nil {
		return err
	}
	log := d.logger()
	return d.coordinate(ctx, Config{Store: store, MayReboot: probe.All(), Notify: func(state string) { service.Notify(log, state) }, Logger: log})
}

func (d *daemon) coordinate(ctx context.Context, host Config) error {
	log := host.Logger
	engine := updateengine.New(updateengine.Config{Notify: func(s updateengine.Status) { fmt.Fprintln(os.Stderr, s) }})
	cfg, err := d.config(host, engine)
	if err != nil {
		return err
	}
	state := &coordinatorFile{path: hostPath("/run/update-engine/coordinator.conf"), strategy: d.Strategy}
	cfg.Notify = func(p reboot.Phase) {
		host.Notify("STATUS=" + string(p))
		if err := state.write(p); err != nil {
			log.Warn("failed to write the coordinator file", "err", err)
		}
	}
	coordinator, err := reboot.NewCoordinator(cfg)
	if err != nil {
		return err
	}
	if d.Strategy == reboot.StrategyOff {
		host.Notify("READY=1")
		fmt.Fprintln(os.Stderr, `Reboot strategy is "off" - locksmithd is exiting.`)
		return coordinator.Run(ctx)
	}
	if state.locked, err = openLocked(state.path); err != nil {
		return fmt.Errorf("unable to become 'update coordinator': %w", err)
	}
	log.Info("locksmithd starting", "strategy", d.Strategy, "group", d.Group)
	host.Notify("READY=1") // before the health check, which waits for the end of the boot

	tasks, running := errgroup.WithContext(ctx)
	tasks.Go(func() error { return engine.Run(running) })
	tasks.Go(func() error { return service.Watchdog(running, log) })
	for running.Err() == nil {
		if err := coordinator.Run(running); running.Err() == nil {
			log.Error("reboot failed, retrying", "err", err, "in", d.RetryInterval)
			host.Notify("STATUS=" + StatusFailed)
		}
		select {
		case <-running.Done():
		case <-time.After(d.RetryInterval):
		}
	}
	if err := tasks.Wait(); ctx.Err() == nil {
		return err
	}
	log.Info("Received interrupt/termination signal - locksmithd is exiting.")
	return nil
}

func (d *daemon) config(host Config, engine *updateengine.Client) (cfg reboot.CoordinatorConfig, err error) {
	log := host.Logger
	machine := login1.Machine{Delay: d.RebootDelay, Logger: log}
	updates := []probe.Func{engine.NeedsReboot, probe.RebootRequired(hostPath("/"))}
	if d.NeedRebootCommand != "" {
		updates = append(updates, probe.Command(d.NeedRebootCommand))
	}
	health := []probe.Func{probe.Systemd(d.HealthStates...), probe.Command(d.HealthCommand)}
	if d.HealthURL != "" {
		health = append(health, probe.HTTP(d.HealthURL))
	}
	id, err := machineID()
	if err != nil {
		return cfg, err
	}
	cfg = reboot.CoordinatorConfig{
		Holder: id, Strategy: d.Strategy, Source: probe.Poll{Checks: updates, Wake: engine.Changed()},
		Announce: machine.Announce, Rebooter: machine, Logger: log,
		Clustered: func(ctx context.Context) bool {
			return probe.Command("systemctl is-active etcd etcd2 etcd-member | grep -qvx inactive")(ctx) == nil
		},
		Drain:        probe.All(host.MayReboot, probe.Command(d.DrainCommand), d.fleet((*api.Client).Drain, id), probe.NoUpgrade(hostPath("/")), host.MayReboot),
		Undrain:      probe.All(d.fleet((*api.Client).Undrain, id), probe.Command(d.UndrainCommand)),
		DrainTimeout: d.DrainTimeout, RebootUndrained: d.RebootUndrained,
		Ready: probe.All(health...), ReadyTimeout: d.HealthTimeout, ReleaseUnhealthy: d.ReleaseUnhealthy,
	}
	if cfg.Windows, err = d.windows(); err != nil {
		return cfg, err
	}
	cfg.Semaphore, err = reboot.NewSemaphore(reboot.SemaphoreConfig{Store: host.Store, Group: d.Group, TTL: d.TTL, Logger: log})
	return cfg, err
}

func (d *daemon) windows() (reboot.Windows, error) {
	if (d.RebootWindowStart == "") != (d.RebootWindowLength == "") {
		return nil, message("Either both or neither $REBOOT_WINDOW_START and $REBOOT_WINDOW_LENGTH must be set")
	}
	zone, badZone := time.LoadLocation(d.Timezone)
	windows, err := reboot.ParseWindows(d.RebootWindows, zone)
	if d.RebootWindowStart != "" {
		w, invalid := reboot.ParseWindow(d.RebootWindowStart, d.RebootWindowLength, zone)
		windows, err = append(windows, w), cmp.Or(err, invalid)
	}
	return windows, failed("parsing reboot window", cmp.Or(badZone, err))
}

// fleet returns a hook that calls a method of fleet's API, if the machine runs fleetd.
func (d *daemon) fleet(method func(*api.Client, context.Context, string) error, id string) probe.Func {
	return func(ctx context.Context) error {
		socket := hostPath(d.FleetSocket)
		if _, err := os.Stat(socket); err != nil {
			if probe.Systemd("initializing", "starting")(ctx) == nil {
				return errors.New("system is starting, and may still start fleetd")
			}
			return nil
		}
		fleet, err := api.NewClient(api.ClientConfig{Endpoint: "unix://" + socket, Timeout: fleetTimeout})
		if err != nil {
			return err
		}
		defer fleet.Close()
		return method(fleet, ctx, id)
	}
}

func rebootNow(ctx context.Context) error { return login1.Machine{}.Reboot(ctx) }

// coordinatorFile tells scripts which program reboots the machine. Its lock excludes a second one.
type coordinatorFile struct {
	path     string
	strategy reboot.Strategy
	locked   *os.File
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

func openLocked(path string) (*os.File, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o644)
	if err == nil && syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) != nil {
		f.Close()
		return nil, errors.New("file already locked")
	}
	return f, err
}
