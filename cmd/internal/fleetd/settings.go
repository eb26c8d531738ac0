package fleetd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/cmd/internal/conffile"
	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/cmd/internal/storeflags"
	strakeyaml "github.com/strakeproject/strake/internal/config/settings"
	"github.com/strakeproject/strake/internal/text/usertext"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// defaultFile is read if --config is not set and the file exists.
const defaultFile = "/etc/fleet/fleet.conf"

// settings are the flags of fleetd. Those above the line have the names and defaults of fleet 1.0.
type settings struct {
	Config  string `placeholder:"PATH" help:"Configuration file. Default: /etc/fleet/fleet.conf, if it exists."`
	Version bool   `help:"Print the version."`

	Verbosity               int    `env:"FLEET_VERBOSITY" help:"Log debug messages if the value is not 0."`
	EtcdServers             string `env:"FLEET_ETCD_SERVERS" default:"http://127.0.0.1:2379,http://127.0.0.1:4001" placeholder:"URLS" help:"URLs of etcd, separated by commas."`
	storeflags.Credentials  `set:"program=FLEET"`
	EtcdKeyPrefix           string        `env:"FLEET_ETCD_KEY_PREFIX" default:"/_coreos.com/fleet/" placeholder:"KEY" help:"Root of fleet's keys in etcd."`
	EtcdRequestTimeout      float64       `env:"FLEET_ETCD_REQUEST_TIMEOUT" default:"1" placeholder:"SECONDS" help:"Timeout of one request to etcd."`
	EngineReconcileInterval float64       `env:"FLEET_ENGINE_RECONCILE_INTERVAL" default:"2" placeholder:"SECONDS" help:"A fifth of the time after which another machine replaces the scheduler."`
	PublicIP                string        `name:"public-ip" env:"FLEET_PUBLIC_IP" placeholder:"IP" help:"Address of this machine. Default: the address of the interface with the default route."`
	Metadata                string        `env:"FLEET_METADATA" placeholder:"KEY=VALUE,..." help:"Labels of this machine, by which units select machines."`
	AgentTTL                time.Duration `name:"agent-ttl" env:"FLEET_AGENT_TTL" default:"30s" help:"Time after which a machine without heartbeat is lost."`
	UnitsDirectory          string        `env:"FLEET_UNITS_DIRECTORY" default:"/run/fleet/units/" placeholder:"PATH" help:"Directory for unit files."`
	SystemdUser             bool          `env:"FLEET_SYSTEMD_USER" help:"Use the systemd of the current user."`
	TokenLimit              uint16        `env:"FLEET_TOKEN_LIMIT" default:"100" help:"Number of entries in one page of the API."`
	DisableEngine           bool          `env:"FLEET_DISABLE_ENGINE" help:"Never schedule units from this machine."`
	// EnableGRPC, DisableWatches, VerifyUnits and AuthorizedKeysFile have no effect. Old files contain them.
	EnableGRPC         bool   `name:"enable-grpc" env:"FLEET_ENABLE_GRPC" hidden:""`
	DisableWatches     bool   `env:"FLEET_DISABLE_WATCHES" hidden:""`
	VerifyUnits        bool   `env:"FLEET_VERIFY_UNITS" hidden:""`
	AuthorizedKeysFile string `env:"FLEET_AUTHORIZED_KEYS_FILE" hidden:""`

	CPU             string `name:"cpu" env:"FLEET_CPU" placeholder:"CORES" help:"Cores for units. Default: all but a small reserve."`
	Memory          string `env:"FLEET_MEMORY" placeholder:"SIZE" help:"Memory for units. Default: all but a small reserve."`
	Disk            string `env:"FLEET_DISK" placeholder:"SIZE" help:"Disk space for units. Default: the file system of /var."`
	Dedicated       string `env:"FLEET_DEDICATED" placeholder:"KEY=VALUE" help:"Run only units that ask for this label."`
	PortRange       string `env:"FLEET_PORT_RANGE" placeholder:"FIRST-LAST" help:"Ports for units with Ports=dynamic:N."`
	Listen          string `env:"FLEET_LISTEN" placeholder:"IP:PORT" help:"Also serve the API at this address. Needs --tls-cafile or --token-file."`
	TLSCertfile     string `name:"tls-certfile" env:"FLEET_TLS_CERTFILE" placeholder:"PATH" help:"TLS certificate of this machine, for --listen and for requests to other machines."`
	TLSKeyfile      string `name:"tls-keyfile" env:"FLEET_TLS_KEYFILE" placeholder:"PATH" help:"Key of the TLS certificate."`
	TLSCafile       string `name:"tls-cafile" env:"FLEET_TLS_CAFILE" placeholder:"PATH" help:"Accept only clients with a certificate of these authorities."`
	TokenFile       string `env:"FLEET_TOKEN_FILE" placeholder:"PATH" help:"File with a token that all clients of --listen must send."`
	StopUnitsOnExit bool   `env:"FLEET_STOP_UNITS_ON_EXIT" help:"Stop all units when fleetd ends."`
	Heal            bool   `env:"FLEET_HEAL" help:"Restart failing services, and then try another machine."`
	SecretKeyFile   string `env:"FLEET_SECRET_KEY_FILE" placeholder:"PATH" help:"File with random text that encrypts secrets. Equal on all machines."`

	secretKey string // content of SecretKeyFile
}

