//go:build linux

package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/raft/election"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/schedule/internal/machine/lookout"
	"github.com/strakeproject/strake/schedule/internal/machine/netcheck"
	"github.com/strakeproject/strake/schedule/internal/sites/dns"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/systemd"
)

// Config configures a Node. Only Dir is required.
type Config struct {
	// Dir has the keys of the machine and its copy of the store. If it is empty or missing, the machine
	// is new. Put no other files there.
	Dir string
	// Self describes a new machine, and cannot change later. Name defaults to the hostname. ID defaults
	// to /etc/machine-id with Systemd, and is otherwise random. Addr defaults to the address on the route
	// to Join, or else on the default route.
	//
	// With Self.Witness, the machine joins only to vote in the store. It runs no units, and ignores
	// Network and DNS.
	Self trust.Machine
	// Advertise is the outer IPv4 address of a new machine behind 1:1 NAT. It needs root. The cluster knows the
	// machine only by it, and Self.Addr is the address of the interface. Default: no NAT.
	Advertise netip.Addr
	// Join makes a new machine join a cluster. Default: it starts a new cluster.
	Join Invite
	// Ports must be equal on all machines.
	Ports Ports
	// Members is the number of machines that hold the store of a new cluster. Default: 3.
	Members int
	// ReplaceAfter is how long a member must be down before this machine replaces it. Default: 5 min.
	ReplaceAfter time.Duration
	// ElectionTimeout is that of [cluster.Config]. TTL must be at least eight times as long. Like TTL and
	// DeadAfter, it overrides the timing of the cluster on this machine. Prefer [Client.SetTiming].
	ElectionTimeout time.Duration

	// Metadata are labels by which units select machines. Default: none.
	Metadata map[string]string
	// TTL is the time without a heartbeat after which the units move away. Default: the timing of the cluster,
	// and at least eight election timeouts.
	TTL time.Duration
	// DeadAfter ends the TTL early for a machine that no other machine reaches, not even its kernel. It must be
	// at least 3.5 s. Default: 35 % of the timing, but the TTL if TTL or ElectionTimeout make that longer than 10 s.
	DeadAfter time.Duration
	// PortRange has the ports for units with Ports=dynamic:N. Default: 20000 to 20999.
	PortRange [2]uint16
	// DisableHealing leaves a service that fails as it is. Default: it is restarted, and then moved.
	DisableHealing bool
	// Systemd makes systemd run the units, and Podman the Quadlet files. It needs root. Default: off.
	Systemd *systemd.Config
	// CopyInterval is the time between two copies of a volume with Copies=. Default and maximum: 30 s.
	CopyInterval time.Duration
	// Runner runs the units if Systemd is nil. The caller closes it. Default: package unit/process.
	Runner unit.Runner

	// Network, DNS, Reboot and Gateway turn on further parts. Default: off.
	Network *NetworkConfig
	DNS     *DNSConfig
	Reboot  *RebootConfig
	Gateway *GatewayConfig
	// Services carries out the options Expose= and Host=, with nftables and HAProxy. It needs Systemd.
	// Default: the cluster refuses these options.
	Services bool
	// Alert names a receiver for the problems of [Client.Status]. It becomes that of the cluster, but replaces one
	// from [Client.SetAlerts] only if it differs from that of the last start. Default: the receiver of the cluster.
	Alert AlertConfig
	// Socket is the path of a Unix socket for fleetctl, such as [fleet.DefaultSocket]. Default: none.
	Socket string
	// ListenAll serves Ports.API at all addresses of the host. Default: only at Self.Addr.
	ListenAll bool
	// ListenLoopback serves Ports.API at 127.0.0.1, too.
	ListenLoopback bool
	// PageReaders are the networks whose browsers may read the web page without a login. Default: none.
	PageReaders []netip.Prefix
	// PageCertificate and PageKey are files in PEM, for the browsers that ask for a name of that certificate.
	// Default: the certificate of the machine.
	PageCertificate, PageKey string

	// Program lets [Client.Upgrade] replace your program. Default: the node refuses upgrades.
	Program Program
	// Progress gets a line for each long step of a call, such as "Removing m2". Default: nothing.
	Progress func(step string)
	// Notify gets a sentence for each result of Init that the operator should know, such as the choice of another
	// range. Default: the Logger gets it.
	Notify func(sentence string)
	// Logger gets the messages of all parts. Default: no logging.
	Logger *slog.Logger

	checkCgroup func(ctx context.Context, cgroup string) error // set by Open
	isDaemon    bool                                           // set by Open
	beforeAgent func()                                         // tests delay the agent with it
	found       foundNetwork                                   // set by enter and Connect
	notes       []string                                       // for Notify, at the end of enter
}

// Ports are the TCP ports of a machine. All use TLS.
type Ports struct {
	// Client and Peer belong to the store. Default: 2379 and 2380.
	Client, Peer uint16
	// API has fleet's API, the web page, joins, and the requests of a Client. Default: 49153.
	API uint16
}

// NetworkConfig gives the machine a subnet for containers, and connects it with the others. It needs root.
// The first machine stores Range and Backend for all.
type NetworkConfig struct {
	// Range has the subnets of all machines. Default: 10.244.0.0/16. If the first machine uses addresses
	// of the default, Init takes another range.
	Range netip.Prefix
	// Backend is "wireguard", "vxlan" or "host-gw". Default: "wireguard".
	Backend string
}

// DNSConfig answers queries for the names of units.
type DNSConfig struct {
	// Domain is the suffix of all names. Default: "strake.internal".
	Domain string
	// Listen is the address for UDP and TCP. Default: 127.0.0.153:53, which needs root.
	Listen netip.AddrPort
	// Resolved makes systemd-resolved send the queries for Domain to this server. It needs root.
	Resolved bool
}

