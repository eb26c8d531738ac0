package cloudconfig

import (
	"cmp"
	"io/fs"
	"slices"
	"strings"
)

// Config is a parsed cloud-config. The zero value changes nothing.
type Config struct {
	// Hostname is the name of the machine. Empty keeps the current name.
	Hostname string
	// FQDN is the host name with its domain. It is written to /etc/hosts.
	FQDN string
	// Timezone is a name such as "Europe/Berlin". Empty keeps the current zone.
	Timezone string
	// SSHAuthorizedKeys are keys for the default user, see Options.DefaultUser.
	SSHAuthorizedKeys []string
	// Users may contain the default user under the name "default".
	Users      []User
	WriteFiles []File
	// Passwords are initial passwords. Apply sets each of them only once, so that it does not
	// overwrite a password that the user has changed.
	Passwords []Password
	// SSHPasswords configures the password login of sshd: "yes", "no", or empty for no change.
	SSHPasswords string
	// ManageEtcHosts is "localhost" to overwrite /etc/hosts, "true" to add a line with the host
	// name to it, or empty for no change.
	ManageEtcHosts string
	Setup          Setup
	CoreOS         CoreOS
	Strake         Strake
}

// Strake is the section "strake", which starts a cluster or joins one. It needs either Up, or Join and
// Token. The machine does this once: a later change has no effect while it is in a cluster.
type Strake struct {
	// Up starts a new cluster, unless the machine is or was in one.
	Up bool
	// JoinKey makes the new cluster accept tokens that were made in advance, see package
	// cloudconfig/cluster. Keep it secret.
	JoinKey string
	// Peers are the addresses of the other machines. If one of them is in a cluster, Up starts none.
	Peers []string

	// Join has addresses or host names of the machine that has made Token.
	Join []string
	// Token is from "strake token", or belongs to a JoinKey. Keep it secret.
	Token string
	// Witness makes the machine only vote in the store.
	Witness bool

	// Name is the name of the machine in the cluster. Default: the host name.
	Name string
	// Address is its fixed IP address. Default: the static IPv4 address in the .network files of the
	// Config, or else an address from the routes.
	Address string
	// AdvertiseAddress is the outer address of a machine behind 1:1 NAT. Default: no NAT.
	AdvertiseAddress string
}

func (s Strake) isSet() bool { return s.Up || len(s.Join) > 0 }

// Setup lists the packages to install and the commands to run, in the order of the fields.
// Commands are lines of a /bin/sh script.
type Setup struct {
	// BootCommands run at every boot, before other services start.
	BootCommands []string
	// UpdatePackages refreshes the package lists. UpgradePackages also upgrades all installed
	// packages.
	UpdatePackages, UpgradePackages bool
	// Packages are package names for apt-get. "NAME=VERSION" selects a version.
	Packages []string
	// Commands run once. They run again if any field of Setup except BootCommands changes.
	Commands []string
}

// CoreOS is the section "coreos" of a cloud-config.
type CoreOS struct {
	// Etcd, Etcd2, Fleet, Flannel and Locksmith are the options of each service, as environment
	// variables.
	Etcd, Etcd2, Fleet, Flannel, Locksmith Environment

	Update Update
	OEM    OEM
	Units  []Unit
}

// User is an account to create. If the account existed before the first run, only its password
// and SSH keys change.
type User struct {
	// Name is the login name. A user without a name is skipped.
	Name string
	// PasswordHash is a crypt(3) hash. If it is empty, PasswordText is used.
	PasswordHash string
	GECOS        string
	HomeDir      string
	PrimaryGroup string
	// PasswordText is the password in plain text. If PasswordHash is empty too, no password is
	// set.
	PasswordText string
	// LockPassword disables the password login of the user.
	LockPassword bool
	// Groups are the supplementary groups.
	Groups []string
	Shell  string
	// UID is a number. Empty selects the next free UID.
	UID string
	// Sudo is a list of sudo rules, such as "ALL=(ALL) NOPASSWD:ALL".
	Sudo []string

	NoCreateHome bool
	NoUserGroup  bool
	NoLogInit    bool
	System       bool

	SSHAuthorizedKeys []string
	// SSHImportGithubUsers are names of GitHub users. Apply downloads their public SSH keys. In a
	// cloud-config, the names are under coreos-ssh-import-github or
	// coreos-ssh-import-github-users.
	SSHImportGithubUsers []string
	// SSHImportURL is the URL of a JSON list of SSH keys.
	SSHImportURL string
}

