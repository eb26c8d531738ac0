// Package cluster creates the cloud-configs for all machines of a cluster.
//
//	machines, err := cluster.Machines("core", 3, netip.MustParseAddr("192.168.15.101"))
//	c := cluster.Cluster{Machines: machines, SSHKeys: keys}
//	for _, config := range c.Configs(&cloudconfig.Config{}) {
//		text, err := cloudconfig.Marshal(config)
//		err = os.WriteFile(filepath.Join(dir, config.Hostname+".yaml"), text, 0o644)
//	}
//
// The machines become one etcd cluster: each config contains the names and addresses of
// all machines, or the URL of a discovery token.
//
// [Cluster.Render] creates the cloud-configs from a template with placeholders such as
// <HOSTNAME>. With <STRAKE>, the machines become a cluster of strake instead. The command
// coreos-cloudinit -render-cluster uses it.
package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/internal/config/jointoken"
)

// Cluster describes the machines of a new cluster.
type Cluster struct {
	Machines []Machine
	// Discovery is the URL of a discovery token. If it is empty, the etcd members find each other
	// through the option initial-cluster, which lists all machines.
	Discovery string
	// SSHKeys are public keys for the default user of every machine.
	SSHKeys []string
	// TokenTTL is the time after Render in which the machines of <STRAKE> can join. Default: 30 days.
	TokenTTL time.Duration
	// Logger logs a warning if Render replaces the URL of a discovery service. Default: no log.
	Logger *slog.Logger
}

// Machine is a machine of a cluster.
type Machine struct {
	Name string
	// Address is the IP address of the machine. If it is not set, the other machines connect to
	// Name.
	Address netip.Addr
}

// Machines returns n machines with the names PREFIX1, PREFIX2 and so on, and with consecutive
// addresses. The parameter first is the address of the first machine. If it is the zero Addr, the
// machines have no addresses.
func Machines(prefix string, n int, first netip.Addr) ([]Machine, error) {
	machines := make([]Machine, n)
	address := first
	for i := range machines {
		machines[i] = Machine{Name: fmt.Sprint(prefix, i+1), Address: address}
		if first.IsValid() && !address.IsValid() {
			return nil, fmt.Errorf("no free address for %s", machines[i].Name)
		}
		address = address.Next()
	}
	return machines, nil
}

// host returns the address or the name at which the other machines reach the machine.
func (m Machine) host() string {
	if m.Address.IsValid() {
		return m.Address.String()
	}
	return m.Name
}

// url returns the URL of a port on the machine.
func (m Machine) url(scheme, port string) string {
	return scheme + "://" + net.JoinHostPort(m.host(), port)
}

// peerScheme returns the scheme of the URLs between members with these options.
func peerScheme(etcd cloudconfig.Environment) string {
	urls := cmp.Or(etcd.Lookup("ETCD_INITIAL_ADVERTISE_PEER_URLS"), etcd.Lookup("ETCD_LISTEN_PEER_URLS"))
	return schemeOf(urls, etcd.Lookup("ETCD_PEER_CERT_FILE"))
}

// clientScheme returns the scheme of the URLs for the clients of a member with these options.
func clientScheme(etcd cloudconfig.Environment) string {
	urls := cmp.Or(etcd.Lookup("ETCD_ADVERTISE_CLIENT_URLS"), etcd.Lookup("ETCD_LISTEN_CLIENT_URLS"))
	return schemeOf(urls, etcd.Lookup("ETCD_CERT_FILE"))
}

// schemeOf follows the URLs that the user has written. Without any, a certificate asks for TLS.
func schemeOf(urls, certFile string) string {
	hasOnlyCert := urls == "" && certFile != ""
	if hasOnlyCert || strings.Contains(urls, "https://") {
		return "https"
	}
	return "http"
}

// initialCluster returns the value of etcd's option initial-cluster.
func (c *Cluster) initialCluster(scheme string) string {
	var members []string
	for _, m := range c.Machines {
		members = append(members, m.Name+"="+m.url(scheme, "2380"))
	}
	return strings.Join(members, ",")
}

