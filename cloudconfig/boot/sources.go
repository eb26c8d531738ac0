package boot

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"slices"
	"strings"

	"github.com/strakeproject/strake/cloudconfig/datasource"
	"github.com/strakeproject/strake/cloudconfig/network"
)

const (
	linkLocalURL   = "http://169.254.169.254/"
	configDriveDir = "/media/configdrive"
)

// Sources selects sources of the package datasource. A run uses the first available one, in the order
// of the fields. By default, each is disabled.
type Sources struct {
	File        string // path of the user-data
	ConfigDrive string // directory or ISO image
	Waagent     string // directory of the Azure agent
	OVFEnv      string // path of an OVF environment
	Guestinfo   bool   // VMware guestinfo
	CloudSigma  bool   // server context on the serial port

	EC2, GCE, OpenStack, DigitalOcean, Packet string // URL of the metadata service

	URL         string // URL of the user-data
	ProcCmdline bool   // cloud-config-url=URL in /proc/cmdline
}

// oem is a shorthand for the settings that one platform needs.
type oem struct {
	name string
	set  func(c *Config)
}

func oems() []oem {
	return []oem{
		{"azure", func(c *Config) { c.From.Waagent = "/var/lib/waagent" }},
		{"cloudsigma", func(c *Config) { c.From.CloudSigma = true }},
		{"digitalocean", func(c *Config) { c.From.DigitalOcean = linkLocalURL }},
		{"ec2-compat", func(c *Config) { c.From.EC2, c.From.ConfigDrive = linkLocalURL, configDriveDir }},
		{"gce", func(c *Config) { c.From.GCE = "http://metadata.google.internal/" }},
		{"openstack", func(c *Config) { c.From.OpenStack, c.From.ConfigDrive = linkLocalURL, configDriveDir }},
		{"packet", func(c *Config) { c.From.Packet = "https://metadata.packet.net/" }},
		{"rackspace-onmetal", func(c *Config) { c.From.ConfigDrive, c.ConvertNetconf = configDriveDir, network.Debian }},
		{"vmware", func(c *Config) { c.From.Guestinfo, c.ConvertNetconf = true, network.VMware }},
	}
}

// OEMs returns the names for Config.SetOEM, such as "gce".
func OEMs() []string {
	var names []string
	for _, o := range oems() {
		names = append(names, o.name)
	}
	return names
}

// SetOEM overrides ConvertNetconf and the fields of From as far as a platform needs them. It fails if
// the name is not one of OEMs.
func (c *Config) SetOEM(name string) error {
	i := slices.Index(OEMs(), name)
	if i < 0 {
		return fmt.Errorf("unknown OEM %q, want one of %q", name, OEMs())
	}
	oems()[i].set(c)
	return nil
}

// selectSource returns the first available source.
func (p *program) selectSource(ctx context.Context) (datasource.Source, error) {
	sources := p.sources(p.client)
	if len(sources) == 0 {
		return nil, errors.New("boot: From is missing")
	}
	for _, s := range sources {
		p.log.Info(fmt.Sprintf("Checking availability of %q", s.Type()))
	}
	source, err := datasource.Select(ctx, sources...)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", noSource, err)
	}
	return source, nil
}

// sources returns the sources that From selects. Local sources come first, because the
// program uses the first available source.
func (c *Config) sources(client *datasource.Client) []datasource.Source {
	var list []datasource.Source
	for _, s := range []struct {
		enabled bool
		source  datasource.Source
	}{
		{c.From.File != "", datasource.File(c.From.File)},
		{c.From.ConfigDrive != "", datasource.ConfigDrive(c.From.ConfigDrive)},
		{c.From.Waagent != "", datasource.Waagent(c.From.Waagent)},
		{c.From.OVFEnv != "", datasource.OVF(client, c.From.OVFEnv)},
		{c.From.Guestinfo, datasource.VMware(client)},
		{c.From.CloudSigma, datasource.CloudSigma()},
		{c.From.EC2 != "", datasource.EC2(client, c.From.EC2)},
		{c.From.GCE != "", datasource.GCE(client, c.From.GCE)},
		{c.From.OpenStack != "", datasource.OpenStack(client, c.From.OpenStack)},
		{c.From.DigitalOcean != "", datasource.DigitalOcean(client, c.From.DigitalOcean)},
		{c.From.Packet != "", datasource.Packet(client, c.From.Packet)},
		{c.From.URL != "", datasource.URL(client, c.From.URL)},
		{c.From.ProcCmdline, datasource.ProcCmdline(client, "")},
	} {
		if s.enabled {
			list = append(list, s.source)
		}
	}
	return list
}

// stateName returns the name of the state file for a source. Each file and URL has its own state
// file, so that Prune removes only objects from the same file or URL.
func (c *Config) stateName(s datasource.Source) string {
	if c.Name != "" {
		return c.Name
	}
	switch s.Type() {
	case "local-file":
		file, err := filepath.Abs(c.From.File)
		if err != nil {
			file = c.From.File
		}
		if strings.HasPrefix(file, "/usr/share/oem/") {
			return "oem"
		}
		return "local-file:" + file
	case "url":
		if u, err := url.Parse(c.From.URL); err == nil { // without password and query, which may be secret
			return "url:" + u.Host + u.Path
		}
	}
	return s.Type()
}
