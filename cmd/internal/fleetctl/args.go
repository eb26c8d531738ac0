package fleetctl

import (
	"fmt"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/internal/text/usertext"
)

// normalize converts a command line of fleet 1.0 into one that kong can parse:
//
//   - A unique prefix of a command is replaced with the full name of the command.
//   - Flags before the command are moved behind it.
//   - "help COMMAND" becomes "COMMAND --help", and "--version" becomes "version".
//   - --l, --f, --A and --h become the full names of the flags. Old scripts use them.
//   - Arguments of a command that takes none are removed and returned as extra.
//   - The arguments of "run" stay as they are from the service on.
func normalize(model *kong.Node, args []string) (normalized, extra []string, err error) {
	if len(args) > 0 && (args[0] == "--version" || args[0] == "-v") {
		return []string{"version"}, nil, nil
	}
	if protected, isRun := protectCommand(model, args); isRun {
		return protected, nil, nil
	}
	fullNames := map[string]string{"--l": "--full", "--f": "--follow", "--A": "--forward-agent", "--h": "--help"}
	args = slices.Clone(args)
	for i, arg := range args {
		if arg == "--" {
			break
		}
		name, _, _ := strings.Cut(arg, "=")
		if full := fullNames[name]; full != "" {
			args[i] = full + strings.TrimPrefix(arg, name)
		}
	}
	i := commandIndex(model, args)
	if i < 0 {
		return append(args, "--help"), nil, nil
	}
	command, err := findCommand(model, args[i])
	if err != nil {
		return nil, nil, err
	}
	rest := slices.Delete(args, i, i+1)
	if command.Name == "help" {
		if len(rest) > 0 {
			if command, err = findCommand(model, rest[0]); err != nil {
				return nil, nil, err
			}
			rest[0] = command.Name
		}
		return append(rest, "--help"), nil, nil
	}
	flags, plain, separated := splitArguments(model, command, rest)
	switch {
	case len(command.Positional)+len(command.Children) == 0:
		return append([]string{command.Name}, flags...), plain, nil
	case separated:
		return slices.Concat([]string{command.Name}, flags, []string{"--"}, plain), nil, nil
	}
	return append([]string{command.Name}, rest...), nil, nil
}

// commandIndex returns the index of the first argument that is not a flag or the value of a
// flag, or -1.
func commandIndex(model *kong.Node, args []string) int {
	takesValue := flagsWithValue(model)
	for i := 0; i < len(args); i++ {
		switch {
		case !strings.HasPrefix(args[i], "-"):
			return i
		case takesValue[args[i]]:
			i++ // skip the value
		}
	}
	return -1
}

// flagsWithValue returns the flags that take a value, such as --endpoint.
func flagsWithValue(model *kong.Node) map[string]bool {
	takesValue := map[string]bool{"-p": true} // a user of Compose puts it before the command
	for _, node := range append([]*kong.Node{model}, model.Children...) {
		for _, f := range node.Flags {
			for _, name := range append(f.Aliases, f.Name) {
				takesValue["--"+name] = !f.IsBool()
			}
		}
	}
	return takesValue
}

// splitArguments separates the flags and their values from the other arguments. Arguments
// after "--" are never flags. separated reports whether there is a "--".
func splitArguments(model, command *kong.Node, args []string) (flags, plain []string, separated bool) {
	takesValue := flagsWithValue(model)
	for _, f := range command.Flags {
		if f.Short != 0 {
			takesValue["-"+string(f.Short)] = !f.IsBool()
		}
	}
	for i := 0; i < len(args); i++ {
		switch {
		case args[i] == "--":
			return flags, append(plain, args[i+1:]...), true
		case !strings.HasPrefix(args[i], "-"):
			plain = append(plain, args[i])
		case takesValue[args[i]] && i+1 < len(args) && args[i+1] != "--":
			flags = append(flags, args[i], args[i+1])
			i++
		default:
			flags = append(flags, args[i])
		}
	}
	return flags, plain, false
}

// findCommand returns the command with this name or unique prefix. For example, "list-m" is
// list-machines.
func findCommand(model *kong.Node, prefix string) (*kong.Node, error) {
	switch prefix {
	case "ex": // it was unique before exec
		prefix = "explain"
	case "lo": // it was unique before logs
		prefix = "load"
	}
	var found []*kong.Node
	var foundNames, known []string
	for _, c := range model.Children {
		if c.Name == prefix {
			return c, nil
		}
		if !c.Hidden {
			known = append(known, c.Name)
		}
		if strings.HasPrefix(c.Name, prefix) {
			found, foundNames = append(found, c), append(foundNames, c.Name)
		}
	}
	switch len(found) {
	case 0:
		err := fmt.Errorf("unknown command %q for %q", prefix, "fleetctl")
		if similar := usertext.Suggest(prefix, known); similar != "" {
			err = fmt.Errorf("%w\ndid you mean %q?", err, similar)
		}
		return nil, err
	case 1:
		return found[0], nil
	}
	return nil, fmt.Errorf("ambiguous command %q: %s", prefix, strings.Join(foundNames, ", "))
}

// isGiven reports whether a command line has a flag.
func isGiven(line *kong.Context, flag string) bool {
	return slices.ContainsFunc(line.Path, func(p *kong.Path) bool { return p.Flag != nil && p.Flag.Name == flag })
}
