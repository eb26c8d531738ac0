//go:build linux

package parts

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
)

const (
	// oneOffWait is the time for which the unit of "fleetctl run" may be loaded without a command.
	oneOffWait = time.Minute
	// oneOffTimeout limits the requests that destroy one such unit.
	oneOffTimeout = 10 * time.Second
)

// commandCounts has the number of commands that run in each unit of this machine. Its zero value is ready.
type commandCounts struct {
	mu     sync.Mutex
	byUnit map[string]int // guarded by mu
}

// add returns the new number.
func (c *commandCounts) add(name string, n int) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byUnit == nil {
		c.byUnit = map[string]int{}
	}
	n += c.byUnit[name]
	c.byUnit[name] = n
	if n == 0 {
		delete(c.byUnit, name)
	}
	return n
}

// endCommand destroys a one-off unit after its last command.
func (f *Set) endCommand(ctx context.Context, name string) {
	if f.commands.add(name, -1) == 0 && composefile.MayBeOneOff(name) {
		f.destroyOneOff(context.WithoutCancel(ctx), name)
	}
}

// sweepOneOffs destroys the one-off units whose client has gone before its command, or with the last daemon.
func (f *Set) sweepOneOffs(ctx context.Context) {
	var idle map[string]time.Time
	for wait.Sleep(ctx, wait.UntilBeat(oneOffWait/2)) == nil {
		states, _ := f.cfg.Runner.States(ctx) // the agent reports the error
		before := idle
		idle = map[string]time.Time{}
		for _, s := range states {
			if !composefile.MayBeOneOff(s.Name) || f.commands.add(s.Name, 0) > 0 {
				continue
			}
			since, wasIdle := before[s.Name]
			switch {
			case !wasIdle:
				idle[s.Name] = time.Now()
			case time.Since(since) < oneOffWait:
				idle[s.Name] = since
			default:
				f.destroyOneOff(ctx, s.Name)
			}
		}
	}
}

// destroyOneOff leaves other units alone. After a failure, sweepOneOffs tries again.
func (f *Set) destroyOneOff(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(ctx, oneOffTimeout)
	defer cancel()
	u, err := f.cfg.records().Unit(ctx, name)
	if err == nil && u.Profile.Compose.OneOff {
		err = f.cfg.records().DestroyUnit(ctx, name)
	}
	if err != nil && !errors.Is(err, recordstore.ErrUnitNotFound) {
		f.cfg.Logger.Warn("failed to destroy the unit of an ended command", "unit", name, "err", err)
	}
}
