package cloudinit

import (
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

// oem is a value of the flag -oem: a shorthand for the flags that one platform needs.
type oem struct {
	name string
	set  func(c *cli)
}

func oems() []oem {
	return []oem{
		{"azure", func(c *cli) { c.FromWaagent = "/var/lib/waagent" }},
		{"cloudsigma", func(c *cli) { c.FromCloudSigma = true }},
		{"digitalocean", func(c *cli) { c.FromDigitalOcean = linkLocalURL }},
		{"ec2-compat", func(c *cli) { c.FromEC2, c.FromConfigDrive = linkLocalURL, configDriveDir }},
		{"gce", func(c *cli) { c.FromGCE = "http://metadata.google.internal/" }},
		{"openstack", func(c *cli) { c.FromOpenStack, c.FromConfigDrive = linkLocalURL, configDriveDir }},
		{"packet", func(c *cli) { c.FromPacket = "https://metadata.packet.net/" }},
		{"rackspace-onmetal", func(c *cli) { c.FromConfigDrive, c.ConvertNetconf = configDriveDir, string(network.Debian) }},
		{"vmware", func(c *cli) { c.FromGuestinfo, c.ConvertNetconf = true, string(network.VMware) }},
	}
}

func oemNames() []string {
	var names []string
	for _, o := range oems() {
		names = append(names, o.name)
	}
	return names
}

func formatNames() string {
	var names []string
	for _, f := range network.Formats() {
		names = append(names, string(f))
	}
	return strings.Join(names, ", ")
}

// check applies -oem, which overrides other flags, and validates the flags. If they are invalid,
// it returns the same error message as coreos-cloudinit 1.x, and otherwise "".
func (c *cli) check() string {
	if c.OEM != "" {
		all := oems()
		i := slices.IndexFunc(all, func(o oem) bool { return o.name == c.OEM })
		if i < 0 {
			return fmt.Sprintf("Invalid option to -oem: %q. Supported options: %q", c.OEM, oemNames())
		}
		all[i].set(c)
	}
	if c.FromMetadata && c.FromEC2 == "" {
		c.FromEC2 = linkLocalURL
	}
	if c.ConvertNetconf != "" && !slices.Contains(network.Formats(), network.Format(c.ConvertNetconf)) {
		return fmt.Sprintf("Invalid option to -convert-netconf: '%s'. Supported options: '%s'", c.ConvertNetconf, formatNames())
	}
	if c.RenderCluster != 0 {
		if c.FromFile == "" || c.RenderCluster < 0 {
			return "-render-cluster wants a number of machines and a template in -from-file"
		}
		return ""
	}
	if len(c.sources(nil)) == 0 {
		return "Provide at least one of --from-file, --from-configdrive, --from-ec2-metadata, --from-gce-metadata, " +
			"--from-openstack-metadata, --from-cloudsigma-metadata, --from-packet-metadata, --from-digitalocean-metadata, " +
			"--from-vmware-guestinfo, --from-waagent, --from-url or --from-proc-cmdline"
	}
	return ""
}

// sources returns the sources that the flags select. Local sources come first, because the
// program uses the first available source.
func (c *cli) sources(client *datasource.Client) []datasource.Source {
	var list []datasource.Source
	for _, s := range []struct {
		enabled bool
		source  datasource.Source
	}{
		{c.FromFile != "", datasource.File(c.FromFile)},
		{c.FromConfigDrive != "", datasource.ConfigDrive(c.FromConfigDrive)},
		{c.FromWaagent != "", datasource.Waagent(c.FromWaagent)},
		{c.FromOVFEnv != "", datasource.OVF(client, c.FromOVFEnv)},
		{c.FromGuestinfo, datasource.VMware(client)},
		{c.FromCloudSigma, datasource.CloudSigma()},
		{c.FromEC2 != "", datasource.EC2(client, c.FromEC2)},
		{c.FromGCE != "", datasource.GCE(client, c.FromGCE)},
		{c.FromOpenStack != "", datasource.OpenStack(client, c.FromOpenStack)},
		{c.FromDigitalOcean != "", datasource.DigitalOcean(client, c.FromDigitalOcean)},
		{c.FromPacket != "", datasource.Packet(client, c.FromPacket)},
		{c.FromURL != "", datasource.URL(client, c.FromURL)},
		{c.FromProcCmdline, datasource.ProcCmdline(client, "")},
	} {
		if s.enabled {
			list = append(list, s.source)
		}
	}
	return list
}

// stateName returns the name of the state file for a source. Each file and URL has its own state
// file, so that -prune removes only objects from the same file or URL.
func (c *cli) stateName(s datasource.Source) string {
	if c.Name != "" {
		return c.Name
	}
	switch s.Type() {
	case "local-file":
		file, err := filepath.Abs(c.FromFile)
		if err != nil {
			file = c.FromFile
		}
		if strings.HasPrefix(file, "/usr/share/oem/") {
			return "oem"
		}
		return "local-file:" + file
	case "url":
		if u, err := url.Parse(c.FromURL); err == nil { // without password and query, which may be secret
			return "url:" + u.Host + u.Path
		}
	}
	return s.Type()
}
