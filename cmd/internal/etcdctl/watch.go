package etcdctl

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"sync"
	"time"

	"github.com/strakeproject/strake/kv"
)

type watchCmd struct {
	Recursive  bool     `short:"r" help:"watch all keys below the key, too"`
	Forever    bool     `short:"f" help:"watch until SIGINT instead of exiting after one change"`
	AfterIndex uint64   `help:"report changes after this index; 0 means from now on"`
	Args       []string `arg:"" optional:"" name:"<key>"`
}

// Help returns the description and examples.
func (c *watchCmd) Help() string {
	return `Prints the next change, or all changes with --forever. If a member fails, the watch continues at another one. Error 401 and status 4 mean that the servers have deleted the history after this index.

  etcdctl watch /config/app
  etcdctl watch /services --recursive --forever
  etcdctl watch /config/app --after-index 41`
}

func (c *watchCmd) Run(a *app) error {
	if len(c.Args) == 0 {
		return misuse("key required")
	}
	return a.watch(c.Args[0], c.Recursive, c.AfterIndex, func(ev kv.Event) (more bool, err error) {
		if ev.Node.Dir {
			return true, nil
		}
		if c.Recursive {
			fmt.Fprintf(a.stdout, "[%s] %s\n", ev.Action, ev.Node.Key)
		}
		return c.Forever, printKey(a.stdout, a.Output, ev)
	})
}

type execWatchCmd struct {
	Recursive  bool     `short:"r" help:"watch all keys below the key, too"`
	AfterIndex uint64   `help:"report changes after this index; 0 means from now on"`
	Args       []string `arg:"" optional:"" name:"<key> [--] <command> [args...]" help:"the command finds the change in ETCD_WATCH_ACTION, _KEY, _VALUE and _MODIFIED_INDEX"`
}

// Help returns the description and examples.
func (c *execWatchCmd) Help() string {
	return `Runs until SIGINT. Runs of the command can overlap: each change starts one at once.

  etcdctl exec-watch /config/app -- systemctl reload app
  etcdctl exec-watch --recursive /services -- sh -c 'echo $ETCD_WATCH_ACTION $ETCD_WATCH_KEY: $ETCD_WATCH_VALUE'`
}

func (c *execWatchCmd) Run(a *app) error {
	if len(c.Args) < 2 {
		return misuse("key and command to exec required")
	}
	key, command := c.Args[0], c.Args[1:]
	return a.watch(key, c.Recursive, c.AfterIndex, func(ev kv.Event) (more bool, err error) {
		if ev.Node.Dir {
			fmt.Fprintf(a.stderr, "Ignored dir %s change\n", ev.Node.Key)
			return true, nil
		}
		return true, a.start(command, ev)
	})
}

// start starts a command and does not wait for its end. A goroutine waits, to prevent a
// zombie process.
func (a *app) start(command []string, ev kv.Event) error {
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Env = append(os.Environ(),
		"ETCD_WATCH_ACTION="+string(ev.Action),
		"ETCD_WATCH_KEY="+ev.Node.Key,
		"ETCD_WATCH_MODIFIED_INDEX="+strconv.FormatUint(ev.Node.ModifiedIndex, 10),
		"ETCD_WATCH_VALUE="+ev.Node.Value,
	)
	cmd.Stdout, cmd.Stderr = a.stdout, a.stderr
	if err := cmd.Start(); err != nil {
		return &failure{code: exitUsage, err: fmt.Errorf("start %s: %w", command[0], err)}
	}
	go func() { _ = cmd.Wait() }()
	return nil
}

// syncInterval is the time between updates of the list of members during a watch.
const syncInterval = time.Minute

// watch calls fn for each change until fn returns false or an error, or until SIGINT.
func (a *app) watch(key string, recursive bool, after uint64, fn func(kv.Event) (more bool, err error)) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	c, _, cancel, err := a.connect()
	if err != nil {
		return err
	}
	defer c.Close()
	cancel() // --total-timeout does not apply to watches
	if !a.NoSync {
		var tasks sync.WaitGroup
		defer tasks.Wait()
		defer stop()
		tasks.Go(func() { _ = c.AutoSync(ctx, syncInterval) }) // returns only when ctx ends
	}
	opts := kv.WatchOptions{Recursive: recursive}
	if after > 0 {
		opts.From = after + 1
	}
	w, err := c.Watch(ctx, key, opts)
	if err != nil {
		return err
	}
	index := w.Index // store index at the time of the request, which etcdctl 3.4 prints
	for ev, err := range w.Events {
		if errors.Is(err, context.Canceled) {
			return nil
		}
		if e, ok := errors.AsType[*kv.WatchError](err); ok {
			return e.Err
		}
		ev.Index, index = index, max(index, ev.Index)
		if more, err := fn(ev); err != nil || !more {
			return err
		}
	}
	return nil
}
