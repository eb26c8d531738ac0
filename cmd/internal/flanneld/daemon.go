package flanneld

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/activation"
	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/cmd/internal/storeflags"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/etcdv3"
	"github.com/strakeproject/strake/overlay/daemon"
	"github.com/strakeproject/strake/overlay/nat"
	"github.com/strakeproject/strake/overlay/underlay"
)

// globals are the flags that all commands have.
type globals struct {
	EtcdEndpoints          string `env:"FLANNELD_ETCD_ENDPOINTS" default:"http://127.0.0.1:4001,http://127.0.0.1:2379" placeholder:"URLS" help:"URLs of etcd, separated by commas."`
	EtcdPrefix             string `env:"FLANNELD_ETCD_PREFIX" default:"/coreos.com/network" placeholder:"KEY" help:"Directory of the network in etcd."`
	storeflags.Credentials `set:"program=FLANNELD"`
	storeflags.API         `set:"program=FLANNELD"`
	SubnetFile             string `short:"f" env:"FLANNELD_SUBNET_FILE" default:"/run/flannel/subnet.env" help:"File for the container runtime."`
	SubnetDir              string `env:"FLANNELD_SUBNET_DIR" default:"/run/flannel/networks" help:"Directory with such a file for each of --networks."`
}

// statusSocket returns the abstract Unix socket on which the daemon reports its state.
func (f *globals) statusSocket() string { return "@flanneld" + kv.Clean(f.EtcdPrefix) }

// open returns the client of the store.
func (f *globals) open(log *slog.Logger) (*etcdv3.Chooser, error) {
	cfg := etcdv3.Config{Dir: f.EtcdPrefix, Marker: "subnets", API: etcdv3.API(f.EtcdAPI)}
	cfg.Client = client.Config{Endpoints: strings.Split(f.EtcdEndpoints, ","), Logger: log}
	if err := f.AddTo(&cfg.Client); err != nil {
		return nil, err
	}
	return etcdv3.Choose(cfg)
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

	d, err := daemon.New(daemon.Config{
		Store: store, Prefix: kv.Clean(g.EtcdPrefix), Networks: c.Networks, WatchNetworks: c.WatchNetworks,
		SubnetFile: g.SubnetFile, SubnetDir: g.SubnetDir, StateDir: c.StateDir, KeyFile: c.WireguardKeyFile,
		TTL: c.SubnetLeaseTTL, RenewMargin: time.Duration(c.SubnetLeaseRenewMargin) * time.Minute, Move: c.SubnetMove,
		Underlay: options, Blackhole: c.IPBlackholeRoute,
		Firewall:     nat.Config{Forward: c.IptablesForwardRules, Masquerade: c.IPMasq, Except: c.IPMasqExcept, KeepPorts: c.IPMasqFullyRandomDisable},
		NotifySocket: os.Getenv("NOTIFY_SOCKET"), Files: activation.Files(true), Logger: log,
	})
	if err != nil {
		return err
	}
	status, err := net.Listen("unix", g.statusSocket())
	if err != nil {
		return fmt.Errorf("another flanneld runs with the same --etcd-prefix: %w", err)
	}
	defer status.Close()
	tasks, ctx := errgroup.WithContext(ctx)
	if c.HealthzPort != 0 {
		healthz, err := net.Listen("tcp", net.JoinHostPort(c.HealthzIP, fmt.Sprint(c.HealthzPort)))
		if err != nil {
			return fmt.Errorf("--healthz-port: %w", err)
		}
		tasks.Go(func() error { return sockets.ServeHTTP(ctx, healthz, d) })
	}
	tasks.Go(func() error { return sockets.ServeHTTP(ctx, status, d) })
	tasks.Go(func() error { return service.Watchdog(ctx, log) })
	tasks.Go(func() error { return d.Run(ctx) })
	return tasks.Wait()
}