// Configs returns one config for each machine. Each is a copy of common. Configs adds the SSH
// keys, the host name, and the options of etcd2 and fleet that contain names or addresses. It
// does not change options that common already contains. It adds no units: common must contain the
// units to start. The URLs for peers or for clients get https if common has such a URL for them, or
// only a certificate.
func (c *Cluster) Configs(common *cloudconfig.Config) []*cloudconfig.Config {
	var configs []*cloudconfig.Config
	peers := peerScheme(common.CoreOS.Etcd2)
	clients := clientScheme(common.CoreOS.Etcd2)
	for _, m := range c.Machines {
		config := *common
		config.Hostname = m.Name
		config.SSHAuthorizedKeys = slices.Concat(common.SSHAuthorizedKeys, c.SSHKeys)
		etcd := cloudconfig.Environment{
			{Name: "ETCD_ADVERTISE_CLIENT_URLS", Value: m.url(clients, "2379")},
			{Name: "ETCD_DISCOVERY", Value: c.Discovery},
			{Name: "ETCD_INITIAL_ADVERTISE_PEER_URLS", Value: m.url(peers, "2380")},
			{Name: "ETCD_INITIAL_CLUSTER", Value: c.initialCluster(peers)},
			{Name: "ETCD_LISTEN_CLIENT_URLS", Value: clients + "://0.0.0.0:2379"},
			{Name: "ETCD_LISTEN_PEER_URLS", Value: peers + "://0.0.0.0:2380"},
			{Name: "ETCD_NAME", Value: m.Name},
		}
		if c.Discovery != "" { // etcd does not accept discovery and initial-cluster together
			etcd[3].Value = ""
		}
		config.CoreOS.Etcd2 = withDefaults(common.CoreOS.Etcd2, etcd)
		if m.Address.IsValid() {
			fleet := cloudconfig.Environment{{Name: "FLEET_PUBLIC_IP", Value: m.Address.String()}}
			config.CoreOS.Fleet = withDefaults(common.CoreOS.Fleet, fleet)
		}
		configs = append(configs, &config)
	}
	return configs
}

// withDefaults returns a copy of env in which each unset variable has its default, if there is one.
func withDefaults(env, defaults cloudconfig.Environment) cloudconfig.Environment {
	env = slices.Clone(env)
	for _, v := range defaults {
		if v.Value != "" && env.Lookup(v.Name) == "" {
			env = append(env, v)
		}
	}
	return env
}

// The placeholders of a template.
const (
	hostnamePlaceholder       = "<HOSTNAME>"
	ipPlaceholder             = "<IP>"
	initialClusterPlaceholder = "<INITIAL_CLUSTER>"
	discoveryPlaceholder      = "<DISCOVERY>"
	tokenPlaceholder          = "<TOKEN>"
	strakePlaceholder         = "<STRAKE>"
	sshKeyPlaceholder         = "<SSH_KEY>"
)

// MissingError is returned by Render if the template contains a placeholder for which
// the Cluster has no value.
type MissingError struct {
	Line        int // in the template, from 1
	Placeholder string
}

func (e *MissingError) Error() string {
	return fmt.Sprintf("line %d: no value for %s", e.Line, e.Placeholder)
}

// tokenURL matches the URL of a discovery service with a placeholder for the token.
var tokenURL = regexp.MustCompile(`https?://[^\s"'<>,]*/` + tokenPlaceholder)

// Render returns the cloud-config of each machine as text. It replaces the placeholders in the
// template with the values of the machine. If [cloudconfig.Validate] finds an error in a
// cloud-config, Render returns this error.
//
//   - <HOSTNAME> and <IP> are the name and the address of the machine.
//   - <SSH_KEY> is a public key. Its line is repeated for each key.
//   - <INITIAL_CLUSTER> lists all machines, for etcd's option initial-cluster. The URLs get
//     https if the peer URLs of the template have it.
//   - <DISCOVERY> is the URL of the discovery token, and <TOKEN> its last part. A token is
//     valid only at the service that created it. So if a URL ends in /<TOKEN>, Render replaces
//     the whole URL.
//   - <STRAKE> is the value of the key strake. The first machine starts a cluster, and each other one gets a
//     token for it. Each call makes new secrets, so keep the results private, and do not mix them.
func (c *Cluster) Render(template []byte) ([][]byte, error) {
	text := string(template)
	for _, p := range []struct {
		placeholder string
		known       bool
	}{
		{sshKeyPlaceholder, len(c.SSHKeys) > 0},
		{ipPlaceholder, !slices.ContainsFunc(c.Machines, func(m Machine) bool { return !m.Address.IsValid() })},
		{tokenPlaceholder, c.Discovery != ""},
		{discoveryPlaceholder, c.Discovery != ""},
	} {
		if before, _, found := strings.Cut(text, p.placeholder); found && !p.known {
			return nil, &MissingError{Line: 1 + strings.Count(before, "\n"), Placeholder: p.placeholder}
		}
	}
	text = insertKeys(text, c.SSHKeys)
	text = tokenURL.ReplaceAllStringFunc(text, func(url string) string {
		if c.Logger != nil && strings.TrimSuffix(url, tokenPlaceholder) != strings.TrimSuffix(c.Discovery, path.Base(c.Discovery)) {
			c.Logger.Warn(fmt.Sprintf("The token is from %s: replacing %s with its URL; the template may say %s instead", c.Discovery, url, discoveryPlaceholder))
		}
		return discoveryPlaceholder
	})
	sections, err := c.strakeSections(strings.Contains(text, strakePlaceholder))
	if err != nil {
		return nil, err
	}
	var configs [][]byte
	for i, m := range c.Machines {
		filled := strings.NewReplacer(
			strakePlaceholder, sections[i],
			hostnamePlaceholder, m.Name,
			ipPlaceholder, m.Address.String(),
			discoveryPlaceholder, c.Discovery,
			tokenPlaceholder, path.Base(c.Discovery),
		).Replace(text)
		parsed, _ := cloudconfig.Parse([]byte(filled)) // Validate reports the errors
		members := c.initialCluster(peerScheme(parsed.CoreOS.Etcd2))
		config := []byte(strings.ReplaceAll(filled, initialClusterPlaceholder, members))
		for _, entry := range cloudconfig.Validate(config) {
			if entry.Severity == cloudconfig.SeverityError {
				return nil, fmt.Errorf("for %s: %s", m.Name, entry)
			}
		}
		configs = append(configs, config)
	}
	if err := checkStrake(configs, strings.Contains(text, strakePlaceholder)); err != nil {
		return nil, err
	}
	return configs, nil
}

