package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/agent/hostinfo"
	"github.com/strakeproject/strake/schedule/api"
)

type upCmd struct{ machineFlags }

func (cmd upCmd) Run(ctx context.Context) error {
	c, err := cmd.enter(ctx, func(dir string, self trust.Machine, cfg *config) (*trust.Identity, error) {
		return cluster.Create(ctx, cluster.Config{Dir: dir}, self, cfg.Store.Members)
	})
	if err != nil {
		return err
	}
	return c.invite(ctx)
}

// invite prints the join commands for the next two machines.
func (c *client) invite(ctx context.Context) error {
	fmt.Print("\nRun one of these lines on each further machine. Each works once, for an hour.\n\"strake token\" prints more.\n\n")
	token := tokenCmd{TTL: time.Hour}
	return errors.Join(token.Run(ctx, c), token.Run(ctx, c))
}

type tokenCmd struct {
	TTL time.Duration `default:"1h" help:"Time after which the token expires."`
}

func (cmd tokenCmd) Run(ctx context.Context, c *client) error {
	token, err := c.id.NewToken(ctx, c.node.Store(), cmd.TTL)
	if err == nil {
		fmt.Println("strake join", c.id.Self().Addr, token)
	}
	return err
}

type joinCmd struct {
	machineFlags
	Server string `arg:"" name:"address" help:"Address of the machine that has printed the token."`
	Token  string `arg:"" env:"STRAKE_TOKEN" help:"Token from strake up or strake token."`
}

func (cmd joinCmd) Run(ctx context.Context) error {
	token, err := trust.ParseToken(cmd.Token)
	if err != nil {
		return err
	}
	server := net.JoinHostPort(cmd.Server, fmt.Sprint(apiPort))
	route, err := net.Dial("udp", server) // sends nothing
	if err != nil {
		return fmt.Errorf("find the route to %s: %w", cmd.Server, err)
	}
	defer route.Close()
	cmd.Address = cmp.Or(cmd.Address, route.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap())
	_, err = cmd.enter(ctx, func(dir string, self trust.Machine, _ *config) (*trust.Identity, error) {
		ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		progress("Connecting to %s", server)
		id, err := trust.Join(ctx, dir, server, token, self)
		if err != nil {
			err = fmt.Errorf("%w\nIn the cluster, \"strake token\" prints a new line, and \"strake remove\" removes a machine whose join was interrupted", err)
		}
		return id, err
	})
	return err
}

// machineFlags describe a machine that enters a cluster. They cannot change later.
type machineFlags struct {
	Name    string     `placeholder:"NAME" help:"Name of this machine. Default: the hostname."`
	Address netip.Addr `placeholder:"IP" help:"Fixed address of this machine. Default: taken from the routes."`
}

// enter has the steps that up, join and restore share. The callback fills a new directory, which then
// becomes stateDir. If the callback fails, the machine is unchanged.
func (f machineFlags) enter(ctx context.Context, fill func(dir string, self trust.Machine, cfg *config) (*trust.Identity, error)) (*client, error) {
	cfg, err := loadConfig(configFile)
	if err != nil {
		return nil, err
	}
	self, err := f.inspect(ctx)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("/var/lib", "strake.new-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	if _, err := fill(dir, self, cfg); err != nil {
		return nil, err
	}
	if err := os.Rename(dir, stateDir); err != nil {
		return nil, err
	}
	if err := install(ctx); err != nil {
		return nil, fmt.Errorf("%w\nFix this, and continue with: strake install", err)
	}
	syscall.Sync()

	c, err := openClient()
	if err != nil {
		return nil, err
	}
	progress("Waiting for the cluster")
	r, err := c.awaitReady(ctx)
	if err != nil {
		return nil, fmt.Errorf("this machine is in the cluster, but not ready: %w\nSee strake status", err)
	}
	if err := localFleet().Undrain(ctx, self.ID); err != nil { // an earlier strake leave has drained it
		return nil, err
	}
	fmt.Printf("%s (%s) is up. \"strake login\" prints a link to the web page.\n", self.Name, self.Addr)
	if cfg.Reboot.Enabled {
		fmt.Printf("It reboots by itself if an update needs that (window: %s). To change this, see %s.\n", cmp.Or(cfg.Reboot.Windows, "any time"), configFile)
	}
	printProblems(r.problems(self))
	return c, nil
}

// inspect checks that this machine can enter a cluster, and describes it.
func (f machineFlags) inspect(ctx context.Context) (self trust.Machine, err error) {
	if os.Geteuid() != 0 {
		return self, errNotRoot
	}
	if _, err := os.Stat(stateDir); err == nil {
		return self, fmt.Errorf("this machine is in a cluster already (%s exists): run strake install to start it, or strake leave", stateDir)
	}
	if execute(ctx, "busctl", "status", "org.freedesktop.systemd1") != nil {
		return self, errors.New("this machine must run systemd and dbus")
	}
	host, err := hostinfo.Read()
	if err != nil {
		return self, err
	}
	hostname, _ := os.Hostname() // package trust refuses an empty name
	self = trust.Machine{Name: cmp.Or(f.Name, hostname), ID: host.ID, Addr: cmp.Or(f.Address, host.PublicIP, onlyAddress())}
	if !self.Addr.IsValid() {
		return self, errors.New("this machine has no default route: set --address")
	}
	for _, address := range []string{gatewayAddr, netip.AddrPortFrom(self.Addr, 2379).String(), netip.AddrPortFrom(self.Addr, 2380).String(), fmt.Sprint(":", apiPort)} {
		l, err := net.Listen("tcp", address)
		if err != nil {
			return self, fmt.Errorf("strake needs this port: %w", err)
		}
		l.Close()
	}
	if conn, err := net.Dial("unix", strings.TrimPrefix(api.DefaultEndpoint, "unix://")); err == nil {
		conn.Close()
		return self, errors.New("fleetd runs on this machine: disable it first")
	}
	return self, nil
}

// onlyAddress returns the IPv4 address of a machine that has exactly one.
func onlyAddress() (only netip.Addr) {
	all, _ := net.InterfaceAddrs() // after an error there is no address
	for _, a := range all {
		if p, _ := netip.ParsePrefix(a.String()); p.Addr().Is4() && p.Addr().IsGlobalUnicast() {
			if only.IsValid() {
				return netip.Addr{}
			}
			only = p.Addr()
		}
	}
	return only
}
