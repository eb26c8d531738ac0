package rollout

import (
	"slices"

	"github.com/strakeproject/strake/internal/host/oschannel"
)

// Phase is the state of a rollout.
type Phase string

// The phases.
const (
	PhaseIdle    Phase = "idle"
	PhaseCanary  Phase = "canary" // the first machine tries the version
	PhaseSoak    Phase = "soak"   // it has blessed the version, and must stay healthy
	PhaseRolling Phase = "rolling"
	PhasePaused  Phase = "paused"
	PhaseHalted  Phase = "halted"
)

// Phase returns the state of a channel.
func (c Cluster) Phase(channel string) Phase {
	r, machines := c.Rollouts[channel], c.machinesOf(channel)
	some := func(is func(Machine) bool) bool { return slices.ContainsFunc(machines, is) }
	switch {
	case r.Failure != Failure{}:
		return PhaseHalted
	case r.Paused:
		return PhasePaused
	case some(r.isSoaking):
		return PhaseSoak
	case some(func(m Machine) bool {
		return r.Goal(m).Back || (r.Soaked || r.Target.Back) && (r.admits(m.ID) || r.Goal(m) == r.Target)
	}):
		return PhaseRolling
	case some(func(m Machine) bool { return r.admits(m.ID) || r.Goal(m) != Goal{} }):
		return PhaseCanary
	}
	return PhaseIdle
}

func (r Rollout) isSoaking(m Machine) bool {
	return r.admits(m.ID) && !r.Soaked && !r.Target.Back && r.Target.isReachedBy(m) && !m.Trial
}

// Describe says in a few words what a machine does, such as "downloads 7".
func (c Cluster) Describe(m Machine) string {
	r, doubt := c.Rollouts[m.Channel], ""
	if m.Doubt != "" {
		doubt = ": " + m.Doubt
	}
	_, isBad := r.IsBad(m.Running)
	switch goal := r.Goal(m); {
	case m.Trial:
		return "on trial" + doubt
	case r.isSoaking(m):
		return "soaks" + doubt
	case r.admits(m.ID) && r.Target.isReachedBy(m):
		return "checks its health" + doubt
	case m.Next != "" && m.Manual:
		return "needs a manual reboot for " + m.Next
	case m.Next != "":
		return "waits for its reboot into " + m.Next
	case goal.Back:
		return "waits for its turn to return to " + m.Previous
	case r.admits(m.ID):
		return "downloads " + r.Target.Version
	case m.Err != "":
		return "error"
	case goal.Version != "":
		return "waits for its turn to get " + goal.Version
	case isBad:
		return "runs a bad version"
	case m.NoServer:
		return "has no update server"
	case m.Available == "":
		return "has not checked yet"
	case oschannel.Compare(m.Available, m.Running) > 0:
		return "skips " + m.Available
	case m.Available != m.Running:
		return "ahead of its channel, which has " + m.Available
	}
	return "up to date"
}