// Password is the initial password of a user.
type Password struct {
	User string // "default" is the default user
	Hash string // a crypt(3) hash
	Text string // the password in plain text, used if Hash is empty
	// Expire forces the user to change the password at the first login.
	Expire bool
}

// File is a file to write.
type File struct {
	// Path is an absolute, clean path. Parse makes relative paths absolute and resolves "..".
	Path string
	// Content is the decoded content of the file.
	Content string
	// Mode holds the permission bits. Parse sets 0644 if the cloud-config contains no permissions, but 0600
	// for /etc/strake.yaml. In a Config that is built by hand, 0 means that only root can read the file.
	// With Append, 0 keeps the mode of the file.
	Mode fs.FileMode
	// Owner is "user", "user:group" or numeric IDs, as in chown(1). Empty means root:root. With
	// Append, empty keeps the owner of the file.
	Owner string
	// Append adds Content at the end of the file, unless the file already contains it.
	Append bool
	// Defer writes the file once, after the packages of [Setup] are installed.
	Defer bool
}

// Update configures the update engine and locksmith.
type Update struct {
	// RebootStrategy is "etcd-lock", "reboot", "off" or empty.
	RebootStrategy string
	Group          string
	Server         string
}

// OEM describes the platform of the machine. It is written to /etc/oem-release.
type OEM struct {
	ID           string
	Name         string
	VersionID    string
	HomeURL      string
	BugReportURL string
}

// Unit is a systemd unit to write, enable, mask or start.
type Unit struct {
	// Name includes the suffix, such as ".service". A unit without a name is skipped.
	Name string
	// Runtime writes the unit below /run instead of /etc.
	Runtime bool
	// Content is the text of the unit file. If it is empty, no unit file is written.
	Content string
	DropIns []DropIn
	Enable  bool
	Mask    bool
	// Command runs after all files are written: start, stop, restart, reload, try-restart,
	// reload-or-restart, reload-or-try-restart or empty.
	Command string
}

// DropIn is a drop-in file of a unit. A DropIn without a name or content is skipped.
type DropIn struct {
	Name    string
	Content string
}

// Merge merges several Configs into a new one. Lists are concatenated. For all other values, and
// for each variable of a service, the first Config with a value wins. For example, the host name
// in the user-data overrides the host name in the meta-data if the user-data comes first. Merge
// skips nil Configs.
func Merge(configs ...*Config) *Config {
	m := &Config{}
	for _, c := range configs {
		if c == nil {
			continue
		}
		m.Hostname = cmp.Or(m.Hostname, c.Hostname)
		m.FQDN = cmp.Or(m.FQDN, c.FQDN)
		m.Timezone = cmp.Or(m.Timezone, c.Timezone)
		m.SSHAuthorizedKeys = slices.Concat(m.SSHAuthorizedKeys, c.SSHAuthorizedKeys)
		m.Users = slices.Concat(m.Users, c.Users)
		m.WriteFiles = slices.Concat(m.WriteFiles, c.WriteFiles)
		m.ManageEtcHosts = cmp.Or(m.ManageEtcHosts, c.ManageEtcHosts)
		m.Passwords = slices.Concat(m.Passwords, c.Passwords)
		m.SSHPasswords = cmp.Or(m.SSHPasswords, c.SSHPasswords)
		m.Setup = m.Setup.merge(c.Setup)
		m.CoreOS.merge(c.CoreOS)
		if !m.Strake.isSet() { // do not mix two sections
			m.Strake = c.Strake
		}
	}
	return m
}

