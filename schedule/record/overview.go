package record

import (
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
)

// Overview tells an operator what runs in the cluster, and why a unit does not.
type Overview struct {
	Machines []Machine     // sorted by ID
	Units    []UnitSummary // sorted by name, without templates
	Notices  []Finding     // the findings that do not show in the verdict on a unit
	Services []Service
	// States are all published states, also of destroyed units, sorted by unit and machine.
	States []UnitState
	Moves  []Move
	// Releases has the present release of each application, sorted by application.
	Releases []Release
	// Names also has machines that are down.
	Names      Names
	Groups     VolumeGroups
	Repository Repository

	// Stored is opaque. It has the details from which the page and the status explain the units.
	Stored stored.Overview `json:"-"`
}

// Unit returns the unit with a name.
func (o Overview) Unit(name string) (_ Unit, exists bool) {
	i, exists := slices.BinarySearchFunc(o.Units, name, func(u UnitSummary, name string) int { return strings.Compare(u.Name, name) })
	if !exists {
		return Unit{}, false
	}
	return o.Units[i].Unit, true
}

// MachineName is like [Names.Of]. Without Names it knows only the registered machines.
func (o Overview) MachineName(id string) string {
	i, found := slices.BinarySearchFunc(o.Machines, id, func(m Machine, id string) int { return strings.Compare(m.ID, id) })
	if found && o.Names[id].Name == "" {
		return o.Machines[i].Name()
	}
	return o.Names.Of(id)
}

// UnitSummary is a unit with its states.
type UnitSummary struct {
	Unit
	// States has one state for each machine that should have the unit and has reported it.
	States []UnitState
	// Problem is the reason why the unit does not work as desired, or "". It is also "" while a rollout, its rollback,
	// a restart or a move keeps the unit down within its limits. Overview.Notices then has the code "unit-changing".
	Problem string
	// Verdicts has a verdict for each machine that should have the unit, and at least one. Verdict
	// is the worst of them.
	Verdict  Verdict
	Verdicts []Verdict
	// NoStandby tells what the other machines lack, if the unit could fail over but none of them can take it.
	NoStandby string
	// NextRun is set for a timer, and for the unit that it starts.
	NextRun NextRun
}

// StateOn returns the state on a machine, or the zero state.
func (s UnitSummary) StateOn(machine string) UnitState {
	if i := slices.IndexFunc(s.States, func(state UnitState) bool { return state.Machine == machine }); i >= 0 {
		return s.States[i]
	}
	return UnitState{}
}
