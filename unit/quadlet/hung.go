package quadlet

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/command"
)

// hangWatch notices a HealthCmd= that never returns. Podman 5.4 does not end it at its timeout, and keeps
// the last result, so a frozen container stays healthy.
type hangWatch struct {
	next   time.Time // of the next look
	result string    // end of the last check, at the last look
	execs  []string  // commands that ran in the container then
}

// hangs reports whether one command has run, without any new result, for as long as all retries of the
// check may take.
func (w *hangWatch) hangs(ctx context.Context, name string) bool {
	if time.Now().Before(w.next) {
		return false
	}
	var all []struct {
		ExecIDs []string
		State   struct {
			Health struct{ Log []struct{ End string } }
		}
		Config struct {
			Healthcheck struct {
				Interval, Timeout time.Duration
				Retries           int
			}
		}
	}
	out, err := command.Output(ctx, podmanTimeout, "podman", "container", "inspect", "--", name)
	if err != nil || json.Unmarshal(out, &all) != nil || len(all) != 1 {
		return false // the next list of containers shows why
	}
	c, result := all[0], ""
	for _, entry := range c.State.Health.Log {
		result = entry.End
	}
	check := c.Config.Healthcheck
	if check.Interval > 0 && result == w.result && slices.ContainsFunc(c.ExecIDs, func(id string) bool { return slices.Contains(w.execs, id) }) {
		return true
	}
	limit := time.Duration(max(check.Retries, 2)) * (check.Interval + check.Timeout)
	*w = hangWatch{next: time.Now().Add(limit), result: result, execs: c.ExecIDs}
	return false
}
