package etcd

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/kv/member"
)

// flags holds the supported command-line flags; isIgnored lists those without effect, and
// docs/etcd.md has both. Lists are comma-separated. Fields of type uint are durations
// in milliseconds.
type flags struct {
	Member     memberFlags     `embed:"" group:"member"`
	Clustering clusteringFlags `embed:"" group:"clustering"`
	V3         v3Flags         `embed:"" group:"v3"`
	Proxying   proxyFlags      `embed:"" group:"proxy"`
	Security   securityFlags   `embed:"" group:"security"`
	Logging    loggingFlags    `embed:"" group:"logging"`
	Unsafe     unsafeFlags     `embed:"" group:"unsafe"`
	Deprecated deprecatedFlags `embed:"" group:"deprecated"`
	Refused    refusedFlags    `embed:""`

	ConfigFile string `placeholder:"FILE" help:"YAML file that sets flags by name."`
	Version    bool   `env:"-" help:"Print the version and exit."`
}

type memberFlags struct {
	Name              string `default:"default" help:"Name of this member in --initial-cluster."`
	DataDir           string `placeholder:"DIR" help:"Data directory; default NAME.etcd."`
	WALDir            string `placeholder:"DIR" name:"wal-dir" help:"Log directory; default inside --data-dir. Never change it later."`
	SnapshotCount     uint32 `placeholder:"N" env:"ETCD_SNAPSHOT_COUNT,ETCD_SNAPSHOTCOUNT" help:"KiB of log to keep for slow members; default 65536."`
	HeartbeatInterval uint   `default:"100" help:"Time between heartbeats of the leader."`
	ElectionTimeout   uint   `default:"1000" help:"Time without heartbeats before an election; at least 5 heartbeat intervals."`
	ListenPeerURLs    string `name:"listen-peer-urls" default:"${peerURLs}" help:"URLs to serve peers on: IP addresses or localhost."`
	ListenClientURLs  string `placeholder:"URLS" name:"listen-client-urls" help:"URLs to serve clients on; default ${clientURLs}."`
	ListenClientHTTP  string `placeholder:"URLS" name:"listen-client-http-urls" help:"Further URLs to serve clients on."`
	EnableV2          bool   `name:"enable-v2" env:"ETCD_ENABLE_V2" default:"true" help:"Serve the v2 API. If given, the users of v3 do not guard it."`
	MaxRequestBytes   int64  `default:"10485760" help:"Maximum size of a request body."`
	CacheMegabytes    uint16 `placeholder:"N" help:"MiB of the block cache, which also sizes the buffers; by default they follow the load."`
	CORS              string `placeholder:"ORIGINS" name:"cors" help:"Allowed origins of browser requests, or * for all; default none."`
}

type clusteringFlags struct {
	InitialAdvertisePeerURLs string `placeholder:"URLS" name:"initial-advertise-peer-urls" help:"URLs that peers use to reach this member; default ${peerURLs}."`
	InitialCluster           string `placeholder:"MEMBERS" help:"Members of a new cluster, as n1=url,n2=url; default only this one."`
	InitialClusterState      string `default:"new" enum:"new,existing" help:"Create a new cluster or join an existing one: new or existing."`
	InitialClusterToken      string `default:"etcd-cluster" help:"Token that distinguishes clusters with the same members."`
	AdvertiseClientURLs      string `placeholder:"URLS" name:"advertise-client-urls" help:"URLs that clients use to reach this member; default ${clientURLs}."`
	Discovery                string `placeholder:"URL" help:"Discovery token that finds the members of a new cluster."`
	DiscoveryFallback        string `default:"proxy" enum:"proxy,exit" help:"Action if the discovered cluster is full: proxy or exit."`
	DiscoveryProxy           string `placeholder:"URL" help:"HTTP proxy for the discovery service."`
	DiscoverySRV             string `placeholder:"DOMAIN" name:"discovery-srv" help:"Domain with SRV records (_etcd-server-ssl._tcp, _etcd-server._tcp) for the members."`
	DiscoverySRVName         string `placeholder:"NAME" name:"discovery-srv-name" help:"Suffix in the names of the SRV records, as in _etcd-server-NAME._tcp."`
	StrictReconfigCheck      bool   `default:"true" help:"No effect: membership changes that lose the quorum are always refused."`

	RollbackWindow time.Duration `default:"1h" help:"Time after a start on an earlier version's data in which the cluster level cannot rise."`

	CorruptCheckTime duration `placeholder:"TIME" help:"Time between two checks of all data; default 24h."`
}

