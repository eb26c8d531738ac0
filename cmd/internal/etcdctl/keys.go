package etcdctl

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/strakeproject/strake/kv"
)

// setCmd and the other commands on keys ignore surplus arguments, as etcdctl 3.4 does.
type setCmd struct {
	TTL           int      `name:"ttl" help:"time to live in seconds; 0 means no expiry"`
	SwapWithValue string   `help:"fail unless the key has this value"`
	SwapWithIndex uint64   `help:"fail unless this is the key's modified index"`
	Args          []string `arg:"" optional:"" name:"<key> [<value>]" help:"reads a missing value from stdin; put -- before a value with a dash"`
}

// Help returns the description and examples.
func (c *setCmd) Help() string {
	return `  etcdctl set /message Hello
  etcdctl set /services/web/1 10.0.0.1:80 --ttl 60
  etcdctl set /config/app < app.json
  etcdctl set /leader n2 --swap-with-value n1
  etcdctl set -- /offset -20`
}

func (c *setCmd) Run(a *app) error {
	cond := kv.Condition{PrevValue: c.SwapWithValue, PrevIndex: c.SwapWithIndex}
	return a.putFile(c.Args, func(ctx context.Context, s kv.Store, key, value string) (kv.Event, error) {
		if cond != (kv.Condition{}) {
			return s.CompareAndSwap(ctx, key, value, cond, kv.UpdateOptions{TTL: seconds(c.TTL)})
		}
		return s.Set(ctx, key, value, kv.SetOptions{TTL: seconds(c.TTL)})
	})
}

type mkCmd struct {
	TTL     int      `name:"ttl" help:"time to live in seconds; 0 means no expiry"`
	InOrder bool     `help:"create a key in this directory with an increasing number as name"`
	Args    []string `arg:"" optional:"" name:"<key> [<value>]" help:"reads a missing value from stdin"`
}

// Help returns the description and examples.
func (c *mkCmd) Help() string {
	return `  etcdctl mk /lock n1 --ttl 30
  etcdctl mk /queue job --in-order`
}

func (c *mkCmd) Run(a *app) error {
	return a.putFile(c.Args, func(ctx context.Context, s kv.Store, key, value string) (kv.Event, error) {
		if c.InOrder {
			return s.CreateInOrder(ctx, key, value, kv.CreateOptions{TTL: seconds(c.TTL)})
		}
		return s.Create(ctx, key, value, kv.CreateOptions{TTL: seconds(c.TTL)})
	})
}

type updateCmd struct {
	TTL  int      `name:"ttl" help:"time to live in seconds; 0 means no expiry"`
	Args []string `arg:"" optional:"" name:"<key> [<value>]" help:"reads a missing value from stdin"`
}

func (c *updateCmd) Run(a *app) error {
	return a.putFile(c.Args, func(ctx context.Context, s kv.Store, key, value string) (kv.Event, error) {
		return s.Update(ctx, key, value, kv.UpdateOptions{TTL: seconds(c.TTL)})
	})
}

type mkdirCmd struct {
	TTL  int      `name:"ttl" help:"time to live in seconds; 0 means no expiry"`
	Args []string `arg:"" optional:"" name:"<key>"`
}

func (c *mkdirCmd) Run(a *app) error {
	return a.onKey(c.Args, printDir, func(ctx context.Context, s kv.Store, key string) (kv.Event, error) {
		return s.Create(ctx, key, "", kv.CreateOptions{TTL: seconds(c.TTL), Dir: true})
	})
}

type setdirCmd struct {
	TTL  int      `name:"ttl" help:"time to live in seconds; 0 means no expiry"`
	Args []string `arg:"" optional:"" name:"<key>"`
}

func (c *setdirCmd) Run(a *app) error {
	return a.onKey(c.Args, printDir, func(ctx context.Context, s kv.Store, key string) (kv.Event, error) {
		return s.Set(ctx, key, "", kv.SetOptions{TTL: seconds(c.TTL), Dir: true})
	})
}

type updatedirCmd struct {
	TTL  int      `name:"ttl" help:"time to live in seconds; 0 means no expiry"`
	Args []string `arg:"" optional:"" name:"<key>"`
}

func (c *updatedirCmd) Run(a *app) error {
	return a.onKey(c.Args, printDir, func(ctx context.Context, s kv.Store, key string) (kv.Event, error) {
		return s.Update(ctx, key, "", kv.UpdateOptions{TTL: seconds(c.TTL)})
	})
}

type rmCmd struct {
	Dir       bool     `help:"remove the key if it is an empty directory"`
	Recursive bool     `short:"r" help:"remove a directory and all keys below it"`
	WithValue string   `help:"fail unless the key has this value"`
	WithIndex uint64   `help:"fail unless this is the key's modified index"`
	Args      []string `arg:"" optional:"" name:"<key>"`
}

// Help returns the description and examples.
func (c *rmCmd) Help() string {
	return `  etcdctl rm /message
  etcdctl rm /services --recursive
  etcdctl rm /lock --with-value n1`
}

