package cloudinit

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cloudconfig/boot"
	"github.com/strakeproject/strake/cloudconfig/network"
)

// cli is the command line.
type cli struct {
	FromFile         string `name:"from-file" placeholder:"PATH" group:"source" help:"Read user-data from a file."`
	FromURL          string `name:"from-url" placeholder:"URL" group:"source" help:"Download user-data from a URL."`
	FromConfigDrive  string `name:"from-configdrive" placeholder:"PATH" group:"source" help:"Read a config drive: a directory or an ISO image."`
	FromWaagent      string `name:"from-waagent" placeholder:"DIR" group:"source" help:"Read the directory of the Azure agent."`
	FromEC2          string `name:"from-ec2-metadata" placeholder:"URL" group:"source" help:"Use the EC2 metadata service at this URL."`
	FromMetadata     bool   `name:"from-metadata-service" group:"source" help:"Deprecated: use -from-ec2-metadata http://169.254.169.254/."`
	FromGCE          string `name:"from-gce-metadata" placeholder:"URL" group:"source" help:"Use the GCE metadata service at this URL."`
	FromOpenStack    string `name:"from-openstack-metadata" placeholder:"URL" group:"source" help:"Use the OpenStack metadata service at this URL."`
	FromDigitalOcean string `name:"from-digitalocean-metadata" placeholder:"URL" group:"source" help:"Use the DigitalOcean metadata service at this URL."`
	FromPacket       string `name:"from-packet-metadata" placeholder:"URL" group:"source" help:"Use the Packet metadata service at this URL."`
	FromCloudSigma   bool   `name:"from-cloudsigma-metadata" group:"source" help:"Read the CloudSigma server context from the serial port."`
	FromProcCmdline  bool   `name:"from-proc-cmdline" group:"source" help:"Download user-data from cloud-config-url=URL in /proc/cmdline."`
	FromGuestinfo    bool   `name:"from-vmware-guestinfo" group:"source" help:"Read VMware guestinfo with vmtoolsd."`
	FromOVFEnv       string `name:"from-vmware-ovf-env" placeholder:"PATH" group:"source" help:"Read an OVF environment from a file."`
	OEM              string `name:"oem" placeholder:"NAME" group:"source" help:"Set the flags for a platform: ${oems}."`

	ConvertNetconf string        `name:"convert-netconf" placeholder:"FORMAT" help:"Convert the platform's network configuration for networkd: ${formats}."`
	Workspace      string        `name:"workspace" default:"/var/lib/coreos-cloudinit" placeholder:"DIR" help:"Directory for scripts and state files."`
	SSHKeyName     string        `name:"ssh-key-name" default:"coreos-cloudinit" placeholder:"NAME" help:"Name of the SSH key set."`
	DefaultUser    string        `name:"default-user" placeholder:"NAME" help:"User for top-level SSH keys. Default: core, debian or ubuntu."`
	Name           string        `name:"name" placeholder:"NAME" help:"Name of the state file. Default: source and path."`
	Prune          bool          `name:"prune" help:"Remove what this source no longer contains."`
	IgnoreFailure  bool          `name:"ignore-failure" help:"Exit with 0 even if user-data cannot be fetched or parsed."`
	Timeout        time.Duration `name:"timeout" default:"5m" help:"Time limit for finding a source and all downloads."`
	Wait           time.Duration `name:"wait" default:"2m" help:"Time limit for starting a unit. 0: no limit."`

	Validate bool   `name:"validate" group:"mode" help:"Only check the user-data."`
	DryRun   bool   `name:"dry-run" group:"mode" help:"Only print what would change."`
	Report   string `name:"report" default:"text" enum:"text,json" group:"mode" help:"Output format: text or json."`
	Root     string `name:"root" default:"/" placeholder:"DIR" group:"mode" help:"Configure the image in this directory, not this machine."`

	WriteConfigDrive string        `name:"write-config-drive" placeholder:"PATH" group:"drive" help:"Write a config drive from the source: FILE.iso or a directory."`
	Hostname         string        `name:"hostname" placeholder:"NAME" group:"drive" help:"Host name on the config drive."`
	RenderCluster    int           `name:"render-cluster" placeholder:"N" group:"drive" help:"Write NAME.yaml and NAME.iso for N machines from a template."`
	Out              string        `name:"out" default:"." placeholder:"DIR" group:"drive" help:"Output directory of -render-cluster."`
	NamePrefix       string        `name:"name-prefix" default:"core" placeholder:"TEXT" group:"drive" help:"Prefix of the machine names. A number follows."`
	AddressFirst     netip.Addr    `name:"address-first" placeholder:"IP" group:"drive" help:"Address of the first machine. The others get the next ones."`
	Discovery        string        `name:"discovery" placeholder:"URL" group:"drive" help:"Discovery service that creates a token for the cluster."`
	TokenTTL         time.Duration `name:"token-ttl" default:"720h" group:"drive" help:"Time after which the join tokens of <STRAKE> expire."`
	SSHKey           string        `name:"ssh-key" placeholder:"FILE" group:"drive" help:"File with public keys, one on each line."`

	Version kong.VersionFlag `name:"version" help:"Print the version."`
}