type proxyFlags struct {
	Proxy                string `default:"off" enum:"off,on,readonly" help:"Run as a proxy: off, on or readonly."`
	ProxyFailureWait     uint   `default:"5000" help:"Time to skip a member that failed."`
	ProxyRefreshInterval uint   `default:"30000" help:"Time between updates of the member list."`
	ProxyDialTimeout     uint   `default:"1000" help:"Connect timeout."`
	ProxyWriteTimeout    uint   `default:"5000" help:"Write timeout."`
	ProxyReadTimeout     uint   `default:"0" help:"Read timeout; 0 is none. A timeout ends watches."`
}

type securityFlags struct {
	HostWhitelist             string `default:"*" placeholder:"HOSTS" help:"Allowed Host headers over http, or * for all. Prevents DNS rebinding."`
	CertFile                  string `placeholder:"FILE" help:"Certificate for https client URLs; reloaded when it changes."`
	KeyFile                   string `placeholder:"FILE" help:"Private key of --cert-file."`
	ClientCertAuth            bool   `help:"Make the common name of a certificate the default user."`
	ClientCertOptional        bool   `help:"Admit clients without a certificate, although --trusted-ca-file is set."`
	TrustedCAFile             string `placeholder:"FILE" name:"trusted-ca-file" help:"CA certificates for clients. Each client then needs a certificate."`
	ClientCertAllowedHostname string `placeholder:"NAMES" help:"Hosts; a client certificate must be valid for one."`
	ClientCertAllowedCN       string `name:"client-cert-allowed-cn" hidden:""` // etcd has it only in its file
	ClientCertFile            string `placeholder:"FILE" help:"Certificate of a proxy as a client; default --cert-file."`
	ClientKeyFile             string `placeholder:"FILE" help:"Private key of --client-cert-file."`
	AutoTLS                   bool   `name:"auto-tls" help:"Use a self-signed certificate for https client URLs."`
	CipherSuites              string `placeholder:"SUITES" help:"Cipher suites for TLS 1.2 clients; default Go's."`
	TLSMinVersion             string `name:"tls-min-version" placeholder:"VERSION" help:"Lowest version for clients: TLS1.2, the default, or TLS1.3."`
	TLSMaxVersion             string `name:"tls-max-version" placeholder:"VERSION" help:"Highest version for clients: TLS1.2, or TLS1.3, the default."`
	PeerCertFile              string `placeholder:"FILE" help:"Certificate for https peer URLs, as server and as client."`
	PeerKeyFile               string `placeholder:"FILE" help:"Private key of --peer-cert-file."`
	PeerClientCertFile        string `placeholder:"FILE" help:"Certificate for connections to peers; default --peer-cert-file."`
	PeerClientKeyFile         string `placeholder:"FILE" help:"Private key of --peer-client-cert-file."`
	PeerClientCertAuth        bool   `help:"Require peer certificates, as --peer-trusted-ca-file does."`
	PeerClientCertOptional    bool   `help:"Admit peers without a certificate. Any host can then act as a member."`
	PeerTrustedCAFile         string `placeholder:"FILE" name:"peer-trusted-ca-file" help:"CA certificates for peers. Each peer then needs a certificate."`
	PeerCertAllowedCN         string `placeholder:"NAMES" name:"peer-cert-allowed-cn" help:"Common names; a peer certificate must have one."`
	PeerCertAllowedHostname   string `placeholder:"NAMES" help:"Hosts; a peer certificate must be valid for one."`
	PeerAutoTLS               bool   `name:"peer-auto-tls" help:"Use self-signed peer certificates: encrypted, but not authenticated."`
	ClientCRLFile             string `placeholder:"FILE" name:"client-crl-file" help:"Revoked client certificates (CRL); reloaded when it changes."`
	PeerCRLFile               string `placeholder:"FILE" name:"peer-crl-file" help:"Revoked peer certificates (CRL); reloaded when it changes."`

	PeerAnyHost    bool `name:"peer-skip-client-san-verification" env:"ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION" help:"Accept a peer whose certificate is for another host."`
	OldPeerAnyHost bool `name:"experimental-peer-skip-client-san-verification" env:"ETCD_EXPERIMENTAL_PEER_SKIP_CLIENT_SAN_VERIFICATION" hidden:""`
}

// refusedFlags would make the server work in another way than the operator expects.
type refusedFlags struct {
	DiscoveryToken     string `hidden:""`
	DiscoveryEndpoints string `hidden:""`
	AuthToken          string `hidden:""`
}

