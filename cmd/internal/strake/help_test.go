package strake

import (
	"os"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/cmd/internal/helptest"
)

func TestEachCommandIsInAGroupOfTheHelp(t *testing.T) {
	helptest.Groups(t, newParser().Model, "status")
}

func TestTheExamplesOfTheHelpParse(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range []string{"key", "backup.age"} { // the parser opens these files
		if err := os.WriteFile(name, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	parse := func(args []string) (*kong.Context, error) { return newParser().Parse(args) }
	helptest.Examples(t, newParser().Model, parse,
		"status", "up", "join", "https", "grant add", "backup", "restore", "recover", "upgrade", "remove")
}
