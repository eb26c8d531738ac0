// Package depends decides whether a service of a Compose project may start. The agent asks before each start. The
// engine asks before a rollout, so that the old version goes on while the new one would only wait.
package depends

import (
	"slices"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Obstacle is why a start must wait. The zero value lets it go.
type Obstacle struct {
	Unit   string // that is awaited
	Reason Reason
}

// Reason completes "the unit ...".
type Reason string

// The reasons.
const (
	Changing   Reason = "is about to change"
	NotStarted Reason = "has not started yet"
	NotReady   Reason = "is not healthy yet"
	Running    Reason = "has not finished"
	Missing    Reason = "does not exist"
	Stopped    Reason = "is stopped"
	Broken     Reason = "does not work"
)

// IsSet reports whether the start must wait.
func (o Obstacle) IsSet() bool { return o.Unit != "" }

// IsFault reports whether time alone may not end the wait.
func (o Obstacle) IsFault() bool {
	return o.Reason == Missing || o.Reason == Stopped || o.Reason == Broken
}

// String completes a sentence about the service that waits.
func (o Obstacle) String() string { return "waits for " + o.Unit + ", which " + string(o.Reason) }

// Lookup returns an awaited unit with the verdict on it. The unit is zero if it does not exist.
type Lookup func(unit.Dependency) (record.Unit, record.Verdict)

// Check returns the first fault, or else the first obstacle.
//
// A job that is done does not run again after a reboot, so its own conditions count in its place, as optional ones.
// Otherwise an application that waits only for its migration would start before its database.
func Check(s unit.ComposeService, lookup Lookup) (first Obstacle) {
	all := slices.Clone(s.DependsOn)
	for i := 0; i < len(all); i++ {
		d := all[i]
		other, v := lookup(d)
		if v.Kind == record.Finished {
			for _, inherited := range other.Profile.Compose.DependsOn {
				inherited.Optional = true
				all = distinct.Append(all, inherited)
			}
		}
		o := Obstacle{Unit: d.Unit, Reason: whyWait(d, other, v)}
		switch {
		case o.Reason == "", o.IsFault() && d.Optional:
		case o.IsFault():
			return o
		case !first.IsSet():
			first = o
		}
	}
	return first
}

func whyWait(d unit.Dependency, other record.Unit, v record.Verdict) Reason {
	switch {
	case other.Stored.InBatch, isAboutToChange(other):
		return Changing
	case !d.Ready:
		return whyNotStarted(other, v)
	case other.Name == "":
		return Missing
	case other.DesiredState != record.Launched:
		return Stopped
	case trial.Works(v):
		return ""
	case v.Cause == record.CauseJob:
		return Running
	case v.Kind == record.Starting && other.Profile.Oneshot:
		return Running
	case v.Kind == record.Starting, v.Cause == record.CauseHung, other.RollingOut():
		return NotReady
	}
	return Broken
}

// whyNotStarted waits only for a unit that is on its way. A unit that is stopped or fails holds up nothing, as on Docker.
func whyNotStarted(other record.Unit, v record.Verdict) Reason {
	switch {
	case other.DesiredState != record.Launched:
		return ""
	case v.Cause == record.CauseDependency:
		return Broken
	case v.Kind == record.Starting && v.Cause != record.CauseFirstCheck:
		return NotStarted
	}
	return ""
}

// isAboutToChange reports whether the verdict is about a file that a rollout will replace. In a move, the rollout
// waits for the whole group, so the group must not wait for the rollout.
func isAboutToChange(u record.Unit) bool {
	if !u.RollingOut() || u.Global() || u.Move != nil {
		return false
	}
	return u.Rollout.State == record.RolloutFailed || u.Hash != u.Rollout.New
}
