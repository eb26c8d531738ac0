package locksmith

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path"
	"strings"
	"time"

	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/kv/etcdv3"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/fleetlock"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
)

type fleetlockCmd struct {
	Listen         string        `default:":3333" help:"Address of the server."`
	TokenFile      string        `help:"File with the password that clients must send."`
	TLSCertfile    string        `help:"TLS certificate of the server."`
	TLSKeyfile     string        `help:"Key of the TLS certificate."`
	TLSCafile      string        `help:"Certificate authorities of clients. Each client then needs a certificate."`
	AllowGroup     []string      `sep:"none" help:"Allowed group, with optional windows: 'db=Sat 02:00/3h'. Default: all groups."`
	Timezone       string        `default:"Local" help:"Time zone of the windows, such as Europe/Berlin."`
	TTL            time.Duration `default:"1h" help:"Time after which a slot expires; 0 means never."`
	ReleaseExpired bool          `help:"Give an expired slot to the next machine, and never halt reboots."`
	FleetEndpoint  string        `help:"API of fleetd, to drain the clients. All must run fleetd. Example: unix:///run/fleet.sock."`
	DrainTimeout   time.Duration `default:"10m" help:"Time after which a drain fails, and the client has to retry."`
}

func (c *fleetlockCmd) Run(ctx context.Context, g *globals) error {
	log := g.logger()
	access, err := service.LoadAccess(service.AccessFiles{Token: c.TokenFile, Cert: c.TLSCertfile, Key: c.TLSKeyfile, CA: c.TLSCafile}, log)
	if err != nil {
		return err
	}
	if c.TokenFile == "" && c.TLSCafile == "" {
		return errors.New("serve-fleetlock needs --tls-cafile or --token-file, because every client can release slots")
	}
	cfg := fleetlock.Config{TTL: c.TTL, Token: access.Token, DrainTimeout: c.DrainTimeout, Groups: map[string]reboot.Windows{}, Logger: log}
	store, err := g.store()
	if err != nil {
		return err
	}
	cfg.Store, cfg.HaltOnFailure = store, !c.ReleaseExpired
	zone, err := time.LoadLocation(c.Timezone)
	if err != nil {
		return fmt.Errorf("--timezone: %w", err)
	}
	for _, group := range c.AllowGroup {
		name, windows, _ := strings.Cut(group, "=")
		if cfg.Groups[name], err = reboot.ParseWindows(windows, zone); err != nil {
			return fmt.Errorf("--allow-group %s: %w", name, err)
		}
	}
	if c.FleetEndpoint != "" {
		fleet, err := api.NewClient(api.ClientConfig{Endpoint: c.FleetEndpoint, Timeout: fleetTimeout})
		if err != nil {
			return fmt.Errorf("--fleet-endpoint: %w", err)
		}
		cfg.Drain, cfg.Undrain = byClientID(fleet, fleet.Drain), byClientID(fleet, fleet.Undrain)
		cfg.Workload = guard(store, fleet.Overview)
	}
	server, err := fleetlock.New(cfg)
	if err != nil {
		return err
	}
	l, err := net.Listen("tcp", c.Listen)
	if err != nil {
		return err
	}
	if access.Server != nil {
		l = tls.NewListener(l, access.Server)
	}
	log.Info("serving FleetLock", "addr", l.Addr())
	service.Notify(log, "READY=1")
	return sockets.ServeHTTP(ctx, l, server)
}

// guard protects the units of fleet, and the members of etcd whose peer URL has the address of a machine.
func guard(store *etcdv3.Chooser, overview func(context.Context) (record.Overview, error)) *api.RebootGuard {
	return &api.RebootGuard{Overview: overview, Alias: fleetlock.ZincatiID, Members: func(ctx context.Context) (all []netip.Addr, err error) {
		members, err := store.Members(ctx)
		for _, m := range members {
			for _, peer := range m.PeerURLs {
				if addr, err := netip.ParseAddrPort(path.Base(peer)); err == nil {
					all = append(all, addr.Addr())
				}
			}
		}
		return all, err
	}}
}

// fleetTimeout limits each request to fleetd.
const fleetTimeout = 30 * time.Second

// byClientID adapts a function of a machine ID to the ID of a FleetLock client. It fails if the machine
// is not registered: after a boot, zincati can be faster than fleetd.
func byClientID(fleet *api.Client, f func(context.Context, string) error) func(context.Context, string) error {
	return func(ctx context.Context, id string) error {
		machines, err := fleet.Machines(ctx)
		if err != nil {
			return err
		}
		for _, m := range machines {
			if m.ID == id || fleetlock.ZincatiID(m.ID) == id {
				return f(ctx, m.ID)
			}
		}
		return fmt.Errorf("client %s is not a machine of fleet", id)
	}
}
