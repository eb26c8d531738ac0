//go:build linux

package daemon

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/host/machineid"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/dataplane"
	"github.com/strakeproject/strake/overlay/nat"
	"github.com/strakeproject/strake/overlay/underlay"
)

// Config configures a Daemon. Store is required.
type Config struct {
	// Store holds the configs and the leases of the networks.
	Store kv.Store
	// Prefix is a directory of the store. Default: overlay.DefaultPrefix.
	Prefix string
	// Networks are the names of the networks to join below Prefix. Default: the one network at Prefix,
	// or all networks below it with WatchNetworks.
	Networks []string
	// WatchNetworks joins and leaves networks when their configs appear and disappear. Default: the
	// host never leaves a network.
	WatchNetworks bool
	// MachineID distinguishes hosts with the same public IP. Default: /etc/machine-id, if it exists.
	MachineID string
	// TTL is the time to live of a lease, and RenewMargin the time between its renewal and its expiry.
	// Default: 24 hours and 1 hour.
	TTL, RenewMargin time.Duration
	// Move leases a new subnet if another host takes this one. Default: the network fails.
	Move bool

	// SubnetFile is the file for the container runtime. Default: /run/flannel/subnet.env.
	SubnetFile string
	// SubnetDir has such a file, NAME.env, for each network below Prefix. Default: /run/flannel/networks.
	SubnetDir string
	// StateDir keeps the subnets over a reboot. Default: /var/lib/flannel.
	StateDir string
	// KeyFile has the private key for the backend wireguard. Default: one file for each network in StateDir.
	KeyFile string

	// Underlay selects the interface to the other hosts. Default: the interface of the default route.
	Underlay underlay.Options
	// Firewall selects the firewall rules. The Daemon sets its Name for each network. Default: no rules.
	Firewall nat.Config
	// Blackhole drops packets to subnets without a lease. Default: they take the default route.
	Blackhole bool
	// Backend replaces the data plane with its rules, see overlay.Config.Backend. Underlay.PublicIP is
	// then the address of the host. Default: the package dataplane.
	Backend func(overlay.NetworkConfig) (overlay.Backend, error)

	// NotifySocket is the value of $NOTIFY_SOCKET. systemd receives the readiness, the status, and the
	// files of the backend udp, which it keeps open during a restart. Default: no messages.
	NotifySocket string
	// Files are the files that systemd has kept, with their names. Run closes them. Default: none.
	Files []*os.File
	// Notify is called with each new status of a network, on the goroutine of this network. The name is
	// empty for the network at Prefix. Default: no calls.
	Notify func(name string, s overlay.Status)
	// Logger receives events and errors. Default: no logging.
	Logger *slog.Logger
}

// Daemon runs one goroutine for each network.
type Daemon struct {
	cfg     Config
	monitor *monitor
	files   *fileStore
}

// New returns a Daemon. It does nothing until Run is called.
func New(cfg Config) (*Daemon, error) {
	if cfg.Store == nil {
		return nil, errors.New("overlay daemon: Store is missing")
	}
	cfg.Prefix = cmp.Or(cfg.Prefix, overlay.DefaultPrefix)
	cfg.SubnetDir = cmp.Or(cfg.SubnetDir, "/run/flannel/networks")
	cfg.StateDir = cmp.Or(cfg.StateDir, "/var/lib/flannel")
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	return &Daemon{cfg: cfg, monitor: newMonitor(cfg), files: newFileStore(cfg)}, nil
}

// Run stays in the networks until ctx ends, and then returns the error of ctx. Without WatchNetworks, the
// first error of a network ends all of them. Devices and routes stay on the host. Call Run only once.
func (d *Daemon) Run(ctx context.Context) error {
	defer d.files.close()
	if d.cfg.MachineID == "" {
		d.cfg.MachineID, _ = machineid.Read("/") // a container may have none
	}
	if !d.cfg.WatchNetworks && len(d.cfg.Networks) == 0 {
		return d.join(ctx, "")
	}
	tasks, running := errgroup.WithContext(ctx)
	if d.cfg.WatchNetworks {
		d.followNetworks(running, tasks)
	} else {
		for _, name := range d.cfg.Networks {
			tasks.Go(func() error { return d.join(running, name) })
		}
	}
	return cmp.Or(tasks.Wait(), ctx.Err())
}

// ServeHTTP serves /healthz, /readyz, /metrics for Prometheus, and /status as text.
func (d *Daemon) ServeHTTP(w http.ResponseWriter, r *http.Request) { d.monitor.ServeHTTP(w, r) }

