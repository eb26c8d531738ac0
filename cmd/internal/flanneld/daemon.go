package flanneld

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/dataplane"
	"github.com/strakeproject/strake/overlay/nat"
	"github.com/strakeproject/strake/overlay/underlay"
)

// globals are the flags that all commands have.
type globals struct {
	EtcdEndpoints string `env:"FLANNELD_ETCD_ENDPOINTS" default:"http://127.0.0.1:4001,http://127.0.0.1:2379" placeholder:"URLS" help:"URLs of etcd, separated by commas."`
	EtcdPrefix    string `env:"FLANNELD_ETCD_PREFIX" default:"/coreos.com/network" placeholder:"KEY" help:"Directory of the network in etcd."`
	EtcdKeyfile   string `env:"FLANNELD_ETCD_KEYFILE" placeholder:"PATH" help:"Key of the TLS client certificate for etcd."`
	EtcdCertfile  string `env:"FLANNELD_ETCD_CERTFILE" placeholder:"PATH" help:"TLS client certificate for etcd."`
	EtcdCafile    string `env:"FLANNELD_ETCD_CAFILE" placeholder:"PATH" help:"Certificate authorities of etcd. Default: the system's."`
	EtcdUsername  string `env:"FLANNELD_ETCD_USERNAME" placeholder:"NAME" help:"User name for etcd."`
	EtcdPassword  string `env:"FLANNELD_ETCD_PASSWORD" placeholder:"PASSWORD" help:"Password for etcd."`
	SubnetFile    string `short:"f" env:"FLANNELD_SUBNET_FILE" default:"/run/flannel/subnet.env" help:"File for the container runtime."`
	SubnetDir     string `env:"FLANNELD_SUBNET_DIR" default:"/run/flannel/networks" help:"Directory with such a file for each of --networks."`
}

// statusSocket returns the abstract Unix socket on which the daemon reports its state.
func (f *globals) statusSocket() string { return "@flanneld" + kv.Clean(f.EtcdPrefix) }

// open returns the client of the store.
func (f *globals) open(log *slog.Logger) (*client.Client, error) {
	tls, err := client.TLSFiles{CertFile: f.EtcdCertfile, KeyFile: f.EtcdKeyfile, CAFile: f.EtcdCafile}.Config()
	if err != nil {
		return nil, err
	}
	return client.New(client.Config{
		Endpoints: strings.Split(f.EtcdEndpoints, ","), Username: f.EtcdUsername, Password: f.EtcdPassword, TLS: tls, Logger: log,
	})
}

// runCmd has the flags of the daemon.
type runCmd struct {
	Iface         []string     `env:"FLANNELD_IFACE" placeholder:"NAME" help:"Interface to the other hosts, by name or address. Default: the interface of the default route."`
	IfaceRegex    []string     `env:"FLANNELD_IFACE_REGEX" sep:"none" placeholder:"REGEX" help:"Pattern for the address or the name of the interface, if --iface finds none."`
	IfaceCanReach optionalAddr `env:"FLANNELD_IFACE_CAN_REACH" placeholder:"IP" help:"Use the interface with the route to this address."`
	PublicIP      optionalAddr `env:"FLANNELD_PUBLIC_IP" placeholder:"IP" help:"Address at which other hosts reach this host. Default: the address of the interface."`

	SubnetLeaseTTL         time.Duration `env:"FLANNELD_SUBNET_LEASE_TTL" default:"24h" help:"Time after which the subnet of a dead host is free."`
	SubnetLeaseRenewMargin int           `env:"FLANNELD_SUBNET_LEASE_RENEW_MARGIN" default:"60" help:"Minutes between the renewal of the lease and its expiry."`
	SubnetMove             bool          `env:"FLANNELD_SUBNET_MOVE" help:"Lease a new subnet if another host takes this one. Default: exit."`
	StateDir               string        `env:"FLANNELD_STATE_DIR" default:"/var/lib/flannel" help:"Directory that keeps the subnet over a reboot."`
	WireguardKeyFile       string        `env:"WIREGUARD_KEY_FILE" placeholder:"PATH" help:"Private key for the backend wireguard. Default: wgkey in --state-dir."`
	Networks               []string      `env:"FLANNELD_NETWORKS" placeholder:"NAME" help:"Join these networks below --etcd-prefix."`
	WatchNetworks          bool          `env:"FLANNELD_WATCH_NETWORKS" help:"Join and leave networks when their configs appear and disappear."`

	IPMasq                   bool           `env:"FLANNELD_IP_MASQ" help:"Masquerade packets that leave the network."`
	IPMasqExcept             []netip.Prefix `env:"FLANNELD_IP_MASQ_EXCEPT" placeholder:"CIDR" help:"Destinations without masquerading."`
	IPMasqFullyRandomDisable bool           `env:"FLANNELD_IP_MASQ_FULLY_RANDOM_DISABLE" help:"Keep the source ports of masqueraded packets."`
	IPBlackholeRoute         bool           `env:"FLANNELD_IP_BLACKHOLE_ROUTE" help:"Drop packets to subnets that no host has."`
	IptablesForwardRules     bool           `env:"FLANNELD_IPTABLES_FORWARD_RULES" default:"true" help:"Accept packets of the network in the chain FORWARD. Default: true."`

	HealthzIP   string `env:"FLANNELD_HEALTHZ_IP" default:"0.0.0.0" help:"Address for /healthz, /readyz and /metrics."`
	HealthzPort uint16 `env:"FLANNELD_HEALTHZ_PORT" placeholder:"PORT" help:"Port for /healthz, /readyz and /metrics. Default: disabled."`
	V           int    `name:"v" env:"FLANNELD_V" help:"Log debug messages if the value is not 0."`

	// Old unit files have these flags. They have no effect: rules are repaired at once.
	IptablesResync int    `hidden:""`
	Vmodule        string `hidden:""`
	LogBacktraceAt string `hidden:"" name:"log_backtrace_at"`
	Logtostderr    bool   `hidden:""`
}

