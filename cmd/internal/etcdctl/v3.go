package etcdctl

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/alecthomas/kong"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	grpcstatus "google.golang.org/grpc/status"

	"github.com/strakeproject/strake/cmd/internal/build"
	"github.com/strakeproject/strake/cmd/internal/completion"
	"github.com/strakeproject/strake/internal/net/unixurl"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/rpc"
)

// cliV3 defines the commands and flags for ETCDCTL_API=3.
type cliV3 struct {
	Endpoints      []string      `env:"ETCDCTL_ENDPOINTS" default:"127.0.0.1:2379" help:"comma-separated client URLs of members"`
	WriteOut       string        `short:"w" env:"ETCDCTL_WRITE_OUT" default:"simple" enum:"simple,json,table" help:"output format: simple, json, or table for endpoint"`
	DialTimeout    time.Duration `env:"ETCDCTL_DIAL_TIMEOUT" default:"2s" help:"timeout of connecting to one endpoint"`
	CommandTimeout time.Duration `env:"ETCDCTL_COMMAND_TIMEOUT" default:"5s" help:"timeout of a request, except watches and snapshots"`
	User           string        `env:"ETCDCTL_USER" help:"username[:password]; prompts for a missing password"`
	Password       string        `env:"ETCDCTL_PASSWORD" help:"password of --user"`
	Cert           string        `env:"ETCDCTL_CERT" help:"client certificate file (PEM)"`
	Key            string        `env:"ETCDCTL_KEY" help:"client key file (PEM)"`
	CACert         string        `name:"cacert" env:"ETCDCTL_CACERT" help:"CA certificates that verify the servers (PEM)"`

	Get      getV3Cmd    `cmd:"" help:"print a key or a range of keys"`
	Put      putV3Cmd    `cmd:"" help:"set the value of a key"`
	Del      delV3Cmd    `cmd:"" help:"delete a key or a range of keys"`
	Watch    watchV3Cmd  `cmd:"" help:"print the changes of a key or a range of keys"`
	Endpoint endpointCmd `cmd:"" help:"check the health or the status of endpoints"`
	Snapshot snapshotCmd `cmd:"" help:"save, inspect and restore snapshots in the format of etcd"`
	Version  versionCmd  `cmd:"" help:"print the version"`
}

// etcdOnly lists the commands that only the etcdctl of etcd has.
var etcdOnly = []string{
	"alarm", "auth", "check", "compaction", "defrag", "downgrade", "elect", "hashkv", "lease", "lock", "make-mirror", "member", "move-leader", "role", "txn", "user",
}

// appV3 is what the commands for ETCDCTL_API=3 share.
type appV3 struct {
	*app
	flags *cliV3
	ctx   context.Context // ends at a signal
}

// runV3 is run for ETCDCTL_API=3.
func runV3(a *app, args []string) int {
	var c cliV3
	parser := kong.Must(&c, kong.Name("etcdctl"), kong.Writers(a.stdout, a.stderr), kong.Description(
		"a command line client for the etcd v3 API\n\nFor these commands use the etcdctl of etcd, which works with Strake: "+strings.Join(etcdOnly, ", ")))
	if completion.Print(a.stdout, parser.Model, os.Getenv) {
		return exitOK
	}
	hasCommand := false // a "--" before the key only ends the flags
	if i := slices.Index(args, "--"); i >= 0 {
		_, lacksKey := parser.Parse(args[:i])
		hasCommand = lacksKey == nil || slices.Contains(args[i+1:], "--")
	}
	parsed, err := parser.Parse(args)
	if failed, ok := errors.AsType[*kong.ParseError](err); ok {
		parsed = failed.Context
	}
	switch {
	case parsed != nil && strings.HasPrefix(parsed.Command(), "watch") && hasCommand:
		err = errors.New("this watch cannot run a command after --: use the etcdctl of etcd, which works with Strake")
	case err != nil:
		err = explainUsage(err)
	case c.WriteOut == "table" && !strings.HasPrefix(parsed.Command(), "endpoint "):
		err = errors.New("-w table: only the command endpoint has this format")
	default:
		ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
		defer stop()
		err = parsed.Run(&appV3{a, &c, ctx})
	}
	if err != nil {
		fmt.Fprintln(a.stderr, "Error:", messageV3(err))
		return exitUsage
	}
	return exitOK
}

