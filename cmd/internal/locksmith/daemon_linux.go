package locksmith

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"
	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/cmd/internal/conffile"
	"github.com/strakeproject/strake/cmd/internal/goflags"
	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/internal/text/usertext"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/host"
	"github.com/strakeproject/strake/reboot/login1"
	"github.com/strakeproject/strake/reboot/probe"
	"github.com/strakeproject/strake/reboot/updateengine"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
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
	HealthTimeout    time.Duration `default:"10m" help:"Time after which the machine is unhealthy, and all reboots halt."`
	ReleaseUnhealthy bool          `help:"Release the slot of an unhealthy or dead machine; never halt."`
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
	for _, flag := range kong.Must(&daemon{}, kong.DefaultEnvars("LOCKSMITHD"), kong.Vars{"program": "LOCKSMITHD"}).Model.Flags {
		known = append(known, flag.Envs...)
	}
	values := map[string]string{}
	for _, line := range lines {
		warn := func(reason string) { fmt.Fprintf(os.Stderr, "%s: line %d: ignored: %s\n", path, line.Number, reason) }
		switch meant := usertext.Suggest(line.Key, known); {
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

func (d *daemon) Run(ctx context.Context) error {
	cfg, err := d.config()
	if err != nil {
		return err
	}
	log := cfg.Logger
	if d.Strategy == reboot.StrategyOff {
		service.Notify(log, "READY=1")
		fmt.Fprintln(os.Stderr, `Reboot strategy is "off" - locksmithd is exiting.`)
		return host.Run(ctx, cfg)
	}
	// The service is ready before the health check, which waits for the end of the boot.
	cfg.Notify = func(s host.Status) { service.Notify(log, "READY=1\nSTATUS="+s.String()) }
	cfg.NotifyUpdate = func(s updateengine.Status) { fmt.Fprintln(os.Stderr, s) }
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return host.Run(ctx, cfg) })
	tasks.Go(func() error { return service.Watchdog(ctx, log) })
	if err := tasks.Wait(); err != nil {
		return err
	}
	log.Info("Received interrupt/termination signal - locksmithd is exiting.")
	return nil
}

func (d *daemon) config() (cfg host.Config, err error) {
	if d.TTL < 0 {
		return cfg, fmt.Errorf("reboot semaphore: TTL %v is less than a second", d.TTL)
	}
	const none = -1 // 0 selects the default in a host.Config
	cfg = host.Config{
		Root: hostPath("/"), Strategy: d.Strategy, Group: d.Group, NeedRebootCommand: d.NeedRebootCommand,
		TTL: cmp.Or(d.TTL, none), RebootDelay: cmp.Or(d.RebootDelay, none), RetryInterval: cmp.Or(d.RetryInterval, none),
		Drainer: fleetSocket(hostPath(d.FleetSocket)), DrainCommand: d.DrainCommand, UndrainCommand: d.UndrainCommand,
		DrainTimeout: d.DrainTimeout, RebootUndrained: d.RebootUndrained,
		HealthStates: d.HealthStates, HealthCommand: d.HealthCommand, HealthURL: d.HealthURL,
		HealthTimeout: d.HealthTimeout, ReleaseUnhealthy: d.ReleaseUnhealthy, Logger: d.logger(),
	}
	store, err := d.store()
	if err != nil {
		return cfg, err
	}
	cfg.Store, cfg.Workload = store, guard(store, d.overview)
	if cfg.MachineID, err = machineID(); err != nil {
		return cfg, err
	}
	cfg.Windows, err = d.windows()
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

// overview is empty on a machine without fleetd.
func (d *daemon) overview(ctx context.Context) (o record.Overview, err error) {
	err = fleetSocket(hostPath(d.FleetSocket)).call(ctx, func(fleet *api.Client) (err error) {
		o, err = fleet.Overview(ctx)
		return err
	})
	if err != nil && d.RebootUndrained { // a broken fleetd must not prevent the reboot
		return record.Overview{}, nil
	}
	return o, err
}

// fleetSocket drains through fleet's API at this path, if the machine runs fleetd.
type fleetSocket string

func (s fleetSocket) Drain(ctx context.Context, id string) error {
	return s.call(ctx, func(fleet *api.Client) error { return fleet.Drain(ctx, id) })
}

func (s fleetSocket) Undrain(ctx context.Context, id string) error {
	return s.call(ctx, func(fleet *api.Client) error { return fleet.Undrain(ctx, id) })
}

func (s fleetSocket) call(ctx context.Context, use func(*api.Client) error) error {
	if _, err := os.Stat(string(s)); err != nil {
		if probe.Systemd("initializing", "starting")(ctx) == nil {
			return errors.New("system is starting, and may still start fleetd")
		}
		return nil
	}
	fleet, err := api.NewClient(api.ClientConfig{Endpoint: "unix://" + string(s), Timeout: fleetTimeout})
	if err != nil {
		return err
	}
	defer fleet.Close()
	return use(fleet)
}

func rebootNow(ctx context.Context) error { return login1.Machine{}.Reboot(ctx) }