// strakeSections returns the value of <STRAKE> for each machine. It has one line, and so suits any indentation.
func (c *Cluster) strakeSections(isUsed bool) ([]string, error) {
	sections := make([]string, len(c.Machines))
	if !isUsed || len(sections) == 0 {
		return sections, nil
	}
	if c.TokenTTL < 0 {
		return nil, fmt.Errorf("the tokens cannot have the TTL %s", c.TokenTTL)
	}
	sections[0] = "up: true"
	if others := c.Machines[1:]; len(others) > 0 {
		key, err := jointoken.NewKey(len(others), time.Now().Add(cmp.Or(c.TokenTTL, 30*24*time.Hour)))
		if err != nil {
			return nil, err
		}
		var peers []string
		for i, token := range key.Tokens() {
			peers = append(peers, strconv.Quote(others[i].host()))
			sections[i+1] = fmt.Sprintf("join: %q, token: %s", c.Machines[0].host(), token)
		}
		sections[0] += fmt.Sprintf(", join-key: %s, peers: [%s]", key, strings.Join(peers, ", "))
	}
	for i, m := range c.Machines {
		if m.Address.IsValid() {
			sections[i] += fmt.Sprintf(", address: %q", m.Address)
		}
		sections[i] = fmt.Sprintf("{%s, name: %q}", sections[i], m.Name)
	}
	return sections, nil
}

// checkStrake returns an error if the machines would not end up in one cluster.
func checkStrake(configs [][]byte, hasPlaceholder bool) error {
	var sections []cloudconfig.Strake
	for _, text := range configs[:min(2, len(configs))] {
		config, _ := cloudconfig.Parse(text) // Render has validated it; a script has no section
		sections = append(sections, config.Strake)
	}
	const advice = `write "strake: ` + strakePlaceholder + `" at the top level`
	switch {
	case hasPlaceholder && len(sections) > 0 && !sections[0].Up:
		return errors.New(strakePlaceholder + " has no effect here: " + advice)
	case len(sections) < 2:
	case sections[1].Up:
		return errors.New("each machine would start a cluster of its own: " + advice)
	case sections[1].Token != "" && sections[1].Token == sections[0].Token:
		return errors.New("a token works for only one machine: " + advice)
	}
	return nil
}

// wholeValue matches a line whose whole value in YAML is the placeholder of a key.
var wholeValue = regexp.MustCompile(`^(\s*(?:-|[\w-]+:)\s+\[?\s*)["']?` + sshKeyPlaceholder + `["']?(\s*\]?\s*(?:#.*)?)$`)

// insertKeys repeats each line that contains the placeholder, once for each key. It quotes a key that YAML could misread.
func insertKeys(text string, keys []string) string {
	var out strings.Builder
	for line := range strings.Lines(text) {
		if !strings.Contains(line, sshKeyPlaceholder) {
			out.WriteString(line)
			continue
		}
		line = strings.TrimSuffix(line, "\n")
		for _, key := range keys {
			if around := wholeValue.FindStringSubmatch(line); around != nil && strings.ContainsAny(key, `:#,?"'\[]{}`) {
				out.WriteString(around[1] + strconv.Quote(key) + around[2] + "\n")
			} else {
				out.WriteString(strings.ReplaceAll(line, sshKeyPlaceholder, key) + "\n")
			}
		}
	}
	return out.String()
}
