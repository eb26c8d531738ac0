// Package etcd implements the program etcd. Its manual is in cmd/etcd.
package etcd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/alecthomas/kong"
	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/strakeproject/strake/cmd/internal/build"
	"github.com/strakeproject/strake/cmd/internal/completion"
	"github.com/strakeproject/strake/cmd/internal/goflags"
	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/rpc"
	"github.com/strakeproject/strake/kv/server"
)

// version is the etcd release whose v2 API this server implements.
const version = "3.4.0"

// Main runs the program and exits.
func Main() {
	goflags.UnsetEmptyVariables("ETCD_")
	os.Exit(run(os.Args[1:], os.Stdout, os.Stderr))
}

// run runs the program and returns its exit status.
func run(args []string, stdout, stderr io.Writer) int {
	fail := func(status int, err error) int {
		fmt.Fprintf(stderr, "etcd: %s\n", flagtext.Of(err))
		return status
	}
	if slices.Equal(args, []string{"-v"}) { // together with other flags, -v means verbose logging, as in etcd 0.4
		printVersion(stdout)
		return 0
	}
	if err := checkCommand(args); err != nil {
		return fail(1, err)
	}
	var f flags
	var file configFile
	parser := newParser(&f, &file, kong.Writers(stdout, stderr))
	if completion.Print(stdout, parser.Model, os.Getenv) {
		return 0
	}
	env := variables(os.Environ())
	args, ignored := dropIgnored(goflags.Normalize(parser.Model.Node, args), env)
	ignoredKeys, err := file.read(args, env)
	if err != nil {
		return fail(1, err)
	}
	parsed, err := parser.Parse(args)
	if err != nil {
		return fail(parseError(err, &file))
	}
	if f.Version {
		printVersion(stdout)
		return 0
	}
	c, err := f.check()
	if err != nil {
		return fail(1, err)
	}
	c.OpenV2 = isGiven(parsed, env, "enable-v2")
	log, level, err := f.Logging.logger(stdout, stderr)
	if err != nil {
		return fail(1, err)
	}
	for _, name := range file.overrides(parsed) {
		log.Warn("a setting from outside --config-file takes effect: etcd would ignore it", "setting", name, "file", file.path)
	}
	if f.Deprecated.LogOutput != "" {
		log.Warn("--log-output is deprecated, use --log-outputs")
	}
	if f.Refused.AuthToken != "" {
		ignored = append(ignored, "--auth-token")
	}
	for _, name := range append(ignored, ignoredKeys...) {
		log.Warn("ignored a flag that has no effect", "flag", name)
	}
	for _, name := range unknownVariables(parser.Model, env) {
		log.Warn("unrecognized environment variable", "name", name)
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	go func() { _ = service.Watchdog(ctx, log) }()
	c.Logger, c.LogLevel = log, level
	err = serve(ctx, server.New(*c), log)
	switch {
	case err == nil, ctx.Err() != nil && errors.Is(err, context.Canceled):
		return 0
	case errors.Is(err, kv.ErrMemberRemoved):
		log.Warn("this member was removed from the cluster: delete its data directory", "err", err)
		return 0
	}
	return fail(1, err)
}

// serve runs the server, and tells systemd when it is ready and when it stops.
func serve(ctx context.Context, s *server.Server, log *slog.Logger) error {
	var notifying sync.WaitGroup
	defer notifying.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	notifying.Go(func() {
		if _, err := s.Ready(ctx); err == nil {
			service.Notify(log, daemon.SdNotifyReady)
		}
		<-ctx.Done()
		service.Notify(log, daemon.SdNotifyStopping)
	})
	return s.Run(ctx)
}

// parseError returns the message and the exit status for an error of the flag parser.
func parseError(err error, file *configFile) (int, error) {
	if arg, ok := strings.CutPrefix(err.Error(), "unexpected argument "); ok {
		return 1, fmt.Errorf("'%s' is not a valid flag", arg)
	}
	if located, ok := file.locate(err); ok {
		return 1, located
	}
	return 2, fmt.Errorf("%w, see etcd --help", err)
}

// printVersion prints the four lines of etcd 3.4 and the build of Strake.
func printVersion(w io.Writer) {
	fmt.Fprintf(w, "etcd Version: %s\nGit SHA: %s\nGo Version: %s\nGo OS/Arch: %s/%s\n%s\n",
		rpc.Version, cmp.Or(build.Commit(), "unknown"), strings.TrimPrefix(runtime.Version(), "go"), runtime.GOOS, runtime.GOARCH, build.Line())
}
