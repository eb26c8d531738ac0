package strake

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/strakeproject/strake/cloudconfig/netboot"
	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/fleet"
)

type netbootCmd struct {
	List         string     `arg:"" optional:"" help:"File with a line for each machine: MAC NAME DISK [CLOUD-CONFIG]."`
	Server       string     `placeholder:"URL" help:"URL or folder with the channels. Default: from update.conf."`
	Channel      string     `placeholder:"NAME" help:"Channel to install and follow. Default: from update.conf, or stable."`
	OSVersion    string     `name:"os-version" placeholder:"VERSION" help:"Version to install. Default: the running one, or the newest."`
	Key          string     `placeholder:"FILE" help:"Public key that signs the channel. Default: the image's keyring."`
	KernelArgs   string     `placeholder:"TEXT" help:"Further kernel parameters of the live system."`
	NoJoin       bool       `help:"Install machines that join no cluster."`
	Address      netip.Addr `placeholder:"IP" help:"Address of this machine in the network of the new ones."`
	Port         uint16     `default:"8069" help:"Port for HTTP."`
	Dnsmasq      string     `enum:"proxy,tftp,off" default:"proxy" help:"Work of dnsmasq: proxy (DHCP and TFTP), tftp or off."`
	PrintDnsmasq bool       `help:"Print the configuration of dnsmasq, and exit."`
	State        string     `default:"/var/lib/strake-netboot" placeholder:"DIR" help:"Folder with the records of installed machines."`
}

func (cmd netbootCmd) Validate() error {
	if cmd.List == "" && !cmd.PrintDnsmasq {
		return errors.New("expected the file with the list of machines")
	}
	return nil
}

func (cmd netbootCmd) Run(ctx context.Context) error {
	addr, err := cmd.addr()
	if err != nil {
		return err
	}
	cfg := netboot.Config{
		Addr: addr, Dir: cmd.State, Server: cmd.Server, Channel: cmd.Channel, Version: cmd.OSVersion, Keyring: cmd.Key,
		KernelArgs: cmd.KernelArgs, Logger: service.Logger(os.Stderr, false),
	}
	if cmd.Dnsmasq != "off" {
		cfg.Dnsmasq = netboot.Dnsmasq(cmd.Dnsmasq)
	}
	if cmd.PrintDnsmasq {
		text, err := cmp.Or(cfg.Dnsmasq, netboot.DnsmasqProxy).Config(addr)
		fmt.Print(text)
		return err
	}
	if cfg.Machines, err = netboot.ReadList(cmd.List); err != nil {
		return err
	}
	if cfg.Dnsmasq != "" && os.Geteuid() != 0 {
		return errNotRoot
	}
	if !cmd.NoJoin {
		c, err := openClient()
		if errors.Is(err, errNoCluster) {
			return fmt.Errorf("%w\nTo install machines without a cluster, set --no-join", err)
		} else if err != nil {
			return err
		}
		defer c.Close()
		cfg.Invite = func(ctx context.Context) (string, string, error) {
			i, err := c.Invite(ctx, 2*time.Hour) // the installer may take one hour
			return i.Address, i.Token, err
		}
		cfg.IsMember = func(ctx context.Context, name string) (bool, error) {
			err := c.Identity().Refresh(ctx, c.Store())
			return slices.ContainsFunc(c.Identity().Machines(), func(m trust.Machine) bool { return m.Name == name }), err
		}
	}
	server, err := netboot.Open(ctx, cfg)
	if err != nil {
		return err
	}
	l, err := net.Listen("tcp", addr.String())
	if err != nil {
		return fmt.Errorf("%w: see --address and --port", err)
	}
	return server.Serve(ctx, l)
}

// addr defaults to the address in the cluster, and then to the address of the default route.
func (cmd netbootCmd) addr() (netip.AddrPort, error) {
	if cmd.Address.IsValid() {
		return netip.AddrPortFrom(cmd.Address, cmd.Port), nil
	}
	if id, err := trust.Load(stateDir); err == nil {
		return netip.AddrPortFrom(id.Self().Addr, cmd.Port), nil
	}
	host, err := fleet.ThisMachine()
	if err != nil || !host.PublicIP.IsValid() {
		return netip.AddrPort{}, errors.Join(err, errors.New("cannot find the address of this machine: set --address"))
	}
	return netip.AddrPortFrom(host.PublicIP, cmd.Port), nil
}
