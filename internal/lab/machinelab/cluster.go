//go:build linux

package machinelab

import (
	"cmp"
	"context"
	"crypto/rand"
	_ "embed"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"text/template"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/lab/netlab"
)

//go:embed cloud-config.yaml
var cloudConfig string

// Install builds Strake into a directory, for Config.Tree. It must run in a clone of the repository.
func Install(ctx context.Context, tree string) error {
	const script = `"$(go list -m -f '{{.Dir}}')/examples/systemd/install" "$0"`
	if out, err := exec.CommandContext(ctx, "sh", "-c", script, tree).CombinedOutput(); err != nil {
		return fmt.Errorf("build Strake: %w\n%s", err, out)
	}
	return nil
}

// ClusterConfig describes a Cluster.
type ClusterConfig struct {
	// Members is the number of etcd members. Further machines run etcd as a proxy. Required.
	Members int
	// Root and Tree are as in Config. Tree is required.
	Root, Tree string
	// TLS makes etcd and fleet require certificates.
	TLS bool
	// Progress receives a line for each step. Default: no output.
	Progress io.Writer
}

// Cluster is a network of machines that run all daemons of Strake. Each machine boots from a
// cloud-config, and finds the others through a discovery service on a host of its own.
type Cluster struct {
	Machines []*Machine // core1 has the address 10.77.0.2, and so on

	cfg       ClusterConfig
	network   *netlab.Network
	dir       string // for certificates and the data of the discovery service
	discovery string // URL of the token
	token     string // for fleet's API without TLS
}

// OpenCluster starts the discovery service. Call Add to boot the machines.
func OpenCluster(ctx context.Context, cfg ClusterConfig) (c *Cluster, err error) {
	cfg.Progress = cmp.Or(cfg.Progress, io.Discard)
	c = &Cluster{cfg: cfg, token: rand.Text()}
	if c.network, err = netlab.New(1); err != nil {
		return nil, err
	}
	if c.dir, err = os.MkdirTemp("", "strake-cluster-"); err == nil {
		err = c.startDiscovery(ctx)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	fmt.Fprintln(cfg.Progress, "discovery token:", c.discovery)
	return c, nil
}

func (c *Cluster) startDiscovery(ctx context.Context) error {
	host, err := c.network.AddHost("discovery")
	if err != nil {
		return err
	}
	if _, err := host.Start(exec.Command(c.cfg.Tree+"/usr/bin/discovery", "--addr=:80", "--data-dir="+c.dir+"/discovery"), nil); err != nil {
		return err
	}
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{DialContext: host.DialContext, DisableKeepAlives: true}}
	return retry(ctx, func() error {
		response, err := client.Get(fmt.Sprintf("http://%s/new?size=%d", host.Addr(), c.cfg.Members))
		if err != nil {
			return err
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		if c.discovery = strings.TrimSpace(string(body)); response.StatusCode != http.StatusOK {
			return fmt.Errorf("new discovery token: %s", response.Status)
		}
		return err
	})
}

// Add boots n more machines, and waits until all their daemons work. The first call must add at least
// ClusterConfig.Members machines.
func (c *Cluster) Add(ctx context.Context, n int) error {
	configs := make([]Config, n)
	for i := range configs {
		var err error
		if configs[i], err = c.describe(ctx, fmt.Sprint("core", len(c.Machines)+i+1)); err != nil {
			return err
		}
	}
	added := make([]*Machine, n)
	var booting errgroup.Group
	for i, config := range configs {
		fmt.Fprintf(c.cfg.Progress, "%s: booting\n", config.Name)
		booting.Go(func() (err error) {
			added[i], err = Boot(ctx, config)
			return err
		})
	}
	err := booting.Wait()
	for _, m := range added {
		if m == nil {
			continue
		}
		if c.Machines = append(c.Machines, m); err == nil {
			err = c.AwaitHealthy(ctx, m)
		}
	}
	return err
}

// AwaitHealthy waits until all daemons of a machine work.
func (c *Cluster) AwaitHealthy(ctx context.Context, m *Machine) error {
	for _, step := range [][2]string{
		{"etcd has a quorum", "etcdctl ls --quorum"},
		{"flanneld has a subnet", "flanneld status"},
		{"fleetd has registered", "fleetctl list-machines --full | grep -f /etc/machine-id"},
		{"locksmithd waits for updates", "systemctl show -P StatusText locksmithd | grep -x running"},
	} {
		if err := retry(ctx, func() error { _, err := m.Run(ctx, "", "sh", "-c", step[1]); return err }); err != nil {
			journal, _ := m.Run(context.WithoutCancel(ctx), "", "journalctl", "--lines=40")
			return fmt.Errorf("%w\n%s", err, journal)
		}
		fmt.Fprintf(c.cfg.Progress, "%s: %s\n", m.cfg.Name, step[0])
	}
	return nil
}

// describe adds a host to the network, and returns the Config of its machine.
func (c *Cluster) describe(ctx context.Context, name string) (Config, error) {
	host, err := c.network.AddHost(name)
	if err != nil {
		return Config{}, err
	}
	scheme, files := "http", map[string]string{
		"/etc/default/strake": "FLEET_LISTEN=0.0.0.0:49153\nFLEET_TOKEN_FILE=/etc/fleet/token\n",
		"/etc/fleet/token":    c.token,
	}
	if c.cfg.TLS {
		scheme = "https"
		if files, err = c.tlsFiles(ctx, host.Addr().String()); err != nil {
			return Config{}, err
		}
	}
	var text strings.Builder
	err = template.Must(template.New("").Parse(cloudConfig)).Execute(&text, map[string]any{
		"Name": name, "IP": host.Addr(), "Scheme": scheme, "Discovery": c.discovery, "Files": files,
	})
	return Config{
		Name: name, Host: host, Root: c.cfg.Root, Tree: c.cfg.Tree,
		Env: regexp.MustCompile(`(?m)^\w+=.*`).FindAllString(files["/etc/default/strake"], -1),
		Files: map[string]File{
			"/var/lib/coreos-install/user_data":            {Content: text.String(), Mode: 0o600},
			"/etc/systemd/system/lab.target.d/strake.conf": {Content: "[Unit]\nWants=user-config.target\n"},
			"/etc/profile.d/strake.sh":                     {Content: "[ ! -r /etc/default/strake ] || { set -a; . /etc/default/strake; set +a; }\n"},
		},
	}, err
}

func (c *Cluster) tlsFiles(ctx context.Context, address string) (map[string]string, error) {
	cmd := exec.CommandContext(ctx, c.cfg.Tree+"/usr/share/strake/make-certs", address)
	cmd.Dir = c.dir
	if out, err := cmd.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("make certificates: %w\n%s", err, out)
	}
	files := map[string]string{"/etc/default/strake": c.cfg.Tree + "/usr/share/strake/tls.env"}
	for _, name := range []string{"ca.pem", "cert.pem", "key.pem"} {
		files["/etc/strake/tls/"+name] = filepath.Join(c.dir, address, name)
	}
	for there, here := range files {
		text, err := os.ReadFile(here)
		if err != nil {
			return nil, err
		}
		files[there] = string(text)
	}
	return files, nil
}

// Close kills all machines and deletes their files.
func (c *Cluster) Close() {
	for _, m := range c.Machines {
		m.Close()
	}
	c.network.Close()
	_ = os.RemoveAll(c.dir)
}

// retry calls a function until it succeeds or ctx ends.
func retry(ctx context.Context, f func() error) error {
	for err := f(); err != nil; err = f() {
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", ctx.Err(), err)
		case <-time.After(100 * time.Millisecond):
		}
	}
	return nil
}
