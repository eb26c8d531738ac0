package main

import (
	"bytes"
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"os/user"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v4"

	"github.com/strakeproject/strake/cmd/internal/fleetd"
	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/rollout"
	"github.com/strakeproject/strake/schedule/fleet"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/unit/systemd"
)

const (
	configFile = "/etc/strake.yaml"
	// stateDir exists while this machine is in a cluster.
	stateDir = "/var/lib/strake"
)

// defaults documents each field of config, and is the only source of its default.
//
//go:embed strake.yaml
var defaults []byte

type config struct {
	Machine struct {
		Metadata  map[string]string
		TTL       time.Duration
		DeadAfter time.Duration `yaml:"dead-after"`
		PortRange string        `yaml:"port-range"`
		Heal      bool

		CopyInterval time.Duration `yaml:"copy-interval"`
	}
	Store struct {
		Members      int
		ReplaceAfter time.Duration `yaml:"replace-after"`
		Users        []string

		ElectionTimeout time.Duration `yaml:"election-timeout"`
	}
	Network struct {
		Enabled bool
		Range   netip.Prefix
		Backend string
	}
	DNS struct {
		Enabled  bool
		Domain   string
		Listen   netip.AddrPort
		Resolved bool
	}
	Page struct {
		Readers          []netip.Prefix
		Certificate, Key string
	}
	Reboot struct {
		Enabled           bool
		Windows, Group    string
		HealthCommand     string        `yaml:"health-command"`
		HealthTimeout     time.Duration `yaml:"health-timeout"`
		NeedRebootCommand string        `yaml:"need-reboot-command"`
	}
	Alert node.AlertConfig
	Debug bool

	isImage bool
	updates rollout.Settings // from oldFiles, on the image
	ports   [2]uint16        // parsed from Machine.PortRange
	notes   []string         // a line for each variable in oldFiles
	oldErr  error            // a mistake in oldFiles
}

func loadConfig(path string) (*config, error) {
	text, err := os.ReadFile(path)
	if err != nil && (path != configFile || !errors.Is(err, fs.ErrNotExist)) {
		return nil, err
	}
	c, err := parseConfig(text, os.DirFS("/"))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return c, nil
}

func parseConfig(text []byte, root fs.FS) (*config, error) {
	var c config
	for i, layer := range [][]byte{defaults, text} {
		if i == 1 {
			c.inherit(root)
		}
		decoder := yaml.NewDecoder(bytes.NewReader(layer))
		decoder.KnownFields(true)
		err := decoder.Decode(&c)
		for err == nil {
			var next yaml.Node
			if err = decoder.Decode(&next); err == nil && len(next.Content) > 0 && next.Content[0].ShortTag() != "!!null" {
				return nil, fmt.Errorf("line %d: a second YAML document begins: remove the ---", next.Line)
			}
		}
		if at, ok := errors.AsType[*yaml.LoadError](err); ok {
			reason := regexp.MustCompile(`^field (.*) not found in type .*`).ReplaceAllString(at.Message, "unknown setting $1")
			return nil, fmt.Errorf("line %d: %s", at.Mark.Line, reason)
		}
		if !errors.Is(err, io.EOF) {
			return nil, err
		}
	}
	return &c, c.check()
}

func (c *config) check() (err error) {
	switch {
	case c.Machine.TTL < 3*time.Second:
		return errors.New("machine.ttl must be at least 3s")
	case c.Machine.CopyInterval < time.Second || c.Machine.CopyInterval > 30*time.Second:
		return errors.New("machine.copy-interval must be from 1s to 30s")
	case c.Machine.DeadAfter != 0 && c.Machine.DeadAfter < 3500*time.Millisecond:
		return errors.New("machine.dead-after must be 0s or at least 3.5s")
	case !slices.Contains([]int{1, 3, 5, 7}, c.Store.Members):
		return errors.New("store.members must be 1, 3, 5 or 7")
	case c.Store.ReplaceAfter < 5*time.Second:
		return errors.New("store.replace-after must be at least 5s")
	case c.Store.ElectionTimeout < cluster.DefaultElectionTimeout || c.Store.ElectionTimeout > 30*time.Second:
		return errors.New("store.election-timeout must be from 1.25s to 30s")
	case c.Store.ElectionTimeout > cluster.DefaultElectionTimeout && c.Machine.TTL < 8*c.Store.ElectionTimeout:
		return fmt.Errorf("with this store.election-timeout, machine.ttl must be at least %v", 8*c.Store.ElectionTimeout)
	case !slices.Contains([]string{"wireguard", "vxlan", "host-gw"}, c.Network.Backend):
		return errors.New("network.backend must be wireguard, vxlan or host-gw")
	case !c.Network.Range.Addr().Is4() || c.Network.Range.Bits() > 22:
		return errors.New("network.range must be an IPv4 network with at least four subnets of size /24")
	case !regexp.MustCompile(`^[\w-]+(\.[\w-]+)*$`).MatchString(c.DNS.Domain):
		return errors.New("dns.domain must be a name such as strake.internal")
	case c.Reboot.HealthTimeout < 20*time.Second:
		return errors.New("reboot.health-timeout must be at least 20s")
	case c.DNS.Listen.Port() == 0:
		return errors.New("dns.listen must be an address with a port")
	}
	for key, value := range c.Machine.Metadata {
		if value == "" && strings.ContainsAny(key, "=:") { // YAML reads {disk=ssd} as a key without a value
			return fmt.Errorf("machine.metadata: write %q as \"KEY: VALUE\", with a space after the colon", key)
		}
	}
	if c.ports, err = fleetd.ParsePortRange(c.Machine.PortRange); err != nil {
		return fmt.Errorf("machine.port-range: %w", err)
	}
	if _, err := reboot.ParseWindows(c.Reboot.Windows, time.Local); err != nil {
		return fmt.Errorf("reboot.windows: %w", err)
	}
	return c.Alert.Check()
}