func (s Setup) merge(o Setup) Setup {
	return Setup{
		BootCommands:    slices.Concat(s.BootCommands, o.BootCommands),
		UpdatePackages:  s.UpdatePackages || o.UpdatePackages,
		UpgradePackages: s.UpgradePackages || o.UpgradePackages,
		Packages:        slices.Concat(s.Packages, o.Packages),
		Commands:        slices.Concat(s.Commands, o.Commands),
	}
}

func (s Setup) hasPackages() bool {
	return s.UpdatePackages || s.UpgradePackages || len(s.Packages) > 0
}

func (m *CoreOS) merge(c CoreOS) {
	m.Etcd = etcd.merge(m.Etcd, c.Etcd)
	m.Etcd2 = etcd2.merge(m.Etcd2, c.Etcd2)
	m.Fleet = fleet.merge(m.Fleet, c.Fleet)
	m.Flannel = flannel.merge(m.Flannel, c.Flannel)
	m.Locksmith = locksmith.merge(m.Locksmith, c.Locksmith)
	m.Update.RebootStrategy = cmp.Or(m.Update.RebootStrategy, c.Update.RebootStrategy)
	m.Update.Group = cmp.Or(m.Update.Group, c.Update.Group)
	m.Update.Server = cmp.Or(m.Update.Server, c.Update.Server)
	if m.OEM.ID == "" { // the fields describe one platform; do not mix two
		m.OEM = c.OEM
	}
	m.Units = slices.Concat(m.Units, c.Units)
}

// merge merges the variables of two Configs. If both set a variable, the value in a wins.
func (s service) merge(a, b Environment) Environment {
	var merged Environment
	for _, o := range s.options {
		name := o.variable(s.prefix)
		if value := cmp.Or(a.Lookup(name), b.Lookup(name)); value != "" {
			merged = append(merged, Variable{Name: name, Value: value})
		}
	}
	return merged
}

// Environment contains the options of one service as environment variables. Parse returns them in
// a fixed order, without options that have a zero value (empty, 0, false).
type Environment []Variable

// Variable is one environment variable.
type Variable struct {
	Name  string // for example ETCD_DISCOVERY
	Value string
}

// Lookup returns the value of a variable, or "" if it is not set.
func (e Environment) Lookup(name string) string {
	i := slices.IndexFunc(e, func(v Variable) bool { return v.Name == name })
	if i < 0 {
		return ""
	}
	return e[i].Value
}

// Dropins returns the files that pass the options to the services: a systemd drop-in for each
// of etcd, etcd2, fleet and locksmith, and an environment file for flannel. A service without
// options has no file.
//
// systemd replaces %H in a value with the host name.
func (c *Config) Dropins() []File {
	var files []File
	for _, s := range []struct {
		unit string
		env  Environment
	}{
		{"etcd.service", c.CoreOS.Etcd},
		{"etcd2.service", c.CoreOS.Etcd2},
		{"fleet.service", c.CoreOS.Fleet},
		{"locksmithd.service", c.CoreOS.Locksmith},
	} {
		if len(s.env) > 0 {
			files = append(files, File{
				Path:    "/run/systemd/system/" + s.unit + ".d/20-cloudinit.conf",
				Content: s.env.dropin(),
				Mode:    defaultMode,
			})
		}
	}
	if env := c.CoreOS.Flannel; len(env) > 0 {
		files = append(files, File{Path: "/run/flannel/options.env", Content: env.file(), Mode: defaultMode})
	}
	return files
}

// quoted escapes characters for a double-quoted value in a unit file.
var quoted = strings.NewReplacer(`\`, `\\`, `"`, `\"`)

// dropin returns a systemd drop-in that sets the variables.
func (e Environment) dropin() string {
	var b strings.Builder
	b.WriteString("[Service]\n")
	for _, v := range e {
		b.WriteString(`Environment="` + v.Name + "=" + quoted.Replace(v.Value) + "\"\n")
	}
	return b.String()
}

// file returns an environment file that sets the variables. Like coreos-cloudinit 1.x, it omits
// the last newline.
func (e Environment) file() string {
	var lines []string
	for _, v := range e {
		lines = append(lines, v.Name+"="+v.Value)
	}
	return strings.Join(lines, "\n")
}
