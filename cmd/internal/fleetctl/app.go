package fleetctl

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/internal/config/jointoken"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/api/tunnel"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit/compose"
)

const defaultEndpoint = api.DefaultEndpoint

// globals are the flags that all commands have.
type globals struct {
	Endpoint       string  `env:"FLEETCTL_ENDPOINT" default:"${endpoint}" placeholder:"URL" help:"URL of fleetd: unix:///PATH, http://HOST:PORT or https://HOST:PORT. Separate several machines by commas. With --driver=etcd: URLs of etcd."`
	Driver         string  `env:"FLEETCTL_DRIVER" default:"API" help:"API to use fleetd, or etcd to use etcd directly."`
	Tunnel         string  `env:"FLEETCTL_TUNNEL" placeholder:"HOST[:PORT]" help:"Connect through an SSH tunnel to this host."`
	KeyFile        string  `env:"FLEETCTL_KEY_FILE,FLEETCTL_ETCD_KEYFILE" aliases:"etcd-keyfile" placeholder:"PATH" help:"Key of the TLS client certificate."`
	CertFile       string  `env:"FLEETCTL_CERT_FILE,FLEETCTL_ETCD_CERTFILE" aliases:"etcd-certfile" placeholder:"PATH" help:"TLS client certificate."`
	CAFile         string  `name:"ca-file" env:"FLEETCTL_CA_FILE,FLEETCTL_ETCD_CAFILE" aliases:"etcd-cafile" placeholder:"PATH" help:"Certificate authorities for TLS. Default: the system's."`
	TokenFile      string  `env:"FLEETCTL_TOKEN_FILE" placeholder:"PATH" help:"File with the token of a grant, or of fleetd's --token-file. Default: the token in FLEETCTL_TOKEN."`
	RequestTimeout float64 `env:"FLEETCTL_REQUEST_TIMEOUT" default:"0" placeholder:"SECONDS" help:"Timeout of one request. 0 means no timeout."`
	SSHUsername    string  `name:"ssh-username" env:"FLEETCTL_SSH_USERNAME" default:"core" placeholder:"NAME" help:"SSH user name on the machines."`
	SSHTimeout     float64 `name:"ssh-timeout" env:"FLEETCTL_SSH_TIMEOUT" default:"10" placeholder:"SECONDS" help:"Timeout for opening an SSH connection."`
	KnownHostsFile string  `env:"FLEETCTL_KNOWN_HOSTS_FILE" default:"~/.fleetctl/known_hosts" placeholder:"PATH" help:"File with the keys of known SSH hosts."`
	StrictHostKeys bool    `name:"strict-host-key-checking" env:"FLEETCTL_STRICT_HOST_KEY_CHECKING" default:"true" negatable:"" help:"Verify the keys of SSH hosts."`
	Debug          bool    `env:"FLEETCTL_DEBUG" help:"Print debug messages to stderr."`
	EtcdKeyPrefix  string  `env:"FLEETCTL_ETCD_KEY_PREFIX" default:"/_coreos.com/fleet/" placeholder:"KEY" help:"Root of fleet's keys in etcd, for --driver=etcd."`
	// ExperimentalAPI has no effect. Old scripts use it.
	ExperimentalAPI bool `name:"experimental-api" env:"FLEETCTL_EXPERIMENTAL_API" hidden:"" default:"true"`
}

// exitCode is an error after which fleetctl exits with this code. fleetctl does not print
// the error, because the command has already printed the reason.
type exitCode int

func (c exitCode) Error() string { return fmt.Sprintf("exit code %d", int(c)) }

// app holds the flags, connections and output of a command.
type app struct {
	globals
	out, err io.Writer
	in       *os.File
	api      *api.Client      // nil until connect
	tunnel   *tunnel.Client   // nil without --tunnel
	store    *client.Client   // nil without --driver=etcd
	files    map[string]fs.FS // folders of uploaded unit files by unit name
	project  *compose.Project // nil unless the command has read a Compose file
	hasGrant bool             // the user has no SSH then
	warned   []string         // texts of the printed warnings
	dialing  sync.Mutex       // held by dialSSH

	onInterrupt string         // printed if a signal ends the command
	release     record.Release // the last one that the command has made or caused, or the zero value

	mu       sync.Mutex
	machines map[string]api.Machine // by ID; nil until the first call of the method machine; guarded by mu
	names    record.Names           // nil until the first call of the method named; guarded by mu
}

