// Package settings reads and checks /etc/strake.yaml, for strake and for the validation of a cloud-config that writes it.
package settings

import (
	"bytes"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"math"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v4"

	"github.com/strakeproject/strake/internal/config/window"
	"github.com/strakeproject/strake/internal/config/yamllimit"
	"github.com/strakeproject/strake/internal/raft/election"
)

const (
	// File is the path of the settings on a machine.
	File = "/etc/strake.yaml"
	// Mode is that of a new File, which can have the secret URL of a webhook.
	Mode = 0o600
)

// Defaults documents each field of Settings, and is the only source of its default.
//
//go:embed strake.yaml
var Defaults string

// Settings is the content of File.
type Settings struct {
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
	API struct {
		ListenAll bool `yaml:"listen-all"`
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
	Alert Alert
	Debug bool

	Ports [2]uint16 `yaml:"-"` // parsed from Machine.PortRange
	// Own is true for the timers that a text has named. The others follow the timing of the cluster.
	Own struct{ TTL, ElectionTimeout bool } `yaml:"-"`
}

// Default returns the settings of a machine without the file.
func Default() (c Settings) {
	if err := c.Read([]byte(Defaults)); err != nil {
		panic(err)
	}
	c.Own = Settings{}.Own // the defaults name all keys
	return c
}

// Read replaces the settings that a text names, and checks the result.
func (c *Settings) Read(text []byte) error {
	if err := yamllimit.Check(text); err != nil {
		return err
	}
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	decoder.KnownFields(true)
	err := decoder.Decode(c)
	for err == nil {
		var next yaml.Node
		if err = decoder.Decode(&next); err == nil && len(next.Content) > 0 && next.Content[0].ShortTag() != "!!null" {
			return fmt.Errorf("line %d: a second YAML document begins: remove the ---", next.Line)
		}
	}
	if at, ok := errors.AsType[*yaml.LoadError](err); ok {
		reason := regexp.MustCompile(`^field (.*) not found in type .*`).ReplaceAllString(at.Message, "unknown setting $1")
		reason = regexp.MustCompile(`^unknown setting (\w+)\.(\S+)$`).ReplaceAllString(reason, "$0: write $1: {$2: VALUE}")
		reason = regexp.MustCompile("^cannot construct .*`(.*)` into time.Duration$").ReplaceAllString(reason, "$1 is not a time such as 20s or 5m")
		return fmt.Errorf("line %d: %s", at.Mark.Line, explainType(reason))
	}
	if !errors.Is(err, io.EOF) {
		return err
	}
	c.noteOwnTimers(text)
	return c.Check()
}

// explainType rewords the error of the decoder for a value of the wrong type. It returns other errors as they are.
func explainType(reason string) string {
	found := regexp.MustCompile("(?s)^cannot construct !!(\\w+)(?: `(.*)`)? into (.*)$").FindStringSubmatch(reason)
	if found == nil {
		return reason
	}
	tag, goType := found[1], found[3]
	got := found[2]
	switch tag {
	case "str":
		got = "the text " + strconv.Quote(got)
	case "seq":
		got = "a list"
	case "map":
		got = "a section"
	}
	want := "a single value"
	switch {
	case goType == "int":
		want = "a whole number without quotes"
	case goType == "bool":
		want = "true or false without quotes"
	case strings.HasPrefix(goType, "[]"):
		want = "a list such as [A, B]"
	case strings.HasPrefix(goType, "map["), strings.HasPrefix(goType, "struct"), strings.HasPrefix(goType, "settings."):
		want = "a section with lines such as KEY: VALUE"
	}
	return fmt.Sprintf("got %s, want %s", got, want)
}

// noteOwnTimers updates Own from a valid text. A value that equals its default counts, too.
func (c *Settings) noteOwnTimers(text []byte) {
	var named Settings
	_ = yaml.NewDecoder(bytes.NewReader(text)).Decode(&named) // fails only for an empty text
	c.Own.TTL = c.Own.TTL || named.Machine.TTL != 0
	c.Own.ElectionTimeout = c.Own.ElectionTimeout || named.Store.ElectionTimeout != 0
}

// Check returns an error for the first wrong value, and sets Ports.
func (c *Settings) Check() (err error) {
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
	case c.Store.ElectionTimeout < election.DefaultTimeout || c.Store.ElectionTimeout > 30*time.Second:
		return errors.New("store.election-timeout must be from 1.25s to 30s")
	case c.Store.ElectionTimeout > election.DefaultTimeout && c.Machine.TTL < 8*c.Store.ElectionTimeout:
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
	if c.Ports, err = ParsePortRange(c.Machine.PortRange); err != nil {
		return fmt.Errorf("machine.port-range: %w", err)
	}
	if _, err := window.ParseList(c.Reboot.Windows); err != nil {
		return fmt.Errorf("reboot.windows: %w", err)
	}
	return c.Alert.Check()
}

// Alert has the fields of node.AlertConfig.
type Alert struct {
	URL, Command string
	After        time.Duration
}

// Check returns an error if a field is invalid.
func (c Alert) Check() error {
	if u, err := url.Parse(c.URL); c.URL != "" && (err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "") {
		return errors.New("alert.url must be a URL that begins with http:// or https://")
	}
	if c.After != 0 && c.After < time.Second {
		return errors.New("alert.after must be at least 1s")
	}
	return nil
}

// ParsePortRange parses "FIRST-LAST".
func ParsePortRange(text string) (ports [2]uint16, err error) {
	first, last, _ := strings.Cut(text, "-")
	for i, word := range []string{first, last} {
		n, err := strconv.Atoi(strings.TrimSpace(word))
		if err != nil || n < 1 || n > math.MaxUint16 {
			return ports, fmt.Errorf("%q is not a range like 20000-20999", text)
		}
		ports[i] = uint16(n)
	}
	if ports[0] > ports[1] {
		return ports, fmt.Errorf("%q begins after its end", text)
	}
	return ports, nil
}