// followNetworks joins and leaves networks until ctx ends. A network that fails does not affect the
// others. It is joined again after the next change in the store.
func (d *Daemon) followNetworks(ctx context.Context, tasks *errgroup.Group) {
	type membership struct {
		leave context.CancelCauseFunc
		ended context.Context
	}
	d.monitor.notify("READY=1") // there may be no network to wait for
	joined := map[string]membership{}
	for names, err := range networkNames(ctx, d.cfg.Store, d.cfg.Prefix) {
		if err != nil {
			d.cfg.Logger.Warn("failed to list the networks, retrying", "err", err)
			continue
		}
		for name, m := range joined {
			if !slices.Contains(names, name) || m.ended.Err() != nil {
				m.leave(overlay.ErrLeave)
				<-m.ended.Done()
				delete(joined, name)
			}
		}
		d.removeOrphans(ctx, names)
		for _, name := range names {
			if _, ok := joined[name]; ok || len(d.cfg.Networks) > 0 && !slices.Contains(d.cfg.Networks, name) {
				continue
			}
			running, leave := context.WithCancelCause(ctx)
			ended, end := context.WithCancel(ctx)
			joined[name] = membership{leave, ended}
			tasks.Go(func() error {
				defer end()
				if err := d.join(running, name); err != nil && !errors.Is(err, context.Canceled) {
					d.cfg.Logger.Error("network failed", "network", name, "err", err)
				}
				return nil
			})
		}
	}
}

// join stays in one network until ctx ends. The name is empty for the network at Prefix.
func (d *Daemon) join(ctx context.Context, name string) error {
	prefix, files, log := kv.Join(d.cfg.Prefix, name), d.filesOf(name), d.cfg.Logger
	if name != "" {
		log = log.With("network", name)
	}
	backend := func(c overlay.NetworkConfig) (overlay.Backend, error) { return d.backend(name, c, log) }
	var publicIP netip.Addr // the data plane finds it out
	if d.cfg.Backend != nil {
		publicIP = d.cfg.Underlay.PublicIP
	}
	notify := func(s overlay.Status) {
		d.monitor.notifySystemd()
		if d.cfg.Notify != nil {
			d.cfg.Notify(name, s)
		}
	}
	network, err := overlay.New(overlay.Config{
		Store: d.cfg.Store, Prefix: prefix, Backend: backend, MachineID: d.cfg.MachineID, PublicIP: publicIP,
		SubnetFile: files.subnet, StateFile: files.state, IPMasq: d.cfg.Firewall.Masquerade,
		TTL: d.cfg.TTL, RenewMargin: d.cfg.RenewMargin, Move: d.cfg.Move,
		Notify: notify, Logger: log,
	})
	if err != nil {
		return err
	}
	d.monitor.networks.Store(prefix, network)
	defer d.monitor.networks.Delete(prefix)
	err = network.Run(ctx)
	if errors.Is(context.Cause(ctx), overlay.ErrLeave) {
		err = errors.Join(err, d.files.release(prefix))
	}
	return err
}

// backend returns the backend of a network. It does not change the host.
func (d *Daemon) backend(name string, c overlay.NetworkConfig, log *slog.Logger) (_ overlay.Backend, err error) {
	b := &trackedBackend{daemon: d, network: savedNetwork{kv.Join(d.cfg.Prefix, name), c}, path: d.filesOf(name).config}
	suffix := d.suffix(name)
	host := dataplane.Config{
		Underlay: d.cfg.Underlay, Blackhole: d.cfg.Blackhole, Keep: b.keep, Logger: log,
		KeyFile:  cmp.Or(d.cfg.KeyFile, filepath.Join(d.cfg.StateDir, "wgkey"+suffix)),
		Firewall: d.cfg.Firewall,
	}
	host.Firewall.Name = strings.TrimPrefix(suffix, "-")
	open := host.Backend
	if d.cfg.Backend != nil {
		open = d.cfg.Backend
	}
	if b.Backend, err = open(c); err != nil {
		return nil, err
	}
	return b, nil
}

// suffix is unique among the networks of all daemons of the host: "", "-blue", "-atomic.io-network".
func (d *Daemon) suffix(name string) string {
	return strings.ReplaceAll(strings.TrimPrefix(kv.Join(d.cfg.Prefix, name), overlay.DefaultPrefix), "/", "-")
}

// networkFiles are the paths of the files of one network.
type networkFiles struct{ subnet, state, config string }

func (d *Daemon) filesOf(name string) networkFiles {
	files := networkFiles{
		subnet: d.cfg.SubnetFile,
		state:  filepath.Join(d.cfg.StateDir, "subnet"+d.suffix(name)+".env"),
		config: filepath.Join(d.cfg.StateDir, "network"+d.suffix(name)+".json"),
	}
	if name != "" {
		files.subnet = filepath.Join(d.cfg.SubnetDir, name+".env")
	}
	return files
}

// networkNames yields the names of the networks in a directory of the store, and yields them again after
// each change, until ctx ends. The network "blue" has the config <prefix>/blue/config. After an
// error it retries.
func networkNames(ctx context.Context, store kv.Store, prefix string) iter.Seq2[[]string, error] {
	return func(yield func([]string, error) bool) {
		for dir, err := range kv.Follow(ctx, store, cmp.Or(prefix, overlay.DefaultPrefix)) {
			var names []string
			for _, network := range dir.Nodes {
				hasConfig := slices.ContainsFunc(network.Nodes, func(n kv.Node) bool { return kv.Base(n.Key) == "config" })
				if hasConfig && !kv.Hidden(network.Key) {
					names = append(names, kv.Base(network.Key))
				}
			}
			if !yield(names, err) {
				return
			}
		}
	}
}