func formatNames() string {
	var names []string
	for _, f := range network.Formats() {
		names = append(names, string(f))
	}
	return strings.Join(names, ", ")
}

// config applies -oem, which overrides other flags, and validates the flags. If they are invalid,
// it returns the same error message as coreos-cloudinit 1.x, and otherwise "".
func (c *cli) config() (boot.Config, string) {
	cfg := boot.Config{
		From: c.sources(), Timeout: c.Timeout, Addresses: cloudconfig.ReadAddresses(os.Getenv),
		ConvertNetconf: network.Format(c.ConvertNetconf), Root: c.Root, DryRun: c.DryRun, Wait: c.Wait,
		Workspace: c.Workspace, KeySet: c.SSHKeyName, DefaultUser: c.DefaultUser, Name: c.Name, Prune: c.Prune,
	}
	if c.OEM != "" && cfg.SetOEM(c.OEM) != nil {
		return cfg, fmt.Sprintf("Invalid option to -oem: %q. Supported options: %q", c.OEM, boot.OEMs())
	}
	if c.FromMetadata && cfg.From.EC2 == "" {
		cfg.From.EC2 = "http://169.254.169.254/"
	}
	if cfg.ConvertNetconf != "" && !slices.Contains(network.Formats(), cfg.ConvertNetconf) {
		return cfg, fmt.Sprintf("Invalid option to -convert-netconf: '%s'. Supported options: '%s'", cfg.ConvertNetconf, formatNames())
	}
	if c.RenderCluster != 0 {
		if c.FromFile == "" || c.RenderCluster < 0 {
			return cfg, "-render-cluster wants a number of machines and a template in -from-file"
		}
		if c.TokenTTL <= 0 {
			return cfg, "-token-ttl wants a positive time, such as 48h"
		}
		return cfg, ""
	}
	if cfg.From == (boot.Sources{}) {
		return cfg, "Provide at least one of --from-file, --from-configdrive, --from-ec2-metadata, --from-gce-metadata, " +
			"--from-openstack-metadata, --from-cloudsigma-metadata, --from-packet-metadata, --from-digitalocean-metadata, " +
			"--from-vmware-guestinfo, --from-waagent, --from-url or --from-proc-cmdline"
	}
	return cfg, ""
}

func (c *cli) sources() boot.Sources {
	return boot.Sources{
		File: c.FromFile, ConfigDrive: c.FromConfigDrive, Waagent: c.FromWaagent, OVFEnv: c.FromOVFEnv,
		Guestinfo: c.FromGuestinfo, CloudSigma: c.FromCloudSigma, URL: c.FromURL, ProcCmdline: c.FromProcCmdline,
		EC2: c.FromEC2, GCE: c.FromGCE, OpenStack: c.FromOpenStack, DigitalOcean: c.FromDigitalOcean, Packet: c.FromPacket,
	}
}
