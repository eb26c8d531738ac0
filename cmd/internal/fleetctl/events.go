package fleetctl

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
)

type eventsCmd struct {
	Since  string `placeholder:"TIME" help:"Start, such as 12h, 7d, 22:00 or 2026-03-01. Default: all events."`
	Follow bool   `short:"f" help:"Print new events until interrupted."`
	Output string `default:"short" enum:"short,json" help:"Format: short, or json with one object a line."`
}

// Run prints the history of the cluster, oldest first.
func (c *eventsCmd) Run(ctx context.Context, a *app) error {
	since, err := api.ParseSince(c.Since, time.Now())
	if err != nil {
		return exitCode(usageError(err))
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	var events []record.Event
	if c.Follow {
		var e record.Event
		for e, err = range a.api.FollowEvents(ctx, since) {
			if err == nil {
				c.print(a, e)
			}
		}
	} else {
		events, err = a.api.Events(ctx, since)
	}
	for _, e := range events {
		c.print(a, e)
	}
	if e, ok := errors.AsType[*api.Error](err); ok && e.Code == http.StatusNotFound {
		return a.fail("This server has no events: upgrade it.")
	}
	if err != nil && ctx.Err() == nil {
		return a.fail("Error retrieving events: %v", err)
	}
	return ctx.Err()
}

func (c *eventsCmd) print(a *app, e record.Event) {
	if c.Output == "json" {
		a.say("%s", jsonLine(e))
		return
	}
	mark := " "
	if e.Problem {
		mark = "!"
	}
	a.say("%s %s %-13s %s", e.Time.Local().Format(time.DateTime), mark, terminal.Cell(string(e.Kind)), terminal.Cell(e.Text))
}
