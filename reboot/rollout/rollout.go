package rollout

import (
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/host/oschannel"
	"github.com/strakeproject/strake/reboot"
)

// Rollout is the record of one channel.
type Rollout struct {
	// Target is the current or the last goal.
	Target Goal `json:"target,omitzero"`
	// Soaked is true when the canary has proven Target.
	Soaked bool `json:"soaked,omitempty"`
	// Admitted has the IDs of the machines that are on their way to Target.
	Admitted []string `json:"admitted,omitempty"`
	// Failure has caused the current halt. It is zero without one.
	Failure Failure `json:"failure,omitzero"`
	// Bad has the versions that no machine installs.
	Bad    []Failure `json:"bad,omitempty"`
	Paused bool      `json:"paused,omitempty"`
	// Checks counts the calls of [RequestCheck].
	Checks int `json:"checks,omitempty"`
}

// Goal is a version to install, or with Back a version to leave for the one before it.
type Goal struct {
	Version string `json:"version"`
	Back    bool   `json:"back,omitempty"`
}

// String returns a text such as "update to version 7".
func (g Goal) String() string {
	if g.Back {
		return "rollback from version " + g.Version
	}
	return "update to version " + g.Version
}

// Failure says why a version is bad.
type Failure struct {
	Version string `json:"version"`
	Machine string `json:"machine,omitempty"`
	Reason  string `json:"reason"`
	// Back makes the machines that run the version leave it.
	Back bool `json:"back,omitempty"`
}

// ReasonFor returns Reason for a message about the machine with this ID, which need not be the one that failed.
func (f Failure) ReasonFor(id string) string {
	if f.Machine == "" || f.Machine == id {
		return f.Reason
	}
	return "it failed on another machine (" + f.Reason + ")"
}

// Versions are the versions on the disk of a machine. There are at most two.
type Versions struct {
	Running string    `json:"running"`
	Built   time.Time `json:"built,omitzero"` // of Running
	// Trial is true until Running is blessed.
	Trial bool `json:"trial,omitempty"`
	// Next is the version of the next boot, if an update or a rollback is armed.
	Next string `json:"next,omitempty"`
	// Previous is an older version that has worked.
	Previous string `json:"previous,omitempty"`
	// Failed is a version that the machine has booted and left again.
	Failed string `json:"failed,omitempty"`
}

// Machine is the record that an agent writes about its machine. It stays while the machine is off.
type Machine struct {
	ID      string `json:"id"`
	Channel string `json:"channel"`
	Versions
	// Available is the newest version on the server at the last successful check.
	Available string `json:"available,omitempty"`
	// Checks is the value of Rollout.Checks at the last check.
	Checks int `json:"checks,omitempty"`
	// NoServer and Manual repeat the [Settings].
	NoServer bool `json:"noServer,omitempty"`
	Manual   bool `json:"manual,omitempty"`
	// Err says why the machine cannot look for an update, or install it. The agent retries.
	Err string `json:"err,omitempty"`
	// Unfit is the version whose installation has failed last.
	Unfit string `json:"unfit,omitempty"`
	// Doubt is the result of the last health check of a new version, or "" if it has passed.
	Doubt string `json:"doubt,omitempty"`
	// Level and PreviousLevel are the kv.MaxLevel of Running and of Previous. Zero means unknown.
	Level         int `json:"level,omitempty"`
	PreviousLevel int `json:"previousLevel,omitempty"`
	// Starts and Beats count the starts and the signs of life of an agent while it is admitted.
	Starts int `json:"starts,omitempty"`
	Beats  int `json:"beats,omitempty"`
}

// IsBad returns the reason why no machine installs a version.
func (r Rollout) IsBad(version string) (Failure, bool) {
	if i := slices.IndexFunc(r.Bad, func(f Failure) bool { return f.Version == version }); i >= 0 {
		return r.Bad[i], true
	}
	return Failure{}, false
}

// maxBad limits the size of a record. A machine installs only the newest version, so old entries have no effect.
const maxBad = 20

// withBad replaces the entry of a version by none or one.
func (r Rollout) withBad(version string, f ...Failure) Rollout {
	r.Bad = append(slices.DeleteFunc(slices.Clone(r.Bad), func(b Failure) bool { return b.Version == version }), f...)
	r.Bad = r.Bad[max(0, len(r.Bad)-maxBad):]
	return r
}

func (r Rollout) admits(id string) bool { return slices.Contains(r.Admitted, id) }

func (r Rollout) without(id string) Rollout {
	r.Admitted = slices.DeleteFunc(slices.Clone(r.Admitted), func(other string) bool { return other == id })
	return r
}

// Goal returns the next step of a machine, or the zero Goal. A rollout that has begun is completed before a
// newer version begins, so that frequent releases do not leave some machines behind for ever.
func (r Rollout) Goal(m Machine) Goal {
	if bad, _ := r.IsBad(m.Running); bad.Back && m.Previous != "" {
		return Goal{m.Running, true}
	}
	versions := []string{m.Available}
	if hasBegun := r.Soaked || r.admits(m.ID); hasBegun && !m.Manual && m.Unfit != r.Target.Version {
		versions = []string{r.Target.Version, m.Available}
	}
	for _, v := range versions {
		if _, bad := r.IsBad(v); !bad && oschannel.Compare(m.Running, v) < 0 && oschannel.Compare(v, m.Available) <= 0 {
			return Goal{Version: v}
		}
	}
	return Goal{}
}

