package agent

import (
	"errors"
	"sync"
	"time"
)

// An iteration of the reconciler may take iterationLimit, and unitLimit more for each unit.
const (
	iterationLimit = 2 * time.Minute
	unitLimit      = 5 * time.Second
)

// progress measures the current iteration of the reconciler. Its clock is the successful heartbeats, so
// the time without a registry does not count: a restart would not bring the registry back.
type progress struct {
	mu   sync.Mutex
	busy bool          // guarded by mu
	left time.Duration // guarded by mu
}

// Stalled returns an error while the agent hangs in a step, for example in a call of the Runner. The
// published states are then out of date, and a watchdog should restart the program. A step may take
// 2 minutes, and 5 seconds more for each unit. The time without a registry does not count.
func (a *Agent) Stalled() error {
	p := &a.progress
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.busy && p.left < 0 {
		return errors.New("the agent hangs, and the states of its units are out of date")
	}
	return nil
}

func (p *progress) begin(units int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.busy, p.left = true, iterationLimit+time.Duration(units)*unitLimit
}

func (p *progress) end() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.busy = false
}

// heartbeat counts the time since the last heartbeat. One long interval alone proves nothing.
func (p *progress) heartbeat(interval time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.left -= min(interval, iterationLimit/4)
}