// userIDs returns the IDs of store.users. After an error, it returns those of the users that exist.
func (c *config) userIDs() (ids []uint32, failed error) {
	for _, name := range c.Store.Users {
		if u, err := user.Lookup(name); err != nil {
			failed = fmt.Errorf("store.users: %w", err)
		} else if id, err := strconv.ParseUint(u.Uid, 10, 32); err == nil {
			ids = append(ids, uint32(id))
		}
	}
	return ids, failed
}

// clientConfig returns the configuration for a process beside the daemon. It must work with a broken file.
func clientConfig() node.Config {
	cfg := node.Config{Dir: stateDir, Systemd: &systemd.Config{}, Socket: fleet.DefaultSocket, Progress: progress}
	if c, err := loadConfig(configFile); err == nil {
		cfg.ElectionTimeout = c.Store.ElectionTimeout
	}
	return cfg
}

// node returns the configuration of the node, without the users of the gateway.
func (c *config) node() node.Config {
	cfg := node.Config{
		Dir: stateDir, Members: c.Store.Members, ReplaceAfter: c.Store.ReplaceAfter, ElectionTimeout: c.Store.ElectionTimeout, Gateway: &node.GatewayConfig{},
		Metadata: c.Machine.Metadata, TTL: c.Machine.TTL, DeadAfter: c.Machine.DeadAfter, PortRange: c.ports, CopyInterval: c.Machine.CopyInterval, DisableHealing: !c.Machine.Heal, Systemd: &systemd.Config{},
		Socket: fleet.DefaultSocket, ListenAll: true, Services: true, PageReaders: c.Page.Readers, Progress: progress, Alert: c.Alert,
		PageCertificate: c.Page.Certificate, PageKey: cmp.Or(c.Page.Key, c.Page.Certificate),
		Reboot: &node.RebootConfig{
			Off: !c.Reboot.Enabled, Windows: c.Reboot.Windows, Group: c.Reboot.Group, HealthCommand: c.Reboot.HealthCommand,
			HealthTimeout: c.Reboot.HealthTimeout, NeedRebootCommand: c.Reboot.NeedRebootCommand,
		},
	}
	if c.Network.Enabled {
		cfg.Network = &node.NetworkConfig{Range: c.Network.Range, Backend: c.Network.Backend}
	}
	if c.DNS.Enabled {
		cfg.DNS = &node.DNSConfig{Domain: c.DNS.Domain, Listen: c.DNS.Listen, Resolved: c.DNS.Resolved}
	}
	return cfg
}

type configCmd struct {
	File  string `arg:"" default:"${config}" help:"File to check. Default: ${config}."`
	Level int    `placeholder:"N" help:"Also check that this version supports a cluster level."`
}

func (cmd configCmd) Run() error {
	if cmd.Level > kv.MaxLevel {
		return fmt.Errorf("this version supports cluster levels up to %d", kv.MaxLevel)
	}
	c, err := loadConfig(cmd.File)
	if err == nil {
		_, err = c.userIDs()
		err = errors.Join(err, c.oldErr)
	}
	if err != nil {
		return err
	}
	for _, note := range c.notes {
		fmt.Println("#", terminal.Cell(note))
	}
	text, err := yaml.Dump(c)
	fmt.Printf("%s", text)
	return err
}

type testAlertCmd struct{}

func (testAlertCmd) Run(ctx context.Context) error {
	c, err := loadConfig(configFile)
	if err == nil {
		err = c.Alert.Test(ctx)
	}
	if err == nil {
		fmt.Println("The test alert was delivered. To apply a new setting, run: systemctl restart strake")
	}
	return err
}