func (g Goal) isReachedBy(m Machine) bool { return (m.Running == g.Version) != g.Back }

// view is all that one agent knows.
type view struct {
	Rollout
	self     Machine
	machines []Machine // of the channel
	halt     *reboot.Halt
	slots    int
	silent   string        // an admitted machine that gives no sign of life
	waited   time.Duration // since this machine could have entered
	delay    time.Duration // lets better machines enter first

	alone     bool   // the store has forgotten the bad versions
	staging   bool   // a download runs
	resting   bool   // this machine must not take part now
	proven    bool   // the new version has worked for long enough
	unhealthy string // why it has not
}

// action is the next step of an agent.
type action int

const (
	none   action = iota
	queue         // wait for the end of the delay
	write         // store the new record
	halt          // halt all reboots, and then store the new record
	resume        // end the halt
	arm           // stage the target, or reject the running version
	disarm        // undo arm, and delete a failed version
)

// absence is the time after which a machine that does not take its turn is skipped.
const absence = 5 * time.Minute

// next has all rules of a rollout. It is a pure function.
func next(v view) (Rollout, action) {
	r := v.Rollout
	if r.Failure != (Failure{}) && v.halt == nil {
		r.Failure = Failure{}
		return r, write
	}
	for _, id := range r.Admitted {
		if !slices.ContainsFunc(v.machines, func(m Machine) bool { return m.ID == id }) { // it has left the cluster
			return r.without(id), write
		}
	}
	if reason, isLost := r.lostFailure(v.halt); isLost && v.halt.Holder == v.self.ID {
		if bad, _ := r.IsBad(r.Target.Version); bad.Back && !r.Target.Back { // a Rollback has missed the halt
			return r, resume
		}
		return r.fail(v.self.ID, reason)
	}
	switch {
	case v.silent != "":
		return r.fail(v.silent, "the machine has been silent since it began the update")
	case v.self.Trial:
		return r, none
	case r.admits(v.self.ID):
		return v.advance()
	}
	entered, act := v.enter()
	if v.staging || v.self.Next != "" && (act != write || v.self.Next != entered.Target.Version) {
		return r, disarm
	}
	return entered, act
}

func (v view) isStopped() bool { return v.Paused || v.halt != nil || v.resting }

// enter is next for a machine that is not admitted.
func (v view) enter() (Rollout, action) {
	r, id, goal := v.Rollout, v.self.ID, v.Goal(v.self)
	if goal == (Goal{}) || v.alone && goal.Version == v.self.Failed {
		return r, none
	}
	// The failed machine itself ends its halt, which proves that it is back.
	if r.Failure.Machine == id && v.halt.Holder == id && len(r.Admitted) == 0 && !r.Paused && oschannel.Compare(goal.Version, r.Failure.Version) > 0 {
		return r, resume
	}
	limit, delay := 1, v.delay
	switch isBehind := func(m Machine) bool { return m.Err == "" && r.Goal(m) == r.Target }; {
	case goal == r.Target && r.Soaked:
		limit = v.slots
	case goal != r.Target && r.Soaked && slices.ContainsFunc(v.machines, isBehind):
		delay += absence
	}
	switch {
	case v.isStopped() || len(r.Admitted) >= limit:
		return r, none
	case v.waited < delay:
		return r, queue
	case goal.Version == v.self.Failed: // an earlier attempt must not count as the result of this one
		return r, disarm
	}
	r.Target, r.Soaked, r.Admitted = goal, r.Soaked && goal == r.Target, append(slices.Clone(r.Admitted), id)
	return r, write
}

// advance is next for a machine that is admitted.
func (v view) advance() (Rollout, action) {
	r, m := v.Rollout, v.self
	_, isBad := r.IsBad(r.Target.Version)
	isOver := isBad && !r.Target.Back
	switch reached := r.Target.isReachedBy(m); {
	case reached && isOver:
		return r.without(m.ID), write
	case reached && v.unhealthy != "":
		return r.fail(m.ID, v.unhealthy)
	case reached && v.proven:
		r.Soaked = true
		return r.without(m.ID), write
	case reached:
		return r, none
	case m.Failed == r.Target.Version && !isOver:
		reason := "the machine fell back to version " + m.Running
		if m.Doubt != "" {
			reason += ": " + m.Doubt
		}
		return r.fail(m.ID, reason)
	case !v.isStopped() && r.Goal(m) == r.Target:
		return r, arm
	case v.staging || m.Next != "":
		return r, disarm
	}
	return r.without(m.ID), write
}

// haltPrefix begins the reason of a halt that a failure of this goal has caused. It is a stored format: each
// release finds the halts of the others by it. So it does not follow the wording of String.
func (g Goal) haltPrefix() string {
	if g.Back {
		return "rollback from version " + g.Version + " failed: "
	}
	return "update to version " + g.Version + " failed: "
}

// lostFailure returns the reason of a failure whose halt was stored, but not its record.
func (r Rollout) lostFailure(h *reboot.Halt) (reason string, isLost bool) {
	if h == nil || r.Failure != (Failure{}) || !r.admits(h.Holder) {
		return "", false
	}
	return strings.CutPrefix(h.Reason, r.Target.haltPrefix())
}

func (r Rollout) fail(id, reason string) (Rollout, action) {
	r.Failure, r.Soaked = Failure{Version: r.Target.Version, Machine: id, Reason: reason}, false
	if _, known := r.IsBad(r.Target.Version); !known {
		r = r.withBad(r.Target.Version, r.Failure)
	}
	return r.without(id), halt
}