// RebootConfig drains and reboots the machine after an update, in turn with the others. It needs root.
type RebootConfig struct {
	// Off begins no reboot, but still completes an earlier one.
	Off bool
	// Windows are the times for reboots, such as "Mon-Fri 02:00/1h". Default: any time.
	Windows string
	// Group selects the reboot slots. Default: the group without a name.
	Group string
	// HealthCommand must succeed after a reboot, before the next machine reboots. Default: none.
	HealthCommand string
	// HealthTimeout is the time after the boot in which all that worked before must work again for 15 s.
	// Otherwise all reboots halt: see [reboot.Halt]. Default: 10 min.
	HealthTimeout time.Duration
	// NeedRebootCommand succeeds if the machine needs a reboot. Default: only the package manager and
	// update_engine ask for one.
	NeedRebootCommand string
}

// GatewayConfig serves the etcd v2 API without TLS, at 127.0.0.1 and Ports.Client.
type GatewayConfig struct {
	// Users are the IDs of the local users who may connect. Each of them controls the cluster. Default: none.
	Users []uint32
}

func (c *Config) fill() error {
	c.Ports = Ports{cmp.Or(c.Ports.Client, 2379), cmp.Or(c.Ports.Peer, 2380), cmp.Or(c.Ports.API, 49153)}
	c.Members = cmp.Or(c.Members, 3)
	c.PortRange = cmp.Or(c.PortRange, [2]uint16{20000, 20999})
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	if n := c.Network; n != nil {
		c.Network = &NetworkConfig{cmp.Or(n.Range, netcheck.DefaultRange), cmp.Or(n.Backend, "wireguard")}
	}
	if d := c.DNS; d != nil {
		c.DNS = &DNSConfig{cmp.Or(d.Domain, dns.DefaultDomain), cmp.Or(d.Listen, netip.MustParseAddrPort("127.0.0.153:53")), d.Resolved}
	}
	if c.Progress == nil {
		c.Progress = func(string) {}
	}
	if log := c.Logger; c.Notify == nil {
		c.Notify = func(sentence string) { log.Info("checked the network", "result", sentence) }
	}
	if err := c.check(); err != nil {
		return fmt.Errorf("node config: %w", err)
	}
	return nil
}

func (c *Config) check() (err error) {
	switch own := c.timers(DefaultTiming); {
	case c.Dir == "":
		return errors.New("field Dir is missing")
	case c.Systemd != nil && c.Runner != nil:
		return errors.New("set only one of Systemd and Runner")
	case c.Services && !c.ownsHost():
		return errors.New("field Services needs the Systemd of the system")
	case own.TTL < time.Second || c.ReplaceAfter < 0:
		return errors.New("TTL is less than 1s, or ReplaceAfter is negative")
	case c.ElectionTimeout > election.DefaultTimeout && own.TTL < 8*c.ElectionTimeout:
		return errors.New("TTL is less than eight times ElectionTimeout")
	case own.DeadAfter < lookout.MinDeadAfter:
		return fmt.Errorf("DeadAfter is less than %v", lookout.MinDeadAfter)
	case c.PortRange[0] == 0 || c.PortRange[0] > c.PortRange[1]:
		return fmt.Errorf("%v is no range of ports", c.PortRange)
	case c.Network != nil && !slices.Contains([]string{"wireguard", "vxlan", "host-gw"}, c.Network.Backend):
		return fmt.Errorf("unknown backend %q: want wireguard, vxlan or host-gw", c.Network.Backend)
	case c.Reboot != nil:
		_, err = reboot.ParseWindows(c.Reboot.Windows, time.Local)
	}
	if err == nil {
		err = c.Alert.Check()
	}
	if err == nil && c.Network != nil {
		_, err = overlay.ParseConfig([]byte(c.Network.encode()))
	}
	return err
}

// The marks in Config.Dir.
const (
	newFile  = "new"  // until the node has completed its entry into the cluster
	leftFile = "left" // after Node.Leave
)

func (c *Config) has(mark string) bool {
	_, err := os.Stat(filepath.Join(c.Dir, mark))
	return err == nil
}

// ownsHost reports whether the node runs the units of the system. A host has only one such node.
func (c *Config) ownsHost() bool { return c.Systemd != nil && !c.Systemd.User }

func (c *NetworkConfig) encode() string {
	return fmt.Sprintf(`{"Network": %q, "Backend": {"Type": %q}}`, c.Range, c.Backend)
}

func (c *Config) cluster() cluster.Config {
	return cluster.Config{
		Dir: c.Dir, InnerAddr: c.found.Inner, ClientPort: c.Ports.Client, PeerPort: c.Ports.Peer, ReplaceAfter: c.ReplaceAfter, ElectionTimeout: c.ElectionTimeout,
		RecoveryPort: c.Ports.API, HoldLevel: levelHolder{c.Program, new(osHold)}.HoldLevel, Logger: c.Logger,
		CheckCgroup: c.checkCgroup,
	}
}

// apiAddrs returns the addresses at which a machine serves Ports.API.
func (c *Config) apiAddrs(own ...netip.Addr) (all []string) {
	if c.ListenAll {
		return []string{fmt.Sprint(":", c.Ports.API)}
	}
	for _, addr := range own {
		all = append(all, netip.AddrPortFrom(addr, c.Ports.API).String())
	}
	if c.ListenLoopback {
		all = distinct.Append(all, fmt.Sprint("127.0.0.1:", c.Ports.API))
	}
	return all
}

func (c *Config) apiURL(m trust.Machine) string {
	return "https://" + netip.AddrPortFrom(m.Addr, c.Ports.API).String()
}

func (c *Config) gatewayAddr() string { return fmt.Sprint("127.0.0.1:", c.Ports.Client) }
