package strake

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"strconv"

	"go.yaml.in/yaml/v4"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/internal/config/settings"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/reboot/rollout"
	"github.com/strakeproject/strake/schedule/fleet"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/schedule/node/install"
	"github.com/strakeproject/strake/unit/systemd"
)

const (
	configFile = settings.File
	stateDir   = install.StateDir
)

type config struct {
	settings.Settings `yaml:",inline"`

	isImage bool
	updates rollout.Settings // from oldFiles, on the image
	notes   []string         // a line for each variable in oldFiles
	oldErr  error            // a mistake in oldFiles
}

func loadConfig(path string) (*config, error) {
	text, err := os.ReadFile(path)
	if path == configFile && errors.Is(err, fs.ErrPermission) {
		return nil, fmt.Errorf("%w, to read %s", errNotRoot, path)
	}
	if err != nil && (path != configFile || !errors.Is(err, fs.ErrNotExist)) {
		return nil, err
	}
	c, err := parseConfig(text, os.DirFS("/"))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return c, nil
}

// hideReceiver takes the file away from other users if it has a receiver of alerts. Up to 0.4.0, all could read it.
func (c *config) hideReceiver(path string) error {
	if c.Alert.URL == "" && c.Alert.Command == "" {
		return nil
	}
	info, err := os.Stat(path)
	if err != nil || info.Mode()&0o007 == 0 {
		return err
	}
	return os.Chmod(path, settings.Mode)
}

func parseConfig(text []byte, root fs.FS) (*config, error) {
	c := &config{Settings: settings.Default()}
	c.inherit(root)
	return c, c.Read(text)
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
		cfg.ElectionTimeout = c.node().ElectionTimeout
		cfg.Alert = c.node().Alert
	}
	return cfg
}

// node returns the configuration of the node, without the users of the gateway.
func (c *config) node() node.Config {
	cfg := node.Config{
		Dir: stateDir, Members: c.Store.Members, ReplaceAfter: c.Store.ReplaceAfter, Gateway: &node.GatewayConfig{},
		Metadata: c.Machine.Metadata, DeadAfter: c.Machine.DeadAfter, PortRange: c.Ports, CopyInterval: c.Machine.CopyInterval, DisableHealing: !c.Machine.Heal, Systemd: &systemd.Config{},
		Socket: fleet.DefaultSocket, ListenAll: c.API.ListenAll, ListenLoopback: true, Services: true, PageReaders: c.Page.Readers, Progress: progress, Alert: node.AlertConfig(c.Alert),
		PageCertificate: c.Page.Certificate, PageKey: cmp.Or(c.Page.Key, c.Page.Certificate),
		Reboot: &node.RebootConfig{
			Off: !c.Reboot.Enabled, Windows: c.Reboot.Windows, Group: c.Reboot.Group, HealthCommand: c.Reboot.HealthCommand,
			HealthTimeout: c.Reboot.HealthTimeout, NeedRebootCommand: c.Reboot.NeedRebootCommand,
		},
	}
	if c.Own.TTL {
		cfg.TTL = c.Machine.TTL
	}
	if c.Own.ElectionTimeout {
		cfg.ElectionTimeout = c.Store.ElectionTimeout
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
	if err := install.CheckCandidate(); err != nil {
		return err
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
	fmt.Println("# Unless the file sets them, ttl, dead-after and election-timeout follow the cluster. See: strake timing")
	text, err := yaml.Dump(c)
	fmt.Printf("%s", text)
	return err
}
