// Package helptest checks the groups and the examples in the help of a program.
package helptest

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
)

// Groups checks that each visible command is in a group with a title, and which command the help lists first.
func Groups(t *testing.T, app *kong.Application, first string) {
	t.Helper()
	commands := app.Leaves(true)
	if got := commands[0].Path(); got != first {
		t.Errorf("the help begins with %q, want %q", got, first)
	}
	for _, command := range commands {
		switch group := command.ClosestGroup(); {
		case group == nil:
			t.Errorf("%s is in no group", command.FullPath())
		case group.Title == group.Key: // kong makes up a group for an unknown key
			t.Errorf("%s is in the group %q, which has no title", command.FullPath(), group.Key)
		}
	}
}

// Examples checks that each example parses and selects the command that shows it, and that the required
// commands have an example. parse gets the arguments after the name of the program.
func Examples(t *testing.T, app *kong.Application, parse func(args []string) (*kong.Context, error), required ...string) {
	t.Helper()
	hasExample := map[string]bool{}
	for _, command := range app.Leaves(true) {
		for line := range strings.Lines(command.Detail) {
			example := strings.TrimSpace(line)
			isIndented := strings.HasPrefix(line, " ")
			if !isIndented || strings.HasPrefix(example, "#") {
				continue
			}
			hasExample[command.Path()] = true
			switch parsed, err := parse(arguments(app.Name, example)); {
			case err != nil:
				t.Errorf("%s: %v", example, err)
			case parsed.Selected().Path() != command.Path():
				t.Errorf("%s: runs %q, want %q", example, parsed.Selected().Path(), command.Path())
			}
		}
	}
	for _, name := range required {
		if !hasExample[name] {
			t.Errorf("%s %s has no example", app.Name, name)
		}
	}
}

// arguments returns the arguments that a line for a shell gives to a program. It knows single quotes,
// pipes and redirections.
func arguments(program, line string) []string {
	words := regexp.MustCompile(`'[^']*'|\S+`).FindAllString(line, -1)
	start := slices.Index(words, program)
	if start < 0 {
		return nil
	}
	var args []string
	for _, word := range words[start+1:] {
		if word == "|" || word == "<" || word == ">" {
			break
		}
		args = append(args, strings.Trim(word, "'"))
	}
	return args
}
