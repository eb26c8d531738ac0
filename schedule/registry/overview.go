package registry

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/unit"
)

// Overview tells an operator what runs in the cluster, and why a unit does not.
type Overview struct {
	Machines []Machine     // sorted by ID
	Units    []UnitSummary // sorted by name, without templates
}

// UnitSummary is a unit with its states.
type UnitSummary struct {
	Unit
	// States has one state for each machine that should have the unit and has reported it.
	States []UnitState
	// Problem is the reason why the unit does not work as desired, or "".
	Problem string
}

// Overview reads all machines, units and states.
func (r *Registry) Overview(ctx context.Context) (o Overview, err error) {
	if o.Machines, err = r.Machines(ctx); err != nil {
		return o, err
	}
	units, err := r.Units(ctx)
	if err != nil {
		return o, err
	}
	all, err := r.States(ctx, "")
	if err != nil {
		return o, err
	}
	states := map[string][]UnitState{}
	for _, s := range all {
		states[s.Unit] = append(states[s.Unit], s)
	}
	plan, err := schedule.Compute(ClusterOf(units, o.Machines), schedule.Options{})
	if err != nil {
		return o, err
	}
	unplaced := map[string]string{}
	for _, e := range plan.Unplaced {
		unplaced[e.Unit] = "no machine can run it"
		for _, r := range e.Rejected {
			unplaced[e.Unit] += "; " + schedule.Reason{Code: r.Code, Detail: r.Detail}.String()
		}
	}
	for _, u := range units {
		if unit.Name(u.Name).IsTemplate() {
			continue
		}
		s := UnitSummary{Unit: u, Problem: unplaced[u.Name]}
		s.States = slices.DeleteFunc(states[u.Name], func(s UnitState) bool { return !u.Global() && s.Machine != u.Machine })
		if s.Problem == "" && u.DesiredState != Inactive {
			s.Problem = o.problem(s)
		}
		o.Units = append(o.Units, s)
	}
	return o, nil
}

// MachineName returns the fact "hostname" of a machine, or else its abbreviated ID.
func (o Overview) MachineName(id string) string {
	i, found := slices.BinarySearchFunc(o.Machines, id, func(m Machine, id string) int { return strings.Compare(m.ID, id) })
	if found && o.Machines[i].Facts["hostname"] != "" {
		return o.Machines[i].Facts["hostname"]
	}
	return id[:min(len(id), 8)]
}

func (o Overview) problem(u UnitSummary) string {
	if len(u.States) == 0 {
		return "waiting for a machine to load it"
	}
	for _, s := range u.States {
		switch on := o.MachineName(s.Machine); {
		case s.State.Error != "":
			return fmt.Sprintf("%s cannot load it: %s", on, s.State.Error)
		case u.DesiredState != Launched:
		case s.State.Active == "failed", s.State.Sub == "auto-restart" && s.State.Result != "success":
			return fmt.Sprintf("failed on %s: %s", on, s.State.Result)
		case s.Health != "" && s.Health != Healthy:
			return "health check failed on " + on // the output of the check may be confidential
		}
	}
	return ""
}
