package release

import (
	"maps"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/releases/depends"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Step is the change of one unit.
type Step struct {
	Verb record.Verb `json:"verb"`
	Unit string      `json:"unit"`
	// Was is the desired state from before, or "" for a new unit.
	Was record.State `json:"was,omitempty"`
	// IsNewFile is true if the unit has not had the file so far.
	IsNewFile bool `json:"newFile,omitempty"`
	// IsDown is true for the start of a unit that is launched with this file, but has stopped or failed.
	IsDown bool `json:"down,omitempty"`
	// IsEarly is true for the end of a unit that is in the way of another one. IsLate is true for a step that waits for
	// the rollouts.
	IsEarly bool `json:"early,omitempty"`
	IsLate  bool `json:"late,omitempty"`
	// Takes has the frontends that the unit gets from another one. Yields is true for the rollout of that other unit,
	// which goes on serving until the new owner has passed its trial.
	Takes  []unit.Frontend `json:"takes,omitempty"`
	Yields bool            `json:"yields,omitempty"`
}

// Stage returns the stage of a release that takes the step.
func (s Step) Stage() record.ReleaseState {
	switch {
	case s.IsEarly:
		return record.ReleaseClearing
	case s.Verb == record.Destroy, s.Yields:
		return record.ReleasePruning
	case s.IsLate:
		return record.ReleaseStarting
	}
	return record.ReleaseSending
}

// In returns the steps that a stage takes.
func In(stage record.ReleaseState, all []Step) []Step {
	return slices.DeleteFunc(slices.Clone(all), func(s Step) bool { return s.Stage() != stage })
}

// Compare returns the step from a unit of the cluster, which may be the zero value, to its next version. The Verb is
// empty if there is none. isChanging says that a rollout of the unit has not ended, and wantsStart that it is down.
func Compare(old, next record.Unit, isChanging, wantsStart bool) Step {
	s := Step{Unit: next.Name, Was: old.DesiredState, IsNewFile: old.Hash != next.Hash}
	switch {
	case old.Hash == next.Hash && old.DesiredState == next.DesiredState && !isChanging:
		s.IsDown = next.DesiredState == record.Launched && wantsStart
		if s.IsDown {
			s.Verb = record.Start
		}
	case next.DesiredState == record.Inactive:
		s.Verb = record.Submit
	case next.DesiredState == record.Loaded:
		s.Verb = record.Load
	case old.DesiredState == record.Launched:
		s.Verb = record.Replace
	default:
		s.Verb = record.Start
	}
	return s
}

// Steps returns the steps from the units of a cluster to those of a release, in the order of execution.
func Steps(cluster, next []record.Unit, e Entry) []Step {
	before := ByName(cluster)
	var steps []Step
	for _, u := range next {
		old := before[u.Name]
		s := Compare(old, u, old.RollingOut(), slices.Contains(e.Work.StartAgain, u.Name))
		s.IsNewFile = transition.NextFile(old) != u.Hash
		hasOtherSecret := slices.ContainsFunc(SecretsOf(u), func(name string) bool { return slices.Contains(e.Work.Secrets, name) })
		if s.Verb == "" && hasOtherSecret && u.DesiredState == record.Launched && !u.Profile.Job && e.Cause == record.ByRollback {
			s.Verb = record.Restart
		}
		if s.Verb != "" {
			steps = append(steps, s)
		}
	}
	for _, name := range e.Work.Remove {
		if old := before[name]; IsMember(old, e.Application) {
			steps = append(steps, Step{Verb: record.Destroy, Unit: name, Was: old.DesiredState})
		}
	}
	return Order(steps, before, ByName(next))
}

// ByName returns a map of units.
func ByName(units []record.Unit) map[string]record.Unit {
	byName := make(map[string]record.Unit, len(units))
	for _, u := range units {
		byName[u.Name] = u
	}
	return byName
}

// Order marks the early and the late steps, and sorts all into the order of execution.
func Order(steps []Step, before, after map[string]record.Unit) []Step {
	var replaced []record.Unit
	replacedTemplates := map[string]bool{}
	for _, s := range steps {
		if s.Verb == record.Replace {
			replaced = append(replaced, after[s.Unit])
			replacedTemplates[unit.Name(s.Unit).Template()] = true
		}
	}
	steps = markPasses(steps, before, after)
	for i, s := range steps {
		name := unit.Name(s.Unit)
		switch s.Verb {
		case record.Destroy:
			steps[i].IsEarly = slices.ContainsFunc(steps, func(other Step) bool {
				return other.IsNewFile && isInTheWay(before[s.Unit], before[other.Unit], after[other.Unit])
			})
		case record.Submit, record.Load: // a template and a stopped copy need a proved file
			isCopy := name.Instance() != "" && replacedTemplates[name.Template()]
			steps[i].IsLate = s.Was != "" && (name.IsTemplate() || isCopy)
		case record.Start:
			steps[i].IsLate = startsJobOf(after[s.Unit], replaced, after)
		case record.Restart:
			steps[i].IsLate = true
		}
	}
	stages := []record.ReleaseState{record.ReleaseClearing, record.ReleaseSending, record.ReleaseStarting, record.ReleasePruning}
	verbs := []record.Verb{record.Submit, record.Load, record.Start, record.Replace, record.Restart, record.Destroy}
	rank := func(s Step) int { return slices.Index(stages, s.Stage())*len(verbs) + slices.Index(verbs, s.Verb) }
	slices.SortStableFunc(steps, func(a, b Step) int { return rank(a) - rank(b) })
	return steps
}

// markPasses returns the steps with Takes and Yields. A unit that does both cannot wait for itself, so it does not yield.
func markPasses(steps []Step, before, after map[string]record.Unit) []Step {
	steps = slices.Clone(steps)
	served := map[string]record.Unit{} // one unit of each service
	for _, u := range before {
		if u.Options.Routes != nil && u.DesiredState == record.Launched {
			served[record.SiteOwner(u.Name)] = u
		}
	}
	owners := slices.Collect(maps.Values(served))
	isTaken := map[unit.Frontend]bool{}
	for i, s := range steps {
		if s.Verb != record.Start && s.Verb != record.Replace {
			continue
		}
		steps[i].Takes = Takes(before[s.Unit], after[s.Unit], owners)
		for _, f := range steps[i].Takes {
			isTaken[f] = true
		}
	}
	for i, s := range steps {
		loses := slices.ContainsFunc(before[s.Unit].Options.Routes, func(r unit.Route) bool { return isTaken[r.Frontend] })
		steps[i].Yields = s.Verb == record.Replace && loses && s.Takes == nil
	}
	return steps
}

// startsJobOf reports whether a unit is a timer whose job uses a replaced unit. An overdue timer starts its job at
// once, and the rollout would stop the unit before it has seen that run.
func startsJobOf(timer record.Unit, replaced []record.Unit, after map[string]record.Unit) bool {
	if unit.Name(timer.Name).Suffix() != ".timer" {
		return false
	}
	all := slices.Collect(maps.Values(after))
	return slices.ContainsFunc(all, func(job record.Unit) bool {
		return depends.IsTimerOf(timer, job) && slices.ContainsFunc(replaced, func(u record.Unit) bool { return depends.Uses(job, u, all) })
	})
}

// CanRollOut reports whether a rollout can replace the file of a unit. The unit must be launched and stay launched, and
// the new file must not change the option Global.
func CanRollOut(old record.Unit, desired record.State, file *unit.File) bool {
	o, _, err := unit.ParseOptions(old.Name, file)
	return old.DesiredState == record.Launched && desired == record.Launched && err == nil && o.Global == old.Global()
}

// JobInTheWay returns a running job that the end of some units would cut short, with the ID of its machine. The units
// of all have their present desired states.
func JobInTheWay(doomed, all []record.Unit, verdicts func(name string) []record.Verdict) (job record.Unit, machine string) {
	for _, job := range all {
		isCutShort := func(u record.Unit) bool { return u.Name == job.Name || depends.Uses(job, u, all) }
		for _, v := range verdicts(job.Name) {
			if depends.IsRunningJob(job, v, all) && slices.ContainsFunc(doomed, isCutShort) {
				return job, v.Machine
			}
		}
	}
	return record.Unit{}, ""
}

// IsDown reports whether the verdicts on a unit say that it has stopped or failed on one of its machines.
func IsDown(verdicts []record.Verdict) bool {
	return slices.ContainsFunc(verdicts, func(v record.Verdict) bool { return v.Kind == record.Stopped || v.Kind == record.Failing })
}