func (c *rmCmd) Run(a *app) error {
	cond := kv.Condition{PrevValue: c.WithValue, PrevIndex: c.WithIndex}
	return a.onKey(c.Args, printRemoved, func(ctx context.Context, s kv.Store, key string) (kv.Event, error) {
		if cond != (kv.Condition{}) {
			return s.CompareAndDelete(ctx, key, cond)
		}
		return s.Delete(ctx, key, kv.DeleteOptions{Dir: c.Dir, Recursive: c.Recursive})
	})
}

type rmdirCmd struct {
	Args []string `arg:"" optional:"" name:"<key>"`
}

func (c *rmdirCmd) Run(a *app) error {
	return a.onKey(c.Args, printRemoved, func(ctx context.Context, s kv.Store, key string) (kv.Event, error) {
		return s.Delete(ctx, key, kv.DeleteOptions{Dir: true})
	})
}

type getCmd struct {
	Sort   bool     `help:"no effect, accepted for compatibility"`
	Quorum bool     `short:"q" help:"linearizable read through the leader"`
	Args   []string `arg:"" optional:"" name:"<key>"`
}

func (c *getCmd) Run(a *app) error {
	return a.onKey(c.Args, printFile, func(ctx context.Context, s kv.Store, key string) (kv.Event, error) {
		return s.Get(ctx, key, kv.GetOptions{Sorted: c.Sort, Quorum: c.Quorum})
	})
}

type lsCmd struct {
	Sort      bool     `help:"sort by key"`
	Recursive bool     `short:"r" help:"list all keys below the directory"`
	P         bool     `name:"p" help:"append a slash to directories"`
	Quorum    bool     `short:"q" help:"linearizable read through the leader"`
	Args      []string `arg:"" optional:"" name:"[<key>]"`
}

// Help returns the description and examples.
func (c *lsCmd) Help() string {
	return `  etcdctl ls --recursive -p --sort /services`
}

func (c *lsCmd) Run(a *app) error {
	print := func(w io.Writer, format string, ev kv.Event) error {
		if format != "simple" {
			return printKey(w, format, ev)
		}
		c.list(w, ev.Node)
		return nil
	}
	return a.onKey(append(c.Args, "/"), print, func(ctx context.Context, s kv.Store, key string) (kv.Event, error) {
		return s.Get(ctx, key, kv.GetOptions{Sorted: c.Sort, Recursive: c.Recursive, Quorum: c.Quorum})
	})
}

// list prints the key of a file, or the keys in a directory, parents before children.
func (c *lsCmd) list(w io.Writer, n kv.Node) {
	if !n.Dir {
		fmt.Fprintln(w, n.Key)
	}
	for _, child := range n.Nodes {
		if child.Dir && c.P {
			fmt.Fprintln(w, child.Key+"/")
		} else if child.Dir {
			fmt.Fprintln(w, child.Key)
		}
		c.list(w, child)
	}
}

// printer prints the result of a command in the given output format.
type printer func(w io.Writer, format string, ev kv.Event) error

// printFile prints a file and returns an error for a directory.
func printFile(w io.Writer, format string, ev kv.Event) error {
	if ev.Node.Dir {
		return &failure{code: exitUsage, plain: true, err: fmt.Errorf("%s: is a directory", wireKey(ev.Node.Key))}
	}
	return printKey(w, format, ev)
}

// printRemoved prints the removed node. In simple format it prints nothing for a directory.
func printRemoved(w io.Writer, format string, ev kv.Event) error {
	if ev.Node.Dir {
		return printDir(w, format, ev)
	}
	return printKey(w, format, ev)
}

// onKey runs an operation on the key in args[0] and prints the result.
func (a *app) onKey(args []string, print printer, op func(context.Context, kv.Store, string) (kv.Event, error)) error {
	if len(args) == 0 {
		return misuse("key required")
	}
	c, ctx, cancel, err := a.connect()
	if err != nil {
		return err
	}
	defer cancel()
	defer c.Close()
	ev, err := op(ctx, c, args[0])
	if err != nil {
		return err
	}
	return print(a.stdout, a.Output, ev)
}

// putFile runs an operation that writes a value to the key in args[0]. The value is args[1]. If
// args[1] is missing, putFile reads the value from stdin.
func (a *app) putFile(args []string, op func(ctx context.Context, s kv.Store, key, value string) (kv.Event, error)) error {
	if len(args) == 0 {
		return misuse("key required")
	}
	value, err := a.value(args[1:])
	if err != nil {
		return err
	}
	return a.onKey(args, printKey, func(ctx context.Context, s kv.Store, key string) (kv.Event, error) {
		return op(ctx, s, key, value)
	})
}

// value returns args[0]. If args is empty, it reads the value from stdin.
func (a *app) value(args []string) (string, error) {
	if len(args) > 0 {
		return args[0], nil
	}
	var b strings.Builder
	if _, err := io.Copy(&b, a.stdin); err != nil || b.Len() == 0 {
		return "", misuse("value required")
	}
	return b.String(), nil
}

// seconds returns a TTL. Zero and negative numbers mean no expiry.
func seconds(n int) time.Duration { return time.Duration(max(n, 0)) * time.Second }
