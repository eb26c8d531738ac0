// Package goflags lets programs that use kong accept flags in the style of Go's package flag. Old
// scripts and unit files use this style: -name means --name, and the argument after a flag that
// takes a value is its value, even if it begins with a dash.
//
// [Normalize] rewrites the arguments of a program without commands. [Take] rewrites one flag, for
// a program with commands. Neither returns errors: kong finds them when it parses the result.
//
// Each flag can also be set by an environment variable. [UnsetEmptyVariables] removes the empty ones.
package goflags

import (
	"cmp"
	"os"
	"strings"

	"github.com/alecthomas/kong"
)

// IsFlag reports whether an argument is a flag. "-" and negative numbers are not flags. For "--",
// which ends the flags, it returns true: callers must check for it first.
func IsFlag(arg string) bool {
	return len(arg) > 1 && arg[0] == '-' && (arg[1] < '0' || arg[1] > '9')
}

// Normalize rewrites each flag as --name or --name=value. It leaves other arguments, and
// everything from "--" on, as they are.
func Normalize(root *kong.Node, args []string) []string {
	var out []string
	for len(args) > 0 && args[0] != "--" {
		if !IsFlag(args[0]) {
			out, args = append(out, args[0]), args[1:]
			continue
		}
		var flag string
		flag, args = Take(root, args)
		out = append(out, flag)
	}
	return append(out, args...)
}

// NormalizeCommands is Normalize for a program with one level of commands.
func NormalizeCommands(root *kong.Node, args []string) []string {
	node := cmp.Or(root.DefaultCmd, root)
	var out []string
	for len(args) > 0 && args[0] != "--" && IsFlag(args[0]) {
		var flag string
		flag, args = Take(node, args)
		out = append(out, flag)
	}
	for _, command := range root.Children {
		if len(args) > 0 && command.Name == args[0] {
			node = command
		}
	}
	return append(out, Normalize(node, args)...)
}

// Take removes the flag at the front of args, together with its value. It returns the flag as
// --name or --name=value, and the remaining arguments. If neither node nor its parents have the
// flag, Take does not use the next argument as its value.
func Take(node *kong.Node, args []string) (flag string, rest []string) {
	name, value, hasValue := strings.Cut(strings.TrimPrefix(args[0][1:], "-"), "=")
	rest = args[1:]
	if f := Find(node, name); f != nil {
		name = f.Name
		if !hasValue && TakesValue(f) && len(rest) > 0 {
			value, hasValue, rest = rest[0], true, rest[1:]
		}
	}
	if hasValue {
		name += "=" + value
	}
	return "--" + name, rest
}

// Find returns the flag of node, or of its parents, with this long or short name. It
// returns nil if there is none.
func Find(node *kong.Node, name string) *kong.Flag {
	for ; node != nil; node = node.Parent {
		for _, f := range node.Flags {
			if f.Name == name || f.Short != 0 && string(f.Short) == name {
				return f
			}
		}
	}
	return nil
}

// TakesValue reports whether the argument after the flag is its value.
func TakesValue(f *kong.Flag) bool { return !f.IsBool() && !f.IsCounter() }

// UnsetEmptyVariables removes empty variables whose names begin with prefix from the environment.
// Unit files often list all variables, so an empty variable counts as unset. kong reads the
// environment itself and would use the empty values.
func UnsetEmptyVariables(prefix string) {
	for _, v := range os.Environ() {
		if name, value, _ := strings.Cut(v, "="); value == "" && strings.HasPrefix(name, prefix) {
			_ = os.Unsetenv(name) // fails only for malformed names
		}
	}
}
