package status

import (
	"slices"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Baseline has the units that worked before some planned work, by name. Store it as JSON if the work
// outlasts the process.
type Baseline map[string]BaselineUnit

// BaselineUnit is a unit that worked.
type BaselineUnit struct {
	Hash         string
	DesiredState record.State
	// Machines are the IDs of the machines on which it worked.
	Machines []string
	// Waits is true if it waited for its next run.
	Waits bool `json:",omitempty"`
	// Unchecked is true if its agent was too old to report Podman's health checks.
	Unchecked bool `json:",omitempty"`
}

// BaselineOf returns the units that work now.
func BaselineOf(o record.Overview) Baseline {
	b := Baseline{}
	for _, u := range o.Units {
		worked := BaselineUnit{Hash: u.Hash.String(), DesiredState: u.DesiredState}
		worked.Unchecked = slices.ContainsFunc(u.States, func(s record.UnitState) bool { return !s.Run.Known && s.Health == "" })
		for _, v := range u.Verdicts {
			if v.OK && v.Kind != record.Stopped && v.Cause != record.CauseJob { // the result of a running job is open
				worked.Machines = append(worked.Machines, v.Machine)
				worked.Waits = worked.Waits || v.Kind == record.Waiting
			}
		}
		if worked.Machines != nil {
			b[u.Name] = worked
		}
	}
	return b
}

// Broken returns the units of a baseline that do not work now, each with the reason. It skips a unit that
// a user has changed, stopped or destroyed since.
func Broken(o record.Overview, b Baseline) map[string]string {
	broken := map[string]string{}
	for _, u := range o.Units {
		worked, ok := b[u.Name]
		if !ok || u.File != nil && (u.Hash.String() != worked.Hash || u.DesiredState != worked.DesiredState || u.RollingOut()) {
			continue
		}
		for _, v := range u.Verdicts {
			isNew := u.Global() && v.Machine != "" && !slices.Contains(worked.Machines, v.Machine)
			if reason := worked.fault(u, v); !reason.OK && !isNew {
				broken[u.Name] = reason.On(o.MachineName(v.Machine))
			}
		}
		if len(u.Moved) > 0 && u.Moved[0].Cause == record.MoveHeal && slices.Contains(worked.Machines, u.Moved[0].From) && u.Machine != u.Moved[0].From {
			broken[u.Name] = "kept failing on " + o.MachineName(u.Moved[0].From) + ", and was moved"
		}
		for _, id := range worked.Machines {
			if u.Global() && !slices.ContainsFunc(u.Verdicts, func(v record.Verdict) bool { return v.Machine == id }) {
				broken[u.Name] = "is missing on " + o.MachineName(id)
			}
		}
	}
	return broken
}

// fault adapts a verdict to the question whether a unit is worse than before.
func (b BaselineUnit) fault(u record.UnitSummary, v record.Verdict) record.Verdict {
	var state unit.State
	if i := slices.IndexFunc(u.States, func(s record.UnitState) bool { return s.Machine == v.Machine }); i >= 0 {
		state = u.States[i].State
	}
	switch {
	case v.Kind == record.Unhealthy:
		v.OK = b.Unchecked
	case v.Kind == record.Starting: // a trigger or a pause begins the next run
		v.OK = state.Hash == u.Hash && (b.Waits || u.DesiredState == record.Loaded)
	case v.Kind == record.Stopped && state.Active == "failed": // it is only loaded, and ran for another unit
		v.OK, v.Reason = false, "has failed ("+state.Result+")"
	}
	return v
}
