package quadlet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/unit"
)

// checkWatch follows the health check of one run of a container, where Podman's status is too slow.
type checkWatch struct {
	name    string
	started int64 // container.StartedAt

	settings *inspection // nil before the first probe
	probed   time.Time   // end of the last probe
	failure  error       // of the last probe

	output *string // of the check that has made the container unhealthy

	next   time.Time // of the next look for a hang
	result string    // end of the last check, at the last look
	execs  []string  // commands that ran in the container then
}

// inspection has the fields of "podman container inspect" that the Runner needs.
type inspection struct {
	ExecIDs []string
	Mounts  []struct{ Name, Destination string }
	State   struct {
		Health struct {
			Log []struct{ End, Output string }
		}
	}
	Config struct {
		StartupHealthCheck *struct{}
		Healthcheck        struct {
			Test                           []string
			Interval, Timeout, StartPeriod time.Duration
			Retries                        int
		}
	}
}

// inspect returns nil after an error. The next list of containers shows the reason.
func inspect(ctx context.Context, container string) *inspection {
	var all []inspection
	out, err := command.Output(ctx, podmanhost.Timeout, "podman", "container", "inspect", "--", container)
	if err != nil || json.Unmarshal(out, &all) != nil || len(all) != 1 {
		return nil
	}
	return &all[0]
}

// maxCheckOutput is the number of characters of a check's output that go into an error.
const maxCheckOutput = 200

// unhealthy returns the error for an unhealthy container. It keeps the first output, because each new text is a write
// to the store.
func (w *checkWatch) unhealthy(ctx context.Context) error {
	if w.output == nil {
		if c := inspect(ctx, w.name); c != nil && len(c.State.Health.Log) > 0 {
			last := c.State.Health.Log[len(c.State.Health.Log)-1]
			w.output = new(strings.Join(strings.Fields(last.Output), " "))
		}
	}
	if w.output == nil || *w.output == "" {
		return fmt.Errorf("podman reports that container %s is unhealthy", w.name)
	}
	return fmt.Errorf("podman reports that container %s is unhealthy: %.*q", w.name, maxCheckOutput, *w.output)
}

// retryTime returns the time that all retries of the check may take.
func (c *inspection) retryTime() time.Duration {
	check := c.Config.Healthcheck
	return time.Duration(max(check.Retries, 2)) * (check.Interval + check.Timeout)
}

// awaitFirstPass returns nil if the check of a container that Podman calls "starting" has passed. Podman
// repeats a check only after its interval, by default 30 seconds, so awaitFirstPass runs the command itself.
// "podman healthcheck run" would use up the retries of a container that starts slowly.
func (w *checkWatch) awaitFirstPass(ctx context.Context) error {
	if !w.probed.IsZero() && w.failure == nil {
		return nil
	}
	if w.settings == nil {
		w.settings = inspect(ctx, w.name)
	}
	age := time.Since(time.Unix(w.started, 0))
	if w.settings == nil || wait.Sleep(ctx, time.Until(w.probed.Add(min(age/4, 10*time.Second)))) != nil {
		return unit.ErrStarting
	}
	check := w.settings.Config.Healthcheck
	argv := check.Test
	if len(argv) > 1 && argv[0] == "CMD-SHELL" {
		argv = []string{"/bin/sh", "-c", argv[1]}
	} else if len(argv) > 1 && argv[0] == "CMD" {
		argv = argv[1:]
	}
	if !errors.Is(w.failure, context.DeadlineExceeded) { // a command that hangs stays in the container
		_, w.failure = command.Output(ctx, max(check.Timeout, podmanhost.Timeout), append([]string{"podman", "exec", "--", w.name}, argv...)...)
	}
	w.probed = time.Now()
	limit := check.StartPeriod + w.settings.retryTime()
	if w.settings.Config.StartupHealthCheck != nil { // it may have no end
		limit += 15 * time.Minute
	}
	switch {
	case w.failure == nil:
		return nil
	case age > limit: // Podman's timer is off, or its check hangs
		return fmt.Errorf("container %s has never passed its health check", w.name)
	}
	return fmt.Errorf("container %s %w", w.name, unit.ErrStarting)
}

// hangs reports whether one command has run, without any new result, for as long as all retries of the
// check may take. Podman 5.4 does not end a check at its timeout, and keeps the last result, so a frozen
// container stays healthy.
func (w *checkWatch) hangs(ctx context.Context) bool {
	if time.Now().Before(w.next) {
		return false
	}
	c, result := inspect(ctx, w.name), ""
	if c == nil {
		return false
	}
	for _, entry := range c.State.Health.Log {
		result = entry.End
	}
	if c.Config.Healthcheck.Interval > 0 && result == w.result && slices.ContainsFunc(c.ExecIDs, func(id string) bool { return slices.Contains(w.execs, id) }) {
		return true
	}
	w.next, w.result, w.execs = time.Now().Add(c.retryTime()), result, c.ExecIDs
	return false
}
