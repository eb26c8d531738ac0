package rollout

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/strakeproject/strake/internal/host/oschannel"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/reboot"
)

// Status is the state of the update of one machine.
type Status struct {
	State State
	// Version is the new version, or "". Size is the size of its download, or 0.
	Version string
	Size    int64
	// Progress of the download goes from 0 to 1.
	Progress float64
	// Checked is the time of the last check, or zero.
	Checked time.Time
	// Obstacle says why a call of Check leads to no update now, or is "". "No new version" is no obstacle.
	Obstacle string
}

// State is the step at which a machine is.
type State string

// The states.
const (
	StateIdle     State = "idle"
	StateChecking State = "checking"
	StateWaiting  State = "waiting" // for its turn
	StateStaging  State = "staging"
	StateArmed    State = "armed" // it needs a reboot
	StateTrial    State = "trial"
	StateFailed   State = "failed"
)

// ErrTrial means that the running version is not blessed yet. An update would delete the only good one.
// Retry in a few minutes.
var ErrTrial = errors.New("the running version is still on trial")

// Status returns the current status, and a channel that is closed at its next change.
func (a *Agent) Status() (Status, <-chan struct{}) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.status, a.changed
}

// WaitNeedReboot implements [reboot.UpdateSource].
func (a *Agent) WaitNeedReboot(ctx context.Context) error {
	for {
		s, changed := a.Status()
		if s.State == StateArmed {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		}
	}
}

// Check makes the agent look for an update now. The Status has the result.
func (a *Agent) Check() (err error) {
	defer wait.Notify(a.wake)
	a.update(func(s *Status) {
		if s.State == StateTrial {
			err = ErrTrial
			return
		}
		a.requested = true
		s.beginCheck()
	})
	return err
}

// Reset disarms the machine, and forgets the available version until the next check. A machine that is
// alone also forgets that a version has failed.
func (a *Agent) Reset(ctx context.Context) error {
	reply := make(chan error, 1)
	for requests := a.resets; ; requests = nil {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case requests <- reply:
		case err := <-reply:
			return err
		}
	}
}

func (s *Status) beginCheck() {
	if s.State != StateArmed && s.State != StateStaging {
		s.State, s.Obstacle = StateChecking, ""
	}
}

// update calls edit with mu held.
func (a *Agent) update(edit func(*Status)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	old := a.status
	if edit(&a.status); a.status != old {
		close(a.changed)
		a.changed = make(chan struct{})
	}
}

func (a *Agent) takeRequest() (requested bool) {
	a.update(func(*Status) { requested, a.requested = a.requested, false })
	return requested
}

func (a *Agent) showCheck()             { a.update((*Status).beginCheck) }
func (a *Agent) showProgress(p float64) { a.update(func(s *Status) { s.Progress = p }) }

// showFailure keeps an armed machine armed: a short outage of the store must not cancel its drain.
func (a *Agent) showFailure(err error) {
	a.update(func(s *Status) {
		if a.self.Trial {
			s.State, s.Obstacle = StateTrial, ErrTrial.Error()
		} else if s.State != StateArmed && a.job == nil {
			s.State, s.Obstacle = StateFailed, brief(err)
		}
	})
}

func (a *Agent) show(v view, act action) {
	m, goal := v.self, v.Goal(v.self)
	now := Status{State: StateWaiting, Version: goal.Version, Checked: a.checked}
	if goal.Back {
		now.Version = m.Previous
	} else if goal.Version == m.Available {
		now.Size = a.size
	}
	switch bad, _ := v.IsBad(m.Available); {
	case m.Trial:
		now = Status{State: StateTrial, Obstacle: ErrTrial.Error()}
	case act == arm && m.Next != "":
		now.State = StateArmed
	case act == arm:
		now.State = StateStaging
	case m.Err != "":
		now.State, now.Obstacle = StateFailed, m.Err
	case v.alone && m.Failed != "" && oschannel.Compare(m.Available, m.Failed) <= 0 && (goal == Goal{} || goal.Version == m.Failed):
		now.State, now.Obstacle = StateFailed, fmt.Sprintf("version %s has failed on this machine, which fell back to %s", m.Failed, m.Running)
	case goal == Goal{} && oschannel.Compare(m.Available, m.Running) > 0:
		now.State, now.Obstacle = StateFailed, fmt.Sprintf("version %s is bad: %s", m.Available, bad.ReasonFor(m.ID))
	case goal == Goal{} && m.NoServer:
		now.State, now.Obstacle = StateIdle, "no update server is set"
	case goal == Goal{}:
		now.State = StateIdle
	case v.halt != nil && act != resume:
		now.Obstacle = fmt.Sprintf("%v: %s", reboot.ErrHalted, v.halt.Reason)
	case v.Paused:
		now.Obstacle = "updates are paused"
	}
	a.update(func(s *Status) {
		if now.State == StateStaging {
			now.Progress = s.Progress
		}
		if *s = now; a.requested && !m.Trial {
			s.beginCheck()
		}
	})
}