// optionalAddr is an IP address or empty. Run parses it, because flannel exits with 1 if it is invalid.
type optionalAddr string

func (o optionalAddr) parse(flag string, to *netip.Addr) error {
	if err := to.UnmarshalText([]byte(o)); err != nil {
		return fmt.Errorf("--%s: %w", flag, err)
	}
	return nil
}

// daemon runs one goroutine for each network and for each listener. The first error ends all of them.
type daemon struct {
	*runCmd
	*globals
	log      *slog.Logger
	store    kv.Store
	underlay underlay.Options
	tasks    *errgroup.Group
	monitor  *monitor
	files    *fileStore
}

// Run stays in the networks until ctx ends.
func (c *runCmd) Run(ctx context.Context, g *globals) error {
	log := service.Logger(os.Stderr, c.V > 0)
	if c.SubnetLeaseRenewMargin < 1 || float64(c.SubnetLeaseRenewMargin) >= c.SubnetLeaseTTL.Minutes() {
		return errors.New("Invalid subnet-lease-renew-margin option, out of acceptable range") //nolint:staticcheck // the text of flannel
	}
	options := underlay.Options{Names: c.Iface, Patterns: c.IfaceRegex}
	if err := errors.Join(c.PublicIP.parse("public-ip", &options.PublicIP), c.IfaceCanReach.parse("iface-can-reach", &options.CanReach)); err != nil {
		return err
	}
	link, err := underlay.Find(options)
	if err != nil {
		return err
	}
	log.Info("using interface", "name", link.Name, "address", link.Addr, "public", link.PublicIP)
	store, err := g.open(log)
	if err != nil {
		return err
	}
	defer store.Close()

	tasks, ctx := errgroup.WithContext(ctx)
	d := &daemon{c, g, log, store, options, tasks, newMonitor(log), openFileStore(log)}
	tasks.Go(func() error { return d.start(ctx) })
	tasks.Go(func() error { return service.Watchdog(ctx, log) })
	return tasks.Wait()
}

func (d *daemon) start(ctx context.Context) error {
	if err := d.listen(ctx, "unix", d.statusSocket()); err != nil {
		return fmt.Errorf("another flanneld runs with the same --etcd-prefix: %w", err)
	}
	if d.HealthzPort != 0 {
		if err := d.listen(ctx, "tcp", net.JoinHostPort(d.HealthzIP, fmt.Sprint(d.HealthzPort))); err != nil {
			return fmt.Errorf("--healthz-port: %w", err)
		}
	}
	switch {
	case d.WatchNetworks:
		d.followNetworks(ctx)
	case len(d.Networks) == 0:
		return d.join(ctx, "")
	default:
		for _, name := range d.Networks {
			d.tasks.Go(func() error { return d.join(ctx, name) })
		}
	}
	return nil
}

