// Package unitfile converts a unit file into a unit of package schedule:
//
//	f, err := unit.Parse(text)
//	u, warnings, err := unitfile.Read("web@1.service", f, unitfile.Estimate)
//	plan, err := schedule.Compute(schedule.Cluster{Machines: machines, Units: []schedule.Unit{u}}, schedule.Options{})
//
// Packages unit and schedule do not import each other. This package connects
// them. The engine, the agents and the tools all use it, so that they make the
// same decisions.
package unitfile

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/constraint"
	"github.com/strakeproject/strake/unit"
)

// Derive selects how the scheduler uses systemd's resource limits, such as
// MemoryMax, if the [X-Fleet] section does not request the resource. All
// programs of a cluster should use the same value.
type Derive int

const (
	// Estimate uses the limits as the expected use. The scheduler prefers
	// machines with enough room, but can also choose other machines.
	Estimate Derive = iota
	// Request uses the limits as resource requests. The scheduler never chooses a
	// machine without enough room.
	Request
	// Off ignores the limits.
	Off
)

// Read converts a unit file into a unit for the scheduler. The unit is active,
// and its Generation is 0. Warnings do not prevent the unit from running. An
// error is a [*unit.OptionError].
func Read(name string, f *unit.File, d Derive) (schedule.Unit, []unit.Warning, error) {
	o, warnings, err := unit.ParseOptions(name, f)
	if err != nil {
		return schedule.Unit{}, warnings, err
	}
	u, err := Convert(name, o, d)
	return u, warnings, err
}

// Convert is like Read, but takes options that are already parsed. It returns a
// [*unit.OptionError] if a condition has a syntax error.
func Convert(name string, o unit.Options, d Derive) (schedule.Unit, error) {
	u := schedule.Unit{
		Name:           name,
		Active:         true,
		Priority:       o.Priority,
		MachineID:      o.MachineID,
		Metadata:       o.MachineMetadata,
		MachineOf:      o.MachineOf,
		Conflicts:      o.Conflicts,
		Replaces:       o.Replaces,
		Global:         o.Global,
		Request:        schedule.Resources(o.Request),
		SoftConflicts:  o.SoftConflicts,
		DynamicPorts:   o.DynamicPorts,
		Spread:         schedule.Spread{Keys: o.Spread, MaxSkew: o.MaxSkew, Group: o.SpreadGroup},
		MaxPerMachine:  o.MaxPerMachine,
		NotPreemptible: o.NotPreemptible,
		NotMovable:     o.NotMovable,
		Lasting:        true,
	}
	for _, p := range o.Ports {
		u.Ports = append(u.Ports, schedule.Port(p))
	}
	switch d {
	case Estimate:
		// If the unit requests a resource, the limit is not needed as an estimate.
		if o.Request.CPU == 0 {
			u.Estimate.CPU = o.Limits.CPU
		}
		if o.Request.Memory == 0 {
			u.Estimate.Memory = o.Limits.Memory
		}
	case Request:
		u.Request.CPU = cmp.Or(o.Request.CPU, o.Limits.CPU)
		u.Request.Memory = cmp.Or(o.Request.Memory, o.Limits.Memory)
	}
	return u, parseConditions(&u, o)
}

// parseConditions parses Require and Prefer.
func parseConditions(u *schedule.Unit, o unit.Options) error {
	var all []string
	for _, c := range o.Require {
		e, err := constraint.Parse(c.Text)
		if err != nil {
			return &unit.OptionError{Key: "Require", Line: c.Line, Reason: fmt.Sprintf("Require: %v", err)}
		}
		u.Require = e
		all = append(all, "("+c.Text+")")
	}
	if len(all) > 1 {
		var err error
		if u.Require, err = constraint.Parse(strings.Join(all, " && ")); err != nil {
			return &unit.OptionError{Key: "Require", Line: o.Require[0].Line, Reason: fmt.Sprintf("Require, taken together: %v", err)}
		}
	}
	for _, p := range o.Prefer {
		e, err := constraint.Parse(p.Text)
		if err != nil {
			return &unit.OptionError{Key: "Prefer", Line: p.Line, Reason: fmt.Sprintf("Prefer: %v", err)}
		}
		u.Prefer = append(u.Prefer, schedule.Preference{Weight: p.Weight, Expr: e})
	}
	return nil
}
