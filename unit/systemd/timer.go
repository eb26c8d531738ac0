//go:build linux

package systemd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/unit"
)

// checkTimer refuses a new timer with a time that systemd cannot read, for example in a zone that this machine lacks.
// systemd would drop that line, and run the timer with the others.
func (r *Runner) checkTimer(ctx context.Context, u unit.Unit) error {
	times := u.File.Values("Timer", "OnCalendar")
	at := slices.IndexFunc(times, func(value string) bool { return isDropped(ctx, unit.Name(u.Name).Expand(value)) })
	if at < 0 {
		return nil
	}
	if r.cfg.Deploys != nil && !slices.Equal(r.cfg.Deploys.Deployed(ctx, u.Name).Values("Timer", "OnCalendar"), times) {
		return nil // the timer has run with its other lines so far
	}
	return fmt.Errorf("systemd cannot read the time %q: correct it, or install its zone on this machine with the latest package tzdata", times[at])
}

// isDropped is false if only the running systemd could tell.
func isDropped(ctx context.Context, value string) bool {
	if strings.Contains(value, "%") {
		return false
	}
	_, err := command.Output(ctx, callTimeout, "systemd-analyze", "calendar", "--", value)
	return err != nil && strings.Contains(err.Error(), "Failed to parse")
}
