package record

import (
	"cmp"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/constraint"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/unitfile"
	"github.com/strakeproject/strake/unit"
)

// RunsOn reports whether the unit is scheduled to a machine, or has a second copy there during a move.
func (u Unit) RunsOn(machine string) bool {
	return u.Machine == machine || u.Stored.SecondRun.IsOn(machine)
}

// IsSupplied reports whether a machine has confirmed that it has all that the unit needs.
func (u Unit) IsSupplied(machine string) bool {
	s := u.Stored.Supplies[machine]
	return s.Hash == u.Hash.String() && s.Lacks == ""
}

// State is a desired or actual state of a unit. It does not say whether the unit works:
// a unit that was started and failed is Launched.
type State string

// The states of a unit.
const (
	// Inactive: the unit is stored, but not on any machine.
	Inactive State = "inactive"
	// Loaded: the unit is on a machine, but not started.
	Loaded State = "loaded"
	// Launched: the unit is on a machine and was started there.
	Launched State = "launched"
)

// ParseState returns the state with that name, or an [*InvalidError].
func ParseState(name string) (State, error) {
	switch s := State(name); s {
	case Inactive, Loaded, Launched:
		return s, nil
	}
	return "", invalidf("invalid unit state %q: expect inactive, loaded or launched", name)
}

// Unit is a unit of the cluster.
type Unit struct {
	Name string
	File *unit.File
	Hash unit.Hash // of File
	// Options are the [X-Fleet] options of File, with specifiers such as %i expanded.
	Options unit.Options
	// DesiredState is the state that the user asked for.
	DesiredState State
	// ActualState is Inactive until the unit's machine has published a state of the
	// unit. Then it is Loaded or Launched. It is empty for a global unit, and in a
	// Cache without states.
	ActualState State
	// Machine is the ID of the machine that the unit is scheduled to. It is empty if
	// the unit is not scheduled, and for a global unit.
	Machine string
	// LaunchedOn is the ID of the machine whose agent reports the unit as launched.
	// Empty in a Cache without states.
	LaunchedOn string
	// Created is the store index at which the unit was created. An older unit has a
	// smaller index. A new file does not change it.
	Created uint64
	// Pinned is the ID of the machine that the unit must stay on. It is set when a unit
	// with the option Pin=first is scheduled for the first time.
	Pinned string
	// Ports are the dynamic ports that the unit has on Machine.
	Ports []uint16
	// Rollout is the last rollout of the unit, or nil. It must not be changed.
	Rollout *Rollout
	// Profile is the profile of File. Once the unit is bound to its State, its Volumes include that.
	Profile unit.Profile
	// Move is the move under way, or nil. Moved has the finished ones, latest first. Only a cache
	// of the registry and an Overview know them. They must not be changed.
	Move  *Move
	Moved []Move
	// Application is the application that the unit belongs to, see [ApplicationOf].
	Application ApplicationName
	// OwnApplication is the name that is stored for this very unit, or "".
	OwnApplication ApplicationName `json:"-"`
	// Runs has the last run of each of the unit's files, latest first. It must not be changed.
	Runs []JobRun `json:"-"`

	// Stored is opaque. It is for the registry, the engine and the agents.
	Stored stored.Unit `json:"-"`
}

// Global reports whether the unit runs on all machines that match its options.
func (u Unit) Global() bool { return u.Options.Global }

// Schedulable returns the unit in the form that package schedule uses. Engine and agents
// both call it, so that they make the same decisions.
func (u Unit) Schedulable() schedule.Unit {
	// The registry returns only units that Convert accepts.
	s, _ := unitfile.Convert(u.Name, u.Options, u.Stored.Derive)
	isQueuedJob := u.Profile.Job && u.Application == "" && u.DesiredState == Launched // its user destroys it after its end
	s.Lasting = !isQueuedJob && !u.Profile.Compose.OneOff
	s.Active = u.DesiredState != Inactive
	s.Generation = u.Created
	s.Given = u.Ports
	s.NotMovable = s.NotMovable || u.IsSentBack()
	if u.Profile.Podman != "" { // a requirement would evict a unit that works with an older version
		if version, err := constraint.Parse("podman>=" + u.Profile.Podman); err == nil {
			s.Prefer = append(s.Prefer, schedule.Preference{Weight: 1, Expr: version})
		}
	}
	if u.Options.Copies > 0 && u.Machine+u.Pinned == "" { // only a first placement: a lost fact must evict no unit
		pool, _ := constraint.Parse(label.PoolFact + "=yes") // it is valid
		s.Require = label.BothOf(s.Require, pool)
	}
	if u.Options.PinFirst {
		s.MachineID = cmp.Or(u.Pinned, s.MachineID)
	}
	return s
}

// WithFile returns the unit as it would be with another file. An error is a [*unit.OptionError].
func (u Unit) WithFile(f *unit.File) (_ Unit, err error) {
	old := u.Profile.Links
	u.File, u.Hash, u.Profile = f, f.Hash(), u.Stored.Provenance.ProfileOf(u.Name, f)
	u.Stored.Provenance = u.Stored.Provenance.After(old, u.Profile.Links)
	u.Options, _, err = unit.ParseOptions(u.Name, f)
	return u, err
}

// UnitState is the state of a unit on one machine, as reported by systemd. The agent of the
// machine publishes it.
type UnitState struct {
	Unit    string
	Machine string // machine ID
	State   unit.State
	// Health is the result of the unit's health check: Healthy, or the reason why the unit is
	// not healthy. It is empty if the unit is not active or has no health check, and before
	// the end of the first check.
	Health string
	// Run is opaque. It is what the agent has observed over time, and [Judge] turns it into a verdict.
	Run stored.Run
	// Outdated is not stored. A reader sets it if the machine does not confirm its states, as after an outage.
	// It completes a sentence about the unit: "is out of reach".
	Outdated string
}

// Healthy is the value of UnitState.Health for a healthy unit.
const Healthy = "healthy"
