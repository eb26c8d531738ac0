package cluster

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cloudconfig/configdrive"
	"github.com/strakeproject/strake/cloudconfig/datasource"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/internal/text/usertext"
)

// DrivesConfig configures WriteDrives. Template and Size are required.
type DrivesConfig struct {
	// Template is the path of a template for Cluster.Render.
	Template string
	// Size is the number of machines.
	Size int
	// NamePrefix is the start of each machine's name. A number follows. Default: only the number.
	NamePrefix string
	// AddressFirst is the address of the first machine. Default: the machines have no addresses.
	AddressFirst netip.Addr
	// SSHKeyFile is the path of a file like authorized_keys. Default: no keys.
	SSHKeyFile string
	// Discovery is the URL of a discovery service, which creates a token for the cluster. Default: none.
	Discovery string
	// TokenTTL is as in Cluster, with the same default.
	TokenTTL time.Duration
	// Dir is the output directory. Default: the working directory.
	Dir string
	// Logger receives warnings. Default: no logging.
	Logger *slog.Logger
}

// WriteDrives writes the configs and the config drives of a cluster: NAME.yaml and NAME.iso for each
// machine. It returns the machines whose files it has written, also after an error. Only the owner can
// read a file with a join token or a join key.
func WriteDrives(ctx context.Context, cfg DrivesConfig) (written []Machine, err error) {
	cfg.Dir = cmp.Or(cfg.Dir, ".")
	template, err := os.ReadFile(cfg.Template)
	if err != nil {
		return written, err
	}
	configs, machines, err := cfg.render(ctx, template)
	if err != nil {
		return written, fmt.Errorf("%s: %w", cfg.Template, err)
	}
	if err := os.MkdirAll(cfg.Dir, 0o755); err != nil {
		return written, err
	}
	for i, m := range machines {
		base := filepath.Join(cfg.Dir, m.Name)
		if err := writeConfig(base+".yaml", configs[i]); err != nil {
			return written, err
		}
		if i == 0 && cfg.Logger != nil { // the other machines have the same warnings
			for _, entry := range cloudconfig.Validate(configs[i]) {
				cfg.Logger.Warn(fmt.Sprintf("%s.yaml: %s", base, entry))
			}
		}
		drive := configdrive.Drive{UserData: configs[i], Hostname: m.Name}
		if err := drive.Files().Write(base + ".iso"); err != nil {
			return written, err
		}
		written = append(written, m)
	}
	return written, nil
}

func writeConfig(path string, text []byte) error {
	if cloudconfig.HasJoinSecret(text) { // os.WriteFile would keep the mode of an old file
		return atomicfile.Write(path, bytes.NewReader(text), atomicfile.Options{Mode: 0o600})
	}
	return os.WriteFile(path, text, 0o644)
}

// render returns the configs of all machines, created from the template.
func (cfg *DrivesConfig) render(ctx context.Context, template []byte) ([][]byte, []Machine, error) {
	if strings.ContainsAny(cfg.NamePrefix, `/\`) {
		return nil, nil, flagtext.Errorf("{NamePrefix|-name-prefix} contains a slash")
	}
	machines, err := Machines(cfg.NamePrefix, cfg.Size, cfg.AddressFirst)
	if err == nil {
		err = checkAddresses(machines, template)
	}
	if err != nil {
		return nil, nil, err
	}
	c := Cluster{Machines: machines, TokenTTL: cfg.TokenTTL}
	if cfg.SSHKeyFile != "" {
		if c.SSHKeys, err = readKeys(cfg.SSHKeyFile); err != nil {
			return nil, nil, err
		}
	}
	if cfg.Discovery != "" {
		c.Discovery = "http://discovery.invalid/token"
	}
	configs, err := c.Render(template)
	if err != nil || cfg.Discovery == "" {
		return configs, machines, err
	}
	// Create the discovery token last, so that an invalid template does not waste one. Render again
	// with the real token.
	if c.Discovery, err = cfg.createToken(ctx); err != nil {
		return nil, nil, fmt.Errorf("create discovery token: %w", err)
	}
	c.Logger = cfg.Logger
	configs, err = c.Render(template)
	return configs, machines, err
}

// checkAddresses refuses the gateway, and the first and the last address of an IPv4 network. The network is a /24, unless the template says otherwise.
func checkAddresses(machines []Machine, template []byte) error {
	bits, advice := 24, "; for a larger network, write its size in the template, as in "+ipPlaceholder+"/16"
	if match := regexp.MustCompile(ipPlaceholder + `/(\d+)`).FindSubmatch(template); match != nil {
		bits, _ = strconv.Atoi(string(match[1])) // too many digits give the largest number
		advice = ""
	}
	for _, m := range machines {
		if slices.Contains(strings.Fields(string(template)), "Gateway="+m.Address.String()) {
			return flagtext.Errorf("%s would get %s, the address of the gateway: choose another {AddressFirst|-address-first}", m.Name, m.Address)
		}
		network := netip.PrefixFrom(m.Address, bits).Masked()
		if m.Address.Is4() && bits < 31 && (m.Address == network.Addr() || !network.Contains(m.Address.Next())) {
			return flagtext.Errorf("%s would get %s, the broadcast or network address of %s: choose another {AddressFirst|-address-first}%s", m.Name, m.Address, network, advice)
		}
	}
	return nil
}

// readKeys reads public keys from a file like authorized_keys.
func readKeys(name string) ([]string, error) {
	text, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	var keys []string
	for i, line := range bytes.Split([]byte(usertext.TrimBOM(string(text))), []byte("\n")) {
		switch key := string(bytes.TrimSpace(line)); {
		case key == "" || strings.HasPrefix(key, "#"):
		case len(cloudconfig.Validate(fmt.Appendf(nil, "#cloud-config\nssh_authorized_keys: %q\n", key))) == 0:
			keys = append(keys, key)
		default: // the error must not quote the line, which may be secret
			return nil, fmt.Errorf("%s: line %d is not a public SSH key: give the file that ends in .pub, with each whole key on one line", name, i+1)
		}
	}
	if len(keys) == 0 {
		return nil, fmt.Errorf("no key in %s", name)
	}
	return keys, nil
}

// createToken creates a token for the cluster at the discovery service. It returns the URL
// of the token.
func (cfg *DrivesConfig) createToken(ctx context.Context) (string, error) {
	service, err := url.Parse(cfg.Discovery)
	if err != nil {
		return "", err
	}
	service = service.JoinPath("new")
	service.RawQuery = url.Values{"size": {strconv.Itoa(cfg.Size)}}.Encode()
	client := datasource.NewClient(datasource.Config{Logger: cfg.Logger})
	response, err := datasource.URL(client, service.String()).UserData(ctx)
	if err != nil {
		return "", err
	}
	token := strings.TrimSpace(string(response))
	u, err := url.Parse(token)
	if err != nil || u.Host == "" || !strings.HasPrefix(u.Scheme, "http") || len(path.Base(u.Path)) < 2 {
		return "", fmt.Errorf("%s answers %.80q, want the URL of a token", service, token)
	}
	return token, nil
}
