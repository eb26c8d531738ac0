package etcdctl

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"sync"
	"time"

	"golang.org/x/term"

	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/client/migrate"
)

type importCmd struct {
	From        string   `help:"comma-separated client URLs of the source cluster"`
	FromUser    string   `name:"from-username" env:"ETCDCTL_FROM_USERNAME" help:"username:password at the source cluster"`
	Hidden      []string `help:"hidden key to copy, too; can be repeated" placeholder:"KEY"`
	Concurrency int      `short:"c" default:"16" help:"number of parallel writes"`
	Args        []string `arg:"" optional:"" name:"[<key>...]" help:"keys and directories to copy; default all except hidden ones"`
}

// Help returns the description and examples.
func (c *importCmd) Help() string {
	return `Overwrites keys that exist in both clusters and keeps keys that exist only in the target. The remaining TTL is kept. Each given directory is read in one request, so its copy is consistent. Run the command again to resume after an interruption or to copy later changes: it skips equal keys.

Indexes, users, roles and hidden keys without --hidden are not copied. The v2 API cannot return bytes that are not UTF-8, so they are lost.

  etcdctl --endpoints http://new:2379 import --from http://old:2379 --hidden /_coreos.com`
}

// readTimeout is the timeout for reading a whole key space in one request.
const readTimeout = 10 * time.Minute

func (c *importCmd) Run(a *app) error {
	if c.From == "" {
		return plainFailure("Please name the cluster to copy from with --from")
	}
	source, target, err := c.clients(a)
	if err != nil {
		return plainFailure(err.Error())
	}
	defer source.Close()
	defer target.Close()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()

	keys := append(c.Args, c.Hidden...)
	if len(c.Args) == 0 {
		keys = append([]string{"/"}, c.Hidden...)
	}
	progress, done := a.progress()
	report, err := migrate.Copy(ctx, source, target, migrate.Config{Keys: keys, Workers: c.Concurrency, Progress: progress})
	done()
	fmt.Fprintf(a.stdout, "imported %d keys and %d directories as of index %d; %d were there already, %d have expired\n",
		report.Files, report.Dirs, report.Index, report.Same, report.Expired)
	if report.Replaced > 0 {
		fmt.Fprintf(a.stderr, "%d values contain U+FFFD: bytes that are not UTF-8 may be lost\n", report.Replaced)
	}
	for _, conflict := range report.Conflicts {
		fmt.Fprintf(a.stderr, "not imported: %s: %s\n", conflict.Key, describe(conflict.Err))
	}
	switch {
	case errors.Is(err, context.Canceled):
		return plainFailure("interrupted; run the same command again to resume")
	case err != nil:
		return err
	case len(report.Conflicts) > 0:
		return &failure{code: exitUsage}
	}
	return nil
}

// clients returns a client for each cluster. The clients have a long timeout, because one request
// reads a whole directory. They retry failed writes: writing the same value twice is harmless.
func (c *importCmd) clients(a *app) (source, target *client.Client, err error) {
	to, err := a.clientConfig()
	if err != nil {
		return nil, nil, err
	}
	to.Timeout, to.RepeatWrites = max(a.Timeout, readTimeout), true
	from := to
	from.Endpoints = strings.Split(c.From, ",")
	from.Username, from.Password, _ = strings.Cut(c.FromUser, ":")
	if source, err = client.New(from); err != nil {
		return nil, nil, fmt.Errorf("--from: %w", err)
	}
	target, err = client.New(to)
	return source, target, err
}

// progressInterval is the minimum time between two updates of the progress line.
const progressInterval = 100 * time.Millisecond

// progress returns one function that updates the progress line and one that ends it. If stderr
// is not a terminal, the first is nil and the second does nothing.
func (a *app) progress() (show func(done, total int), done func()) {
	f, ok := a.stderr.(*os.File)
	if !ok || !term.IsTerminal(int(f.Fd())) {
		return nil, func() {}
	}
	var mu sync.Mutex
	var last time.Time
	show = func(done, total int) {
		mu.Lock()
		defer mu.Unlock()
		if now := time.Now(); done == total || now.Sub(last) >= progressInterval {
			last = now
			fmt.Fprintf(f, "\r%d of %d", done, total)
		}
	}
	return show, func() {
		mu.Lock()
		defer mu.Unlock()
		if !last.IsZero() {
			fmt.Fprintln(f)
		}
	}
}