// say prints a line to stdout.
func (a *app) say(format string, args ...any) {
	fmt.Fprintln(a.out, formatLine(format, args...))
}

// note prints a line to stderr.
func (a *app) note(format string, args ...any) {
	fmt.Fprintln(a.err, formatLine(format, args...))
}

// ask returns nil if the user has added --yes, or answers yes. Each command that gives up data says what it gives up,
// and then calls ask before its first change.
func (a *app) ask(ctx context.Context, hasYesFlag bool) error {
	if hasYesFlag {
		return nil
	}
	return terminal.Confirm(ctx, a.in, a.err)
}

// formatLine is fmt.Sprintf for a terminal. It gives the errors of the library their texts with flags.
func formatLine(format string, args ...any) string {
	text := fmt.Sprintf(format, args...)
	for _, arg := range args {
		if err, ok := arg.(error); ok {
			text = strings.Replace(text, err.Error(), flagtext.Of(err), 1)
		}
	}
	return terminal.Text(text)
}

// logf prints a line with time and level to stderr.
func (a *app) logf(level, format string, args ...any) {
	a.note(time.Now().Format("2006/01/02 15:04:05 ")+level+" "+format, args...)
}

func (a *app) debugf(format string, args ...any) {
	if a.Debug {
		a.logf("DEBUG", format, args...)
	}
}

// fail prints a line to stderr. It returns an error that ends fleetctl with exit code 1.
func (a *app) fail(format string, args ...any) error {
	a.note(format, args...)
	return exitCode(1)
}

// connect creates the API client. If it fails, it also prints the error.
func (a *app) connect(ctx context.Context) error {
	if a.api != nil {
		return nil
	}
	if err := a.createClient(ctx); err != nil {
		return a.fail("Unable to initialize client: %v", err)
	}
	return nil
}

func (a *app) createClient(ctx context.Context) (err error) {
	cfg := api.ClientConfig{Timeout: time.Duration(a.RequestTimeout * float64(time.Second)), Debugf: a.debugf}
	useEtcd := strings.EqualFold(a.Driver, "etcd")
	if !useEtcd && !strings.EqualFold(a.Driver, "API") {
		return fmt.Errorf("unrecognized driver %q", a.Driver)
	}
	if cfg.TLS, err = a.tlsConfig(); err != nil {
		return err
	}
	if cfg.Token = strings.TrimSpace(os.Getenv("FLEETCTL_TOKEN")); a.TokenFile != "" {
		token, err := os.ReadFile(a.TokenFile)
		if err != nil {
			return err
		}
		cfg.Token = strings.TrimSpace(string(token))
	}
	a.hasGrant = jointoken.IsGrant(cfg.Token)
	if a.Tunnel != "" {
		if err := a.openTunnel(ctx); err != nil {
			return err
		}
		cfg.Dial = a.tunnel.DialContext
	}
	if useEtcd {
		a.api, err = a.localClient(cfg)
	} else {
		first, rest, several := strings.Cut(a.Endpoint, ",")
		cfg.Endpoint = first
		if isServerList(a.Endpoint) {
			cfg.Endpoint = a.Endpoint
		} else if several && rest != "" {
			a.logf("WARN", "multiple endpoints provided but only the first (%s) is used", first)
		}
		if cfg.Dial == nil && (strings.HasPrefix(first, "unix:") || strings.HasPrefix(first, "file:")) {
			cfg.Dial = dialSocket
		}
		a.api, err = api.NewClient(cfg)
	}
	a.debugf("using endpoint %s", a.Endpoint)
	return err
}

// isServerList reports whether all endpoints of a list use HTTP, or all HTTPS.
func isServerList(list string) bool {
	scheme, _, _ := strings.Cut(list, "://")
	for endpoint := range strings.SplitSeq(strings.TrimSuffix(list, ","), ",") {
		if !strings.HasPrefix(strings.TrimSpace(endpoint), scheme+"://") {
			return false
		}
	}
	return scheme == "http" || scheme == "https"
}

// dialSocket connects to the Unix socket of fleetd.
func dialSocket(ctx context.Context, network, path string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, path)
	if reason, ok := errors.AsType[syscall.Errno](err); ok {
		return nil, fmt.Errorf("cannot reach fleetd at %s: %w; set --endpoint, or use --driver=etcd", path, reason)
	}
	return conn, err
}

