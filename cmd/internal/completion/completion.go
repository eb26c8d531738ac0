// Package completion completes the commands, flags and values of a program in a shell.
//
// The shell runs the program with the command line in the variable COMP_LINE, and the
// program prints the words that can follow. To enable it for etcdctl:
//
//	complete -o default -C etcdctl etcdctl                           # bash; zsh after bashcompinit
//	complete -c etcdctl -a '(COMP_LINE=(commandline -cp) etcdctl)'   # fish
//
// In the same way, a program prints its manual: STRAKE_MAN=etcdctl etcdctl | man -l -
package completion

import (
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/cmd/internal/goflags"
)

// Print prints completions or the manual if the environment asks for them. If it
// returns true, the program must exit.
func Print(out io.Writer, app *kong.Application, getenv func(string) string) bool {
	if getenv("STRAKE_MAN") == app.Name {
		printManual(out, app)
		return true
	}
	line := getenv("COMP_LINE")
	if cursor, err := strconv.Atoi(getenv("COMP_POINT")); err == nil && 0 <= cursor && cursor < len(line) {
		line = line[:cursor]
	}
	args := strings.Fields(line)
	// If the completion script of another program runs this program, COMP_LINE begins with the
	// name of the other program.
	if len(args) == 0 || filepath.Base(args[0]) != app.Name {
		return false
	}
	if strings.HasSuffix(line, " ") {
		args = append(args, "")
	}
	for _, word := range words(app.Node, args[1:]) {
		fmt.Fprintln(out, word)
	}
	return true
}

// words returns the words that can replace the last argument.
func words(node *kong.Node, args []string) []string {
	if len(args) == 0 {
		return nil
	}
	last := len(args) - 1
	for i := 0; i < last; i++ {
		if args[i] == "--" {
			return nil
		}
		if !goflags.IsFlag(args[i]) {
			for _, child := range node.Children {
				if child.Name == args[i] {
					node = child
					break
				}
			}
			continue
		}
		flag := goflags.Find(node, strings.TrimLeft(args[i], "-"))
		if flag == nil || !goflags.TakesValue(flag) {
			continue
		}
		if i++; i == last {
			return withPrefix(strings.Split(flag.Enum, ","), args[last])
		}
	}
	var names []string
	if strings.HasPrefix(args[last], "-") {
		for ; node != nil; node = node.Parent {
			for _, f := range node.Flags {
				if !f.Hidden {
					names = append(names, "--"+f.Name)
				}
			}
		}
	} else {
		for _, child := range node.Children {
			if !child.Hidden {
				names = append(names, child.Name)
			}
		}
	}
	return withPrefix(names, args[last])
}

func withPrefix(words []string, prefix string) []string {
	var found []string
	for _, w := range words {
		if w != "" && strings.HasPrefix(w, prefix) {
			found = append(found, w)
		}
	}
	return found
}
