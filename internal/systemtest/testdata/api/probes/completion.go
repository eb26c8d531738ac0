// Package completion replaces the package of this name in the programs of the API test.
package completion

import (
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// Print prints the features of the command line if PRINT_API is set.
func Print(out io.Writer, app *kong.Application, getenv func(string) string) bool {
	if getenv("PRINT_API") == "" {
		return false
	}
	printCommand(out, "command "+app.Name, app.Node)
	return true
}

// printCommand prints aliases like names, so that a name can become an alias.
func printCommand(out io.Writer, name string, n *kong.Node) {
	fmt.Fprintln(out, name)
	if n.DefaultCmd != nil && !n.DefaultCmd.Hidden {
		fmt.Fprintf(out, "%s: default %s\n", name, n.DefaultCmd.Name)
	}
	var required []string
	for _, f := range n.Flags {
		if f.Required {
			required = append(required, f.Name)
		}
		for _, long := range append([]string{f.Name}, f.Aliases...) {
			flag := name + " --" + long
			printValue(out, flag, f.Value)
			if f.Short != 0 {
				fmt.Fprintf(out, "%s: short -%c\n", flag, f.Short)
			}
			if f.Tag.Negatable != "" {
				fmt.Fprintf(out, "%s: negatable %s\n", flag, f.Tag.Negatable)
			}
			for _, env := range f.Envs {
				fmt.Fprintf(out, "%s: env %s\n", flag, env)
			}
		}
	}
	slices.Sort(required)
	fmt.Fprintf(out, "%s: required flags %v\n", name, required)
	for i, arg := range n.Positional {
		printValue(out, fmt.Sprintf("%s <%d>", name, i+1), arg)
		if !arg.Required {
			fmt.Fprintf(out, "%s: runs with %d arguments\n", name, i)
		}
	}
	if n.Leaf() || n.DefaultCmd != nil {
		fmt.Fprintf(out, "%s: runs with %d arguments\n", name, len(n.Positional))
	}
	for _, child := range n.Children {
		for _, word := range append([]string{child.Name}, child.Aliases...) {
			printCommand(out, name+" "+word, child)
		}
	}
}

func printValue(out io.Writer, name string, v *kong.Value) {
	fmt.Fprintln(out, name)
	// The names of this module's types may change, so only the syntax counts.
	syntax := "text"
	switch t := v.Target.Type(); {
	case v.IsBool() || v.IsCounter():
		syntax = "no value"
	case t.String() == "time.Duration":
		syntax = "a duration"
	case reflect.Int <= t.Kind() && t.Kind() <= reflect.Float64:
		syntax = "a number"
	}
	fmt.Fprintf(out, "%s: takes %s\n", name, syntax)
	if v.IsCumulative() {
		fmt.Fprintf(out, "%s: repeats\n", name)
	}
	if v.Default != "" {
		fmt.Fprintf(out, "%s: default %s\n", name, v.Default)
	}
	for _, choice := range strings.Fields(strings.ReplaceAll(v.Enum, ",", " ")) {
		fmt.Fprintf(out, "%s: choice %s\n", name, choice)
	}
}