func (d *daemon) listen(ctx context.Context, network, address string) error {
	l, err := net.Listen(network, address)
	if err == nil {
		d.tasks.Go(func() error { return service.Serve(ctx, l, d.monitor) })
	}
	return err
}

// followNetworks joins and leaves networks until ctx ends. A network that fails does not affect the
// others. It is joined again after the next change in the store.
func (d *daemon) followNetworks(ctx context.Context) {
	type membership struct {
		leave context.CancelCauseFunc
		ended context.Context
	}
	service.Notify(d.log, "READY=1") // there may be no network to wait for
	joined := map[string]membership{}
	for names, err := range overlay.Names(ctx, d.store, d.EtcdPrefix) {
		if err != nil {
			d.log.Warn("failed to list the networks, retrying", "err", err)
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
			if _, ok := joined[name]; ok || len(d.Networks) > 0 && !slices.Contains(d.Networks, name) {
				continue
			}
			running, leave := context.WithCancelCause(ctx)
			ended, end := context.WithCancel(ctx)
			joined[name] = membership{leave, ended}
			d.tasks.Go(func() error {
				defer end()
				if err := d.join(running, name); err != nil && !errors.Is(err, context.Canceled) {
					d.log.Error("network failed", "network", name, "err", err)
				}
				return nil
			})
		}
	}
}

// join stays in one network until ctx ends. The name is empty for the network at --etcd-prefix.
func (d *daemon) join(ctx context.Context, name string) error {
	prefix, files, log := kv.Join(d.EtcdPrefix, name), d.filesOf(name), d.log
	if name != "" {
		log = log.With("network", name)
	}
	backend := func(c overlay.NetworkConfig) (overlay.Backend, error) { return d.backend(name, c, log) }
	id, _ := os.ReadFile("/etc/machine-id") // a container may have none
	network, err := overlay.New(overlay.Config{
		Store: d.store, Prefix: prefix, Backend: backend, MachineID: strings.TrimSpace(string(id)),
		SubnetFile: files.subnet, StateFile: files.state, IPMasq: d.IPMasq,
		TTL: d.SubnetLeaseTTL, RenewMargin: time.Duration(d.SubnetLeaseRenewMargin) * time.Minute, Move: d.SubnetMove,
		Notify: func(overlay.Status) { d.monitor.notifySystemd() }, Logger: log,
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
func (d *daemon) backend(name string, c overlay.NetworkConfig, log *slog.Logger) (_ overlay.Backend, err error) {
	b := &trackedBackend{daemon: d, network: savedNetwork{kv.Join(d.EtcdPrefix, name), c}, path: d.filesOf(name).config}
	suffix := d.suffix(name)
	host := dataplane.Config{
		Underlay: d.underlay, Blackhole: d.IPBlackholeRoute, Keep: b.keep, Logger: log,
		KeyFile: cmp.Or(d.WireguardKeyFile, filepath.Join(d.StateDir, "wgkey"+suffix)),
		Firewall: nat.Config{
			Name: strings.TrimPrefix(suffix, "-"), Forward: d.IptablesForwardRules,
			Masquerade: d.IPMasq, Except: d.IPMasqExcept, KeepPorts: d.IPMasqFullyRandomDisable,
		},
	}
	if b.Backend, err = host.Backend(c); err != nil {
		return nil, err
	}
	return b, nil
}

// suffix is unique among the networks of all daemons of the host: "", "-blue", "-atomic.io-network".
func (d *daemon) suffix(name string) string {
	return strings.ReplaceAll(strings.TrimPrefix(kv.Join(d.EtcdPrefix, name), overlay.DefaultPrefix), "/", "-")
}

// networkFiles are the paths of the files of one network.
type networkFiles struct{ subnet, state, config string }

func (d *daemon) filesOf(name string) networkFiles {
	files := networkFiles{
		subnet: d.SubnetFile,
		state:  filepath.Join(d.StateDir, "subnet"+d.suffix(name)+".env"),
		config: filepath.Join(d.StateDir, "network"+d.suffix(name)+".json"),
	}
	if name != "" {
		files.subnet = filepath.Join(d.SubnetDir, name+".env")
	}
	return files
}