// newParser returns a parser that writes to s. The values of the file apply to flags that neither
// the command line nor the environment sets.
func newParser(s *settings, file configFile, stdout, stderr io.Writer) *kong.Kong {
	fromFile := kong.ResolverFunc(func(_ *kong.Context, _ *kong.Path, flag *kong.Flag) (any, error) {
		for _, name := range flag.Envs {
			if _, ok := os.LookupEnv(name); ok {
				return nil, nil
			}
		}
		if value := file.lookup(fileKey(flag.Name)).Value; value != "" {
			return value, nil
		}
		return nil, nil
	})
	return kong.Must(s, kong.Name("fleetd"), kong.Writers(stdout, stderr), kong.Resolvers(fromFile),
		kong.Description("Run the systemd units of a cluster on this machine.\n\nfleetd version "+version))
}

// load returns the settings from the command line, the environment and the file. It returns an error if
// fleetd cannot run with them.
func (p *process) load() (*settings, error) {
	var first, s settings
	if _, err := newParser(&first, nil, p.stdout, p.stderr).Parse(p.args); err != nil {
		return nil, err
	}
	path := cmp.Or(first.Config, defaultFile)
	text, err := os.ReadFile(path)
	if err != nil && (first.Config != "" || !errors.Is(err, fs.ErrNotExist)) {
		return nil, fmt.Errorf("unable to use config file %s: %w", path, err)
	}
	file, err := parseFile(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	parser := newParser(&s, file, p.stdout, p.stderr)
	if _, err := parser.Parse(p.args); err != nil { // only the file is new since the first Parse
		flag, _, _ := strings.Cut(strings.TrimPrefix(err.Error(), "--"), ":")
		if line := file.lookup(fileKey(flag)); line.Number > 0 {
			err = fmt.Errorf("%s: line %d: %w", path, line.Number, err)
		}
		return nil, err
	}
	log := s.logger(p.stderr)
	s.warn(log, parser.Model.Node, path, file)
	store, err := s.etcd(log)
	if err != nil {
		return nil, err
	}
	store.Close()
	if _, err := s.remoteAPI(log); err != nil {
		return nil, err
	}
	if err := s.describe(&record.Machine{}); err != nil {
		return nil, err
	}
	if s.SecretKeyFile != "" {
		key, err := os.ReadFile(s.SecretKeyFile)
		if err != nil {
			return nil, fmt.Errorf("--secret-key-file: %w", err)
		}
		s.secretKey = strings.TrimSpace(string(key))
	}
	return &s, nil
}

// warn logs settings that have no effect.
func (s *settings) warn(log *slog.Logger, flags *kong.Node, path string, file configFile) {
	var known []string
	for _, f := range flags.Flags {
		known = append(known, fileKey(f.Name))
	}
	for _, line := range file {
		log := log.With("file", path, "line", line.Number, "key", line.Key)
		switch {
		case line.Section != "":
			log.Warn("ignoring a key below a section: remove the section header", "section", line.Section)
		case !slices.Contains(known, line.Key):
			if meant := usertext.Suggest(line.Key, known); meant != "" {
				log = log.With("suggestion", meant)
			}
			log.Warn("unknown key in the configuration file")
		case line != file.lookup(line.Key):
			log.Warn("ignoring a key that a later line sets again")
		case line.Key == "metadata":
			for pair := range strings.SplitSeq(line.Value, ",") {
				if strings.TrimSpace(pair) != "" && !strings.Contains(pair, "=") {
					log.Warn("ignoring metadata that is not KEY=VALUE", "text", pair)
				}
			}
		}
	}
	for _, old := range []struct {
		name string
		set  bool
	}{
		{"enable_grpc", s.EnableGRPC},
		{"disable_watches", s.DisableWatches},
		{"verify_units", s.VerifyUnits},
		{"authorized_keys_file", s.AuthorizedKeysFile != ""},
	} {
		if old.set {
			log.Warn("Config option " + old.name + " is no longer supported - ignoring")
		}
	}
}

// configFile has the assignments of a file like fleet.conf.
type configFile []conffile.Line

func parseFile(text string) (configFile, error) {
	lines, err := conffile.Parse(text, "#;")
	for _, line := range lines {
		if line.Key == "" {
			return nil, fmt.Errorf("line %d: want KEY=VALUE, got %q", line.Number, line.Text)
		}
	}
	return lines, err
}

// lookup returns the last line that sets a key, or zero. As in fleet 1.0, it ignores keys below a section.
func (f configFile) lookup(key string) conffile.Line {
	for _, line := range slices.Backward(f) {
		if line.Key == key && line.Section == "" {
			return line
		}
	}
	return conffile.Line{}
}

func fileKey(flag string) string { return strings.ReplaceAll(flag, "-", "_") }

func (s *settings) logger(stderr io.Writer) *slog.Logger {
	return service.Logger(stderr, s.Verbosity > 0)
}

// etcd returns the client of the store.
func (s *settings) etcd(log *slog.Logger) (*client.Client, error) {
	// fleet 1.0 also accepts a list like ["http://a", "http://b"].
	servers := strings.NewReplacer("[", "", "]", "", `"`, "", " ", "").Replace(s.EtcdServers)
	return s.Client(client.Config{Endpoints: strings.Split(servers, ","), Timeout: seconds(s.EtcdRequestTimeout), Logger: log})
}

func seconds(n float64) time.Duration { return time.Duration(n * float64(time.Second)) }

// describe replaces the parts of m that are set.
func (s *settings) describe(m *record.Machine) (err error) {
	m.Dedicated, m.Metadata = s.Dedicated, ParseMetadata(s.Metadata)
	m.Capabilities = map[string]bool{"DISABLE_ENGINE": s.DisableEngine, "GRPC": false}
	if s.PublicIP != "" {
		if m.PublicIP, err = netip.ParseAddr(s.PublicIP); err != nil {
			return fmt.Errorf("--public-ip: %w", err)
		}
	}
	capacity := schedule.Resources{}
	if m.Capacity != nil {
		capacity = *m.Capacity
	}
	m.Capacity = &capacity
	for _, r := range []struct {
		flag, text string
		parse      func(string) (int64, error)
		amount     *int64
	}{{"cpu", s.CPU, unit.ParseCPU, &capacity.CPU}, {"memory", s.Memory, unit.ParseSize, &capacity.Memory}, {"disk", s.Disk, unit.ParseSize, &capacity.Disk}} {
		if r.text == "" {
			continue
		}
		if *r.amount, err = r.parse(r.text); err != nil {
			return fmt.Errorf("--%s: %w", r.flag, err)
		}
	}
	if s.PortRange != "" {
		if m.PortRange, err = strakeyaml.ParsePortRange(s.PortRange); err != nil {
			return fmt.Errorf("--port-range: %w", err)
		}
	}
	return nil
}

// ParseMetadata parses "KEY=VALUE,...". As in fleet 1.0, it ignores parts without "=".
func ParseMetadata(text string) map[string]string {
	values := map[string]string{}
	for pair := range strings.SplitSeq(text, ",") {
		if key, value, ok := strings.Cut(pair, "="); ok {
			values[strings.TrimSpace(key)] = strings.TrimSpace(value)
		}
	}
	return values
}