func (f *refusedFlags) check() error {
	switch {
	case f.DiscoveryToken != "" || f.DiscoveryEndpoints != "":
		return errors.New("--discovery-token and --discovery-endpoints: discovery by the v3 API is missing: use --initial-cluster, --discovery-srv or --discovery")
	case strings.HasPrefix(f.AuthToken, "jwt") && !strings.Contains(f.AuthToken, "priv-key="):
		return errors.New("--auth-token: tokens of another issuer do not work: remove the flag, and give the clients passwords or certificates")
	}
	return nil
}

// checkCommand explains the subcommands of etcd.
func checkCommand(args []string) error {
	if len(args) > 0 && (args[0] == "gateway" || args[0] == "grpc-proxy") {
		return fmt.Errorf("the command %s is missing: give the clients all endpoints, or use a TCP proxy such as HAProxy, or this command of etcd", args[0])
	}
	return nil
}

type loggingFlags struct {
	LogLevel          string `default:"info" enum:"debug,info,warn,error,dpanic,panic,fatal" help:"Minimum level: debug, info, warn or error."`
	Debug             bool   `help:"Same as --log-level=debug."`
	LogOutputs        string `default:"default" help:"Log destinations: stderr, stdout or files."`
	Logger            string `default:"capnslog" enum:"capnslog,zap" help:"Log format: capnslog is text, zap is JSON."`
	EnablePprof       bool   `help:"Serve profiles under /debug/pprof/ on the client URLs."`
	ListenMetricsURLs string `placeholder:"URLS" name:"listen-metrics-urls" help:"Additional URLs for /metrics and /health."`
}

type unsafeFlags struct {
	ForceNewCluster bool `help:"Recover from a lost majority: keep the data, remove all other members."`
}

// deprecatedFlags are flags of older etcd versions. The help of each flag names its replacement.
type deprecatedFlags struct {
	Addr         string `placeholder:"HOST:PORT" help:"Use --advertise-client-urls."`
	BindAddr     string `placeholder:"HOST:PORT" help:"Use --listen-client-urls."`
	PeerAddr     string `placeholder:"HOST:PORT" help:"Use --initial-advertise-peer-urls."`
	PeerBindAddr string `placeholder:"HOST:PORT" help:"Use --listen-peer-urls."`
	CAFile       string `placeholder:"FILE" name:"ca-file" help:"Use --trusted-ca-file and --client-cert-auth."`
	PeerCAFile   string `placeholder:"FILE" name:"peer-ca-file" help:"Use --peer-trusted-ca-file and --peer-client-cert-auth."`
	LogOutput    string `placeholder:"OUTPUTS" help:"Use --log-outputs."`
}

const (
	defaultPeerURLs   = member.DefaultPeerURL + ",http://localhost:7001"
	defaultClientURLs = member.DefaultClientURL + ",http://localhost:4001"
)

const description = `Run a member of a key-value cluster with the etcd v2 and v3 APIs, or a proxy for v2.

Each flag --a-b can also be set by the variable ETCD_A_B or in the file of --config-file. A flag overrides the
variable, and the variable overrides the file. Times are in milliseconds. Lists are separated by commas.

The exit status is 0 after SIGTERM or SIGINT and after the member was removed from its cluster, 2 for an invalid
flag, and 1 for other errors.`

func newParser(f *flags, file *configFile, opts ...kong.Option) *kong.Kong {
	return kong.Must(f, append(opts, kong.Name("etcd"), kong.DefaultEnvars("ETCD"), kong.Description(description), kong.Resolvers(file),
		kong.ConfigureHelp(kong.HelpOptions{WrapUpperBound: 120}),
		kong.ExplicitGroups([]kong.Group{
			{Key: "member", Title: "Member"},
			{Key: "clustering", Title: "Clustering", Description: "A member with data ignores the flags --initial-* and --discovery*."},
			{Key: "v3", Title: "v3 API"},
			{Key: "proxy", Title: "Proxy"},
			{Key: "security", Title: "Security"},
			{Key: "logging", Title: "Logging and monitoring"},
			{Key: "unsafe", Title: "Unsafe"},
			{Key: "deprecated", Title: "Deprecated"},
		}),
		kong.Vars{"peerURLs": defaultPeerURLs, "clientURLs": defaultClientURLs})...)
}