// tlsConfig returns the TLS configuration from the flags, or nil if there is none.
func (a *app) tlsConfig() (*tls.Config, error) {
	if a.CAFile == "" && a.CertFile == "" && a.KeyFile == "" {
		return nil, nil
	}
	return client.TLSFiles{CertFile: a.CertFile, KeyFile: a.KeyFile, CAFile: a.CAFile}.Config()
}

func (a *app) close() {
	if a.api != nil {
		a.api.Close()
	}
	if a.store != nil {
		a.store.Close()
	}
	if a.tunnel != nil {
		a.tunnel.Close()
	}
}

// machineName returns the name of a machine for a message. If the machine has none, or full is set, it
// returns the machineColumn.
func (a *app) machineName(ctx context.Context, id string, full bool) string {
	if names := a.named(ctx, id); names[id].Name != "" && !full {
		return names.Of(id)
	}
	return a.machineColumn(ctx, id, full)
}

// nameColumn returns the name of a machine, or else its short ID.
func (a *app) nameColumn(ctx context.Context, id string) string { return a.named(ctx, id).Of(id) }

// named returns the name of one machine, or all names if it is down: another one may have its name. It requests
// all names if a.names lacks the machine.
func (a *app) named(ctx context.Context, id string) record.Names {
	a.mu.Lock()
	defer a.mu.Unlock()
	if _, ok := a.names[id]; !ok && id != "" {
		names, _ := a.api.Names(ctx) // without them, the output has IDs
		if a.names == nil {
			a.names = record.Names{}
		}
		maps.Copy(a.names, names)
		a.names[id] = names[id] // also if it is unknown: do not request the names again
	}
	if a.names[id].Down {
		return maps.Clone(a.names)
	}
	return record.Names{id: a.names[id]}
}

// machineColumn returns a machine as fleet 1.0 prints it: "0a1b2c3d.../10.0.0.1". Scripts parse this.
// If full is set, the ID is not shortened. The address is omitted if the machine is not
// registered.
func (a *app) machineColumn(ctx context.Context, id string, full bool) string {
	name := id
	if !full {
		name = shortID(id) + "..."
	}
	if ip := a.machine(ctx, id).PrimaryIP; ip != "" {
		name += "/" + ip
	}
	return name
}

// machine returns the machine with this ID. If the machine is not in a.machines, it
// requests the list of machines from the server.
func (a *app) machine(ctx context.Context, id string) api.Machine {
	a.mu.Lock()
	defer a.mu.Unlock()
	if m, ok := a.machines[id]; ok {
		return m
	}
	machines, err := a.api.Machines(ctx)
	if err != nil {
		a.debugf("cannot list machines: %v", err)
		return api.Machine{ID: id}
	}
	a.machines = make(map[string]api.Machine)
	for _, m := range machines {
		a.machines[m.ID] = m
	}
	if _, ok := a.machines[id]; !ok {
		a.machines[id] = api.Machine{ID: id} // not registered; do not request the list again
	}
	return a.machines[id]
}

func shortID(id string) string { return id[:min(len(id), 8)] }

// localClient returns the client of an API server inside fleetctl, for --driver=etcd. The server
// connects to etcd with the TLS configuration, timeout and dialer of cfg.
func (a *app) localClient(cfg api.ClientConfig) (*api.Client, error) {
	storeConfig := client.Config{TLS: cfg.TLS, Quorum: true}
	if a.Endpoint != defaultEndpoint {
		storeConfig.Endpoints = strings.Split(a.Endpoint, ",")
	}
	if cfg.Dial != nil {
		storeConfig.Transport = &http.Transport{TLSClientConfig: cfg.TLS, DialContext: cfg.Dial}
	}
	store, err := client.New(storeConfig)
	if err != nil {
		return nil, err
	}
	a.store = store
	reg := registry.New(store, registry.Config{Prefix: a.EtcdKeyPrefix, Timeout: cmp.Or(cfg.Timeout, 3*time.Second)})
	server, err := api.NewServer(api.ServerConfig{Registry: reg, Version: version, ExposeErrors: true})
	if err != nil {
		return nil, err
	}
	return server.Client(cfg)
}
