package etcdctl

import (
	"errors"
	"fmt"
	"slices"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/cmd/internal/goflags"
	"github.com/strakeproject/strake/internal/text/usertext"
)

// normalise converts a command line of etcdctl 3.4 to the form that kong expects: the command,
// its flags, "--" and its arguments. It makes these changes:
//
//   - -name becomes --name, and "help X" becomes "X --help".
//   - Flags that follow the arguments move in front of them.
//   - The argument after a flag that needs a value is the value, even if it begins with a dash.
//   - The command line that exec-watch runs does not change.
func normalise(root *kong.Node, args []string) ([]string, error) {
	n := normaliser{node: root}
	for len(args) > 0 {
		arg, rest := args[0], args[1:]
		switch {
		case n.inExecCommand():
			n.words = append(n.words, args...)
			rest = nil
		case arg == "--":
			n.literal = true
		case goflags.IsFlag(arg) && !n.literal:
			var flag string
			flag, rest = goflags.Take(n.node, args)
			n.flags = append(n.flags, flag)
		case n.node.Leaf():
			n.words = append(n.words, arg)
		case n.node == root && (arg == "help" || arg == "h"):
			n.help = true
		default:
			if err := n.command(arg); err != nil {
				return nil, err
			}
		}
		args = rest
	}
	return n.result(), nil
}

// normaliser holds what normalise has read so far.
type normaliser struct {
	node     *kong.Node // the command read last, such as "add" of "member add"
	commands []string   // names of the commands, such as "member" and "add"
	flags    []string
	words    []string // arguments that are not flags
	literal  bool     // "--" was read: the following arguments are not flags
	help     bool
}

// inExecCommand reports whether the next argument belongs to COMMAND in "exec-watch KEY COMMAND".
// Flags before COMMAND belong to etcdctl.
func (n *normaliser) inExecCommand() bool {
	return n.node.Name == "exec-watch" && (len(n.words) > 1 || len(n.words) == 1 && n.literal)
}

// command selects the subcommand with this name.
func (n *normaliser) command(name string) error {
	i := slices.IndexFunc(n.node.Children, func(c *kong.Node) bool { return c.Name == name })
	if i < 0 {
		return unknownCommand(n.node, name)
	}
	n.node = n.node.Children[i]
	n.commands = append(n.commands, name)
	return nil
}

// result returns the arguments in the order that kong expects. A group of commands, such as
// "member", prints its help if no subcommand follows.
func (n *normaliser) result() []string {
	out := slices.Concat(n.commands, n.flags)
	if n.help || !n.node.Leaf() {
		out = append(out, "--help")
	}
	if len(n.words) > 0 {
		out = append(append(out, "--"), n.words...)
	}
	return out
}

// v3Commands maps commands of the v3 API to the commands of the v2 API that do the same.
var v3Commands = map[string]string{
	"put":   "set",
	"del":   "rm",
	"txn":   "set --swap-with-value",
	"lease": "set --ttl",
}

// unknownCommand returns the "No help topic" error of etcdctl 3.4, and suggests a similar
// command if there is one.
func unknownCommand(node *kong.Node, name string) error {
	err := errors.New("No help topic for '" + name + "'")
	if v2, ok := v3Commands[name]; ok && node.Parent == nil {
		return fmt.Errorf("%w\nthis is the v2 API: use %q, or set ETCDCTL_API=3", err, v2)
	}
	if (name == "endpoint" || name == "snapshot") && node.Parent == nil {
		return fmt.Errorf("%w\nthis is the v2 API: set ETCDCTL_API=3", err)
	}
	var known []string
	for _, c := range node.Children {
		known = append(known, c.Name)
	}
	if meant := usertext.Suggest(name, known); meant != "" {
		return fmt.Errorf("%w\ndid you mean %q?", err, meant)
	}
	return err
}
