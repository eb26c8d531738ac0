package flanneld

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"text/tabwriter"
	"time"

	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/daemon"
)

type statusCmd struct{}

func (statusCmd) Run(g *globals, out io.Writer) error {
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{
		DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", g.statusSocket()) },
	}}
	response, err := client.Get("http://flanneld/status")
	if err != nil {
		return fmt.Errorf("no daemon responds for %s: %w", g.EtcdPrefix, errors.Unwrap(err))
	}
	defer response.Body.Close()
	if _, err = io.Copy(out, response.Body); err == nil && response.StatusCode != http.StatusOK {
		err = errors.New("the network is not healthy")
	}
	return err
}

type leasesCmd struct{}

func (leasesCmd) Run(ctx context.Context, g *globals, out io.Writer) error {
	store, err := g.open(nil)
	if err != nil {
		return err
	}
	defer store.Close()
	leases, err := overlay.ReadLeases(ctx, store, g.EtcdPrefix)
	if err != nil {
		return err
	}
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "SUBNET\tPUBLIC IP\tBACKEND\tEXPIRES\tMACHINE")
	for _, l := range leases {
		a := l.Attributes
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", l.Subnet, a.PublicIP, cmp.Or(a.BackendType, "-"), daemon.Expiry(l), cmp.Or(a.MachineID, "-"))
	}
	return table.Flush()
}

type reserveCmd struct {
	Subnet   netip.Prefix `arg:"" help:"Subnet, such as 10.1.5.0/24."`
	PublicIP netip.Addr   `arg:"" help:"Address of the host. The host takes the subnet when its flanneld starts."`
}

func (c *reserveCmd) Run(ctx context.Context, g *globals) error {
	store, err := g.open(nil)
	if err != nil {
		return err
	}
	defer store.Close()
	return overlay.Reserve(ctx, store, g.EtcdPrefix, c.Subnet, c.PublicIP)
}

type cleanupCmd struct{}

func (cleanupCmd) Run(g *globals) error {
	return daemon.Cleanup(g.SubnetFile, g.SubnetDir)
}

type dockerOptsCmd struct {
	Output     string `short:"d" default:"/run/docker_opts.env" help:"File to write."`
	Individual bool   `short:"i" help:"Write one variable for each option. Default: both forms."`
	Combined   bool   `short:"c" help:"Write one variable with all options."`
	Key        string `short:"k" default:"DOCKER_OPTS" help:"Name of the variable with all options."`
	NoIPMasq   bool   `short:"m" help:"Omit --ip-masq."`
}

func (c *dockerOptsCmd) Run(g *globals) error {
	return daemon.WriteDockerOptions(g.SubnetFile, c.Output, daemon.DockerOptions{
		Individual: c.Individual, Combined: c.Combined, Key: c.Key, Existing: os.Getenv("DOCKER_OPTS"), NoIPMasq: c.NoIPMasq,
	})
}

type podmanNetworkCmd struct {
	Name string `arg:"" default:"flannel" help:"Name of the network. Default: flannel."`
	Dir  string `default:"/etc/containers/networks" help:"Podman's directory for networks."`
}

func (c *podmanNetworkCmd) Run(g *globals) error {
	return daemon.WritePodmanNetwork(g.SubnetFile, c.Dir, c.Name)
}
