package flanneld

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/dataplane"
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
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", l.Subnet, a.PublicIP, cmp.Or(a.BackendType, "-"), expiry(l), cmp.Or(a.MachineID, "-"))
	}
	return table.Flush()
}

func expiry(l overlay.Lease) string {
	if l.Reservation() {
		return "never"
	}
	return fmt.Sprint("in ", time.Until(l.Expiration).Round(time.Second))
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
	if err := dataplane.RemoveAll(); err != nil {
		return err
	}
	files, err := filepath.Glob(filepath.Join(g.SubnetDir, "*.env"))
	for _, file := range append(files, g.SubnetFile) {
		if _, invalid := readSubnetFile(file); invalid == nil {
			err = errors.Join(err, os.Remove(file))
		}
	}
	return err
}

func readSubnetFile(path string) (overlay.SubnetEnv, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return overlay.SubnetEnv{}, err
	}
	env, err := overlay.ParseSubnetEnv(text)
	if err != nil {
		return env, fmt.Errorf("%s: %w", path, err)
	}
	return env, nil
}

type dockerOptsCmd struct {
	Output     string `short:"d" default:"/run/docker_opts.env" help:"File to write."`
	Individual bool   `short:"i" help:"Write one variable for each option. Default: both forms."`
	Combined   bool   `short:"c" help:"Write one variable with all options."`
	Key        string `short:"k" default:"DOCKER_OPTS" help:"Name of the variable with all options."`
	NoIPMasq   bool   `short:"m" help:"Omit --ip-masq."`
}

func (c *dockerOptsCmd) Run(g *globals) error {
	env, err := readSubnetFile(g.SubnetFile)
	if err != nil {
		return err
	}
	text, combined := "", os.Getenv("DOCKER_OPTS")
	add := func(variable, flag string, value any) {
		option := fmt.Sprintf("--%s=%v", flag, value)
		combined += " " + option
		if c.Individual || !c.Combined {
			text += fmt.Sprintf("DOCKER_OPT_%s=%q\n", variable, option)
		}
	}
	add("BIP", "bip", env.Bridge())
	if !c.NoIPMasq {
		add("IPMASQ", "ip-masq", !env.IPMasq) // only one of the two programs masquerades
	}
	add("MTU", "mtu", env.MTU)
	if c.Combined || !c.Individual {
		text += fmt.Sprintf("%s=%q\n", c.Key, combined)
	}
	return replaceFile(c.Output, []byte(text))
}

// replaceFile replaces a file atomically. It creates missing directories.
func replaceFile(path string, content []byte) error {
	if info, err := os.Lstat(path); err == nil && !info.Mode().IsRegular() {
		return os.WriteFile(path, content, 0o644) // for example /dev/stdout
	}
	if err := cmp.Or(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path+".tmp", content, 0o644)); err != nil {
		return err
	}
	return os.Rename(path+".tmp", path)
}

type podmanNetworkCmd struct {
	Name string `arg:"" default:"flannel" help:"Name of the network. Default: flannel."`
	Dir  string `default:"/etc/containers/networks" help:"Podman's directory for networks."`
}

// Run writes Podman's file itself. "podman network create" refuses the subnet, because the device of the
// backend has its first address.
func (c *podmanNetworkCmd) Run(g *globals) error {
	env, err := readSubnetFile(g.SubnetFile)
	if err != nil {
		return err
	}
	path, id := filepath.Join(c.Dir, c.Name+".json"), fmt.Sprintf("%x", sha256.Sum256([]byte("flanneld "+c.Name)))
	if old, err := os.ReadFile(path); err == nil && !strings.Contains(string(old), id) {
		return fmt.Errorf("podman has another network with the name %s", c.Name)
	}
	type object = map[string]any
	var subnets []object
	for _, s := range []netip.Prefix{env.Subnet, env.IPv6Subnet} {
		if s.IsValid() {
			subnets = append(subnets, object{"subnet": s, "gateway": s.Addr().Next()})
		}
	}
	text, err := json.MarshalIndent(object{
		"name": c.Name, "id": id, "driver": "bridge", "network_interface": "podman-" + id[:6],
		"subnets": subnets, "ipv6_enabled": env.IPv6Subnet.IsValid(), "dns_enabled": true,
		"options": object{"mtu": fmt.Sprint(env.MTU)}, "ipam_options": object{"driver": "host-local"},
	}, "", "  ")
	if err != nil {
		return err
	}
	return replaceFile(path, text)
}
