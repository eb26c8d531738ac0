package locksmith

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/reboot"
)

type haltCmd struct {
	Reason []string `arg:"" sep:"none" help:"Reason for the halt; status shows it."`
}

func (c *haltCmd) Run(ctx context.Context, g *globals) error {
	store, err := g.store()
	if err != nil {
		return err
	}
	return failed("halting", reboot.HaltAll(ctx, store, reboot.Halt{Reason: strings.Join(c.Reason, " "), Time: time.Now().UTC()}))
}

type resumeCmd struct{}

func (resumeCmd) Run(ctx context.Context, g *globals) error {
	store, err := g.store()
	if err != nil {
		return err
	}
	return failed("resuming", reboot.Resume(ctx, store))
}

// printHalt writes to the standard error, because scripts parse the output of status.
func printHalt(ctx context.Context, g *globals) error {
	store, err := g.store()
	if err != nil {
		return err
	}
	h, err := reboot.Halted(ctx, store)
	if h != nil {
		h.Holder = holderName(g.names(ctx), h.Holder)
		fmt.Fprintf(os.Stderr, "\nReboots are halted: %s\nTo allow them again, run: locksmithctl resume\n", terminal.Cell(h.String()))
	}
	return failed("reading the halt", err)
}