// explainUsage tells where to find a command that the parser does not know.
func explainUsage(err error) error {
	rest, isUnknown := strings.CutPrefix(err.Error(), "unexpected argument ")
	if !isUnknown {
		return err
	}
	if name, _, _ := strings.Cut(rest, ","); slices.Contains(etcdOnly, name) {
		return fmt.Errorf("this etcdctl has no command %q for the v3 API: use the etcdctl of etcd, which works with Strake", name)
	}
	return fmt.Errorf("%w; unset ETCDCTL_API for the commands of the v2 API", err)
}

// messageV3 returns the text of an error without the code of gRPC.
func messageV3(err error) string {
	var failed interface{ GRPCStatus() *grpcstatus.Status }
	if errors.As(err, &failed) {
		return failed.GRPCStatus().Message()
	}
	return err.Error()
}

type versionCmd struct{}

func (versionCmd) Run(a *appV3) error {
	fmt.Fprintf(a.stdout, "etcdctl version: %s\nAPI version: %s\n%s\n", rpc.Version, strings.TrimSuffix(rpc.Version, ".0"), build.Line())
	return nil
}

// request runs a short request at the first endpoint that accepts a connection.
func (a *appV3) request(endpoints []string, do func(context.Context, *grpc.ClientConn) error) error {
	return a.connected(endpoints, func(ctx context.Context, conn *grpc.ClientConn) error {
		ctx, cancel := context.WithTimeout(ctx, a.flags.CommandTimeout)
		defer cancel()
		return do(ctx, conn)
	})
}

var errNoEndpoint = errors.New("no endpoint accepts a connection")

// connected is request without a timeout. The context has the token of the user.
func (a *appV3) connected(endpoints []string, do func(context.Context, *grpc.ClientConn) error) error {
	errs := []error{errNoEndpoint}
	for _, endpoint := range endpoints {
		conn, err := a.dial(endpoint)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", endpoint, err))
			continue
		}
		defer conn.Close()
		ctx, err := a.authenticate(conn)
		if err != nil {
			return err
		}
		return do(ctx, conn)
	}
	return errors.Join(errs...)
}

func (a *appV3) dial(endpoint string) (*grpc.ClientConn, error) {
	f, transport := a.flags, insecure.NewCredentials()
	var options []grpc.DialOption
	if scheme, socket, _ := strings.Cut(endpoint, "://"); unixurl.Is(scheme) {
		endpoint = unixurl.HTTPScheme(scheme) + "://" + filepath.Base(socket)
		options = append(options, grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		}))
	}
	address, plain := strings.CutPrefix(endpoint, "http://")
	address, secure := strings.CutPrefix(address, "https://")
	address, _, _ = strings.Cut(address, "/")
	if secure || !plain && f.Cert+f.CACert != "" {
		settings, err := client.TLSFiles{CertFile: f.Cert, KeyFile: f.Key, CAFile: f.CACert}.Config()
		if err != nil {
			return nil, err
		}
		transport = credentials.NewTLS(settings)
	}
	conn, err := grpc.NewClient("passthrough:///"+address, append(options, grpc.WithTransportCredentials(transport),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: f.CommandTimeout}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<31-1)))...)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(a.ctx, f.DialTimeout)
	defer cancel()
	conn.Connect()
	for state := conn.GetState(); state != connectivity.Ready; state = conn.GetState() {
		if state == connectivity.TransientFailure || !conn.WaitForStateChange(ctx, state) {
			_, reason := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{}) // only a call reveals it
			if reason == nil {
				break
			}
			_ = conn.Close()
			return nil, errors.New(messageV3(reason))
		}
	}
	return conn, nil
}

func (a *appV3) authenticate(conn *grpc.ClientConn) (context.Context, error) {
	if a.Username = a.flags.User; a.flags.Password != "" && a.Username != "" {
		a.user, a.password, a.loggedIn = a.Username, a.flags.Password, true
	}
	if err := a.login(); err != nil || a.Username == "" {
		return a.ctx, err
	}
	ctx, cancel := context.WithTimeout(a.ctx, a.flags.CommandTimeout)
	defer cancel()
	resp, err := pb.NewAuthClient(conn).Authenticate(ctx, &pb.AuthenticateRequest{Name: a.user, Password: a.password})
	if errors.Is(err, rpctypes.ErrGRPCAuthNotEnabled) {
		return a.ctx, nil
	}
	return metadata.AppendToOutgoingContext(a.ctx, rpctypes.TokenFieldNameGRPC, resp.GetToken()), err
}