// variables returns the environment variables whose names begin with ETCD_, except empty ones.
// Unit files often list all variables, so an empty variable counts as unset.
func variables(environ []string) map[string]string {
	env := make(map[string]string)
	for _, v := range environ {
		if name, value, _ := strings.Cut(v, "="); strings.HasPrefix(name, "ETCD_") && value != "" {
			env[name] = value
		}
	}
	return env
}

// unknownVariables returns the names of the ETCD_ variables that set no flag, sorted.
func unknownVariables(app *kong.Application, env map[string]string) []string {
	var unknown []string
	for name := range env {
		if !slices.ContainsFunc(app.Flags, func(f *kong.Flag) bool { return slices.Contains(f.Envs, name) }) {
			unknown = append(unknown, name)
		}
	}
	slices.Sort(unknown)
	return unknown
}

// isIgnored reports whether a flag is accepted but has no effect. Old unit files may set such
// flags of etcd 0.4 to 3.x. The name is given without "--". If noValue is true, the flag takes no
// value.
func isIgnored(name string) (ignored, noValue bool) {
	switch name {
	case "experimental-watch-progress-notify-interval", "experimental-peer-skip-client-san-verification":
		return false, false
	case
		// etcd 0.4
		"force", "f", "v", "vv", "vvv", "verbose", "very-verbose", "very-very-verbose", "snapshot", "strtrace",
		// etcd 3.x: pre-votes are always enabled.
		"pre-vote", "initial-election-tick-advance", "enable-log-rotation",
		"socket-reuse-port", "socket-reuse-address", "unsafe-no-fsync", "memory-mlock",
		"enable-distributed-tracing", "discovery-insecure-transport", "discovery-insecure-skip-tls-verify":
		return true, true
	case
		// etcd 0.4
		"peers", "peers-file", "cluster-active-size", "cluster-remove-delay", "cluster-sync-interval", "config",
		"max-cluster-size", "max-result-buffer", "max-retry-attempts", "retry-interval", "peer-heartbeat-interval",
		"peer-election-timeout", "http-read-timeout", "http-write-timeout", "graphite-host", "trace", "cpuprofile",
		// etcd 2.x
		"max-snapshots", "max-wals", "log-package-levels",
		// etcd 3.x: settings of its database and its logs.
		"backend-batch-interval", "backend-batch-limit", "backend-bbolt-freelist-type", "metrics",
		"log-format", "log-rotation-config-json", "self-signed-cert-validity", "snapshot-catchup-entries", "v2-deprecation",
		"bootstrap-defrag-threshold-megabytes", "compaction-batch-limit", "compaction-sleep-interval", "downgrade-check-time",
		"feature-gates", "max-learners", "warning-apply-duration", "warning-unary-request-duration",
		"compact-hash-check-time", "raft-read-timeout", "raft-write-timeout",
		"distributed-tracing-address", "distributed-tracing-service-name", "distributed-tracing-instance-id", "distributed-tracing-sampling-rate",
		// etcd 3.x: settings for --discovery-token, and keys of its file.
		"discovery-dial-timeout", "discovery-request-timeout", "discovery-keepalive-time", "discovery-keepalive-timeout",
		"discovery-cert", "discovery-key", "discovery-cacert", "discovery-user", "discovery-password", "discovery-client",
		"socket-options", "grpc-additional-server-options", "skip-client-san-verification":
		return true, false
	}
	return strings.HasPrefix(name, "experimental-"), false
}

// dropIgnored removes the ignored flags from args and their variables from env. The arguments
// must come from goflags.Normalize. It returns the remaining arguments, and the sorted names of
// the removed flags and variables.
func dropIgnored(args []string, env map[string]string) (rest, dropped []string) {
	found := make(map[string]bool)
	for i := 0; i < len(args); i++ {
		name, _, hasValue := strings.Cut(strings.TrimLeft(args[i], "-"), "=")
		ignored, noValue := isIgnored(name)
		if !ignored || !strings.HasPrefix(args[i], "-") {
			rest = append(rest, args[i])
			continue
		}
		found["--"+name] = true
		if !noValue && !hasValue && i+1 < len(args) && !strings.HasPrefix(args[i+1], "-") {
			i++
		}
	}
	for v := range env {
		name := strings.ReplaceAll(strings.ToLower(strings.TrimPrefix(v, "ETCD_")), "_", "-")
		if ignored, _ := isIgnored(name); ignored {
			found[v] = true
			delete(env, v)
		}
	}
	return rest, slices.Sorted(maps.Keys(found))
}
