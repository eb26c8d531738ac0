package api

import (
	"context"
	"errors"
	"net/http"
	"slices"

	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// Status says whether the units of a cluster work.
type Status struct {
	Units map[string]UnitStatus `json:"units"` // by name, without templates
	// Parted are the ties that do not hold.
	Parted []registry.Tie `json:"parted,omitempty"`
	// Level is the level of the cluster, see [unit.CheckLevel].
	Level int `json:"level"`
}

// UnitStatus has the verdicts on a unit. See [registry.UnitSummary].
type UnitStatus struct {
	DesiredState registry.State     `json:"desiredState"`
	Hash         string             `json:"hash"`
	Global       bool               `json:"global,omitempty"`
	Verdict      registry.Verdict   `json:"verdict"`
	Verdicts     []registry.Verdict `json:"verdicts"`
	// LastRun is set for a job or a Persistent= timer that has run, unless it is global.
	LastRun registry.JobRun `json:"lastRun,omitzero"`
}

func statusOf(o registry.Overview) Status {
	s := Status{Units: map[string]UnitStatus{}}
	for _, u := range o.Units {
		s.Units[u.Name] = UnitStatus{u.DesiredState, u.Hash.String(), u.Global(), u.Verdict, u.Verdicts, u.LastRun()}
	}
	s.Parted = slices.DeleteFunc(o.Layout.Ties, func(t registry.Tie) bool { return t.State == registry.TieHolds })
	return s
}

func (s *Server) getStatus(w http.ResponseWriter, r *http.Request) {
	o, err := s.reg.Overview(r.Context())
	if err != nil {
		s.failInternal(w, err)
		return
	}
	status := statusOf(o)
	if status.Level, err = s.reg.Level(r.Context()); err != nil {
		s.failInternal(w, err)
		return
	}
	s.send(w, http.StatusOK, status)
}

// Status returns the verdicts on all units. If the server is too old to give them, Status judges the
// states itself. It then cannot see crash loops, hung starts and refused starts.
func (c *Client) Status(ctx context.Context) (Status, error) {
	if s, err := get[Status](ctx, c, "status", nil); !isUnknownRoute(err) {
		return s, err
	}
	o, err := c.judgeStates(ctx)
	return statusOf(o), err
}

// judgeStates builds an overview from the routes of fleet 1.0.
func (c *Client) judgeStates(ctx context.Context) (registry.Overview, error) {
	var errs [3]error
	var units []Unit
	var machines []Machine
	var states []UnitState
	units, errs[0] = c.Units(ctx)
	machines, errs[1] = c.Machines(ctx)
	states, errs[2] = c.States(ctx, "")
	var published []registry.UnitState
	for _, s := range states {
		state := unit.State{Load: s.SystemdLoadState, Active: s.SystemdActiveState, Sub: s.SystemdSubState, Error: s.Error, Result: s.Result}
		if state.Hash, _ = unit.ParseHash(s.Hash); s.Since != nil { // a bad hash matches no file
			state.Since = *s.Since
		}
		published = append(published, registry.UnitState{Unit: s.Name, Machine: s.MachineID, State: state, Health: s.Health})
	}
	var known []registry.Unit
	for _, u := range units {
		if stored, err := u.Stored(); err == nil { // the server lists only valid units
			known = append(known, stored)
		}
	}
	var registered []registry.Machine
	for _, m := range machines {
		registered = append(registered, m.Stored())
	}
	return registry.NewLayout(known, registered, nil).Overview(published), errors.Join(errs[:]...)
}

// isUnknownRoute reports whether the server lacks a route. A 404 for a missing unit has a message.
func isUnknownRoute(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Code == http.StatusNotFound && e.Message == ""
}
