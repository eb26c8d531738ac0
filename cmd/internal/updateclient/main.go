// Package updateclient implements the program update_engine_client.
package updateclient

import (
	"context"
	"fmt"
	"os"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/cmd/internal/build"
	"github.com/strakeproject/strake/cmd/internal/completion"
	"github.com/strakeproject/strake/cmd/internal/goflags"
	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/reboot/updateengine"
)

type flags struct {
	Status  bool             `xor:"action" required:"" help:"Print the status."`
	Check   bool             `xor:"action" required:"" name:"check_for_update" help:"Start a check for an update."`
	Update  bool             `xor:"action" required:"" help:"Check for an update, and wait until it is installed."`
	Reset   bool             `xor:"action" required:"" name:"reset_status" help:"Take back an installed update, and forget a failed one."`
	Watch   bool             `xor:"action" required:"" name:"watch_for_updates" help:"Print each new status."`
	Version kong.VersionFlag `help:"Print the version."`
}

// Main runs the program and exits.
func Main() {
	var f flags
	parser := kong.Must(&f, kong.Name("update_engine_client"), kong.Description("Control the update service of this machine."), kong.Vars{"version": build.Line()})
	if completion.Print(os.Stdout, parser.Model, os.Getenv) {
		os.Exit(0)
	}
	_, err := parser.Parse(goflags.Normalize(parser.Model.Node, os.Args[1:]))
	if err == nil {
		err = f.run(context.Background())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "update_engine_client:", terminal.Text(err.Error()))
		os.Exit(1)
	}
	os.Exit(0)
}

func (f flags) run(ctx context.Context) error {
	conn, err := updateengine.Dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	switch {
	case f.Watch:
		return updateengine.New(updateengine.Config{Notify: printStatus}).Run(ctx)
	case f.Check:
		return conn.Check(ctx)
	case f.Reset:
		return conn.Reset(ctx)
	case f.Update:
		_, err := conn.Update(ctx, printStatus)
		return err
	}
	s, err := conn.Status(ctx)
	if err == nil {
		printStatus(s)
	}
	if reason, _ := conn.Obstacle(ctx); reason != "" { // not every user may ask
		fmt.Fprintln(os.Stderr, terminal.Text(reason))
	}
	return err
}

func printStatus(s updateengine.Status) {
	fmt.Printf("LAST_CHECKED_TIME=%d\nPROGRESS=%f\nCURRENT_OP=%s\nNEW_VERSION=%s\nNEW_SIZE=%d\n",
		s.LastCheckedTime, s.Progress, terminal.Cell(s.CurrentOperation), terminal.Cell(s.NewVersion), s.NewSize)
}
