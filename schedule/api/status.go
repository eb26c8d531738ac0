package api

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/internal/status/outdated"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Status says whether the units of a cluster work.
type Status struct {
	Units map[string]UnitStatus `json:"units"` // by name, without templates
	// Parted are the ties that do not hold.
	Parted []record.Tie `json:"parted,omitempty"`
	// Level is the level of the cluster, see [unit.CheckLevel].
	Level int `json:"level"`
	// GuardsData is true if a service stays with its StateDirectory= and the like, as under strake. fleetd lets it move.
	GuardsData bool `json:"guardsData,omitempty"`

	Machines map[string]MachineStatus `json:"machines,omitempty"` // the registered ones, by ID
	// States are the states of fleet 1.0 by unit. A destroyed unit has one until it has stopped.
	States   map[string][]UnitState `json:"states,omitempty"`
	Moves    []record.Move          `json:"moves,omitempty"`    // see [Client.Moves]
	Rollouts []Rollout              `json:"rollouts,omitempty"` // see [Client.Rollouts]
	// Releases has the present release of each application.
	Releases map[record.ApplicationName]record.Release `json:"releases,omitempty"`
	// Rebalancing is true while a rebalance request waits for the engine.
	Rebalancing bool `json:"rebalancing,omitempty"`
}

// UnitStatus has the verdicts on a unit. See [record.UnitSummary].
type UnitStatus struct {
	DesiredState record.State     `json:"desiredState"`
	Hash         string           `json:"hash"`
	Global       bool             `json:"global,omitempty"`
	Verdict      record.Verdict   `json:"verdict"`
	Verdicts     []record.Verdict `json:"verdicts"`
	// LastRun is set for a job or a Persistent= timer that has run, unless it is global.
	LastRun record.JobRun `json:"lastRun,omitzero"`
	// NextRun is set for a timer, and for the unit that it starts.
	NextRun record.NextRun `json:"nextRun,omitzero"`
	// ActualState is empty for a global unit.
	ActualState record.State `json:"currentState,omitempty"`
	// NoStandby is [record.UnitSummary.NoStandby].
	NoStandby string `json:"noStandby,omitempty"`
	// PrivateOn has the IDs of the machines on which the unit has [unit.State.KeepsPortsPrivate].
	PrivateOn []string `json:"privateOn,omitempty"`
	// Created is [record.Unit.Created].
	Created uint64 `json:"created,omitempty"`
}

func privateOn(u record.UnitSummary) (machines []string) {
	for _, s := range u.States {
		if s.State.KeepsPortsPrivate {
			machines = append(machines, s.Machine)
		}
	}
	return machines
}

// statusOf returns what follows from an overview alone.
func statusOf(o status.Overview) Status {
	s := Status{Units: map[string]UnitStatus{}, Machines: map[string]MachineStatus{}, States: map[string][]UnitState{}, Moves: o.Moves}
	for _, u := range o.Units {
		s.Units[u.Name] = UnitStatus{u.DesiredState, u.Hash.String(), u.Global(), u.Verdict, u.Verdicts, u.LastRun(), u.NextRun, u.ActualState, u.NoStandby, privateOn(u), u.Created}
		if u.Rollout != nil {
			s.Rollouts = append(s.Rollouts, rolloutOf(*u.Rollout))
		}
	}
	s.Releases = map[record.ApplicationName]record.Release{}
	for _, r := range o.Releases {
		s.Releases[r.Application] = r
	}
	for _, m := range o.Machines {
		s.Machines[m.ID] = MachineStatus{State: record.FormatMachineState(m.State), Units: o.Layout.UnitsOn(m.ID)}
	}
	for _, state := range o.States {
		s.States[state.Unit] = append(s.States[state.Unit], stateOf(state))
	}
	s.Parted = slices.DeleteFunc(slices.Clone(o.Layout.Ties), func(t record.Tie) bool { return t.State == record.TieHolds })
	return s
}

// statusOf returns the whole status.
func (s *Server) statusOf(o status.Overview, level int, rebalancing bool) (Status, error) {
	status := statusOf(o)
	status.Level, status.Rebalancing = level, rebalancing
	status.GuardsData = s.reg.GuardsData()
	err := status.addDrains(o, s.cfg.Schedule)
	return status, err
}

// addDrains completes the entries of the draining machines.
func (s Status) addDrains(o status.Overview, cfg schedule.Options) error {
	if !slices.ContainsFunc(o.Machines, isDraining) {
		return nil
	}
	plan, err := schedule.Compute(o.Layout.Cluster(), cfg)
	drains := o.Layout.GroupDrains()
	for _, e := range plan.Blocked {
		hasCopies := slices.ContainsFunc(drains, func(m record.Move) bool { return slices.Contains(m.Units, e.Unit) })
		if m, ok := s.Machines[e.Placed]; ok && !o.Layout.IsTravelling(e.Unit) && !hasCopies {
			m.Blocked = append(m.Blocked, e)
			s.Machines[e.Placed] = m
		}
	}
	s.judgeDrains(o.Layout.Names)
	return err
}

func isDraining(m record.Machine) bool { return m.State == schedule.Draining }

// Drains returns the status of each draining machine by its ID, like [Client.MachineStatus] without a server. The
// overview must be from a registry or a node.
func Drains(o record.Overview) (map[string]MachineStatus, error) {
	if !slices.ContainsFunc(o.Machines, isDraining) {
		return nil, nil
	}
	judged := status.Of(o)
	if judged.Layout == nil {
		return nil, errors.New("the overview is not from a registry or a node: use Client.MachineStatus")
	}
	s := statusOf(judged)
	err := s.addDrains(judged, schedule.Options{})
	maps.DeleteFunc(s.Machines, func(_ string, m MachineStatus) bool { return !m.isDraining() })
	return s.Machines, err
}

// findOutdated must come before the read of the states: a machine can confirm only what it has written.
func (s *Server) findOutdated(ctx context.Context) (outdated.Machines, error) {
	if s.cfg.Backend.Outdated == nil {
		return nil, nil
	}
	return s.cfg.Backend.Outdated(ctx)
}

// readStates is like [registry.Registry.States], and marks the outdated ones.
func (s *Server) readStates(ctx context.Context, name string) ([]record.UnitState, error) {
	doubted, err := s.findOutdated(ctx)
	if err != nil {
		return nil, err
	}
	states, err := s.reg.States(ctx, name)
	return doubted.Mark(states), err
}

// readStatus reads the status with a quorum.
func (s *Server) readStatus(ctx context.Context) (Status, error) {
	doubted, err := s.findOutdated(ctx)
	if err != nil {
		return Status{}, err
	}
	rebalancing, err := s.reg.RebalancePending(ctx) // before the moves that it becomes
	if err != nil {
		return Status{}, err
	}
	level, err := s.reg.Level(ctx)
	if err != nil {
		return Status{}, err
	}
	o, err := s.reg.Overview(ctx)
	if err != nil {
		return Status{}, err
	}
	return s.statusOf(doubted.Judge(o), level, rebalancing)
}

func (s *Server) getStatus(w http.ResponseWriter, r *http.Request, _ string) error {
	if r.URL.Query().Get("follow") == "true" {
		return s.followStatus(w, r)
	}
	status, err := s.readStatus(r.Context())
	return send(w, status, err)
}

// Status returns the verdicts on all units. For a server of fleet 1.0, Status judges the
// states itself. It then cannot see crash loops, hung starts and refused starts.
func (c *Client) Status(ctx context.Context) (Status, error) {
	if s, err := get[Status](ctx, c, "status", nil); !isUnknownRoute(err) {
		return s, err
	}
	return c.collectStatus(ctx)
}

// collectStatus builds the status from the routes of fleet 1.0.
func (c *Client) collectStatus(ctx context.Context) (Status, error) {
	o, err := c.judgeStates(ctx, nil)
	return statusOf(o), err
}

// judgeStates builds an overview from the routes of fleet 1.0.
func (c *Client) judgeStates(ctx context.Context, volumes []record.Volume) (status.Overview, error) {
	var errs [3]error
	var units []Unit
	var machines []Machine
	var states []UnitState
	units, errs[0] = c.Units(ctx)
	machines, errs[1] = c.Machines(ctx)
	states, errs[2] = c.States(ctx, "")
	var published []record.UnitState
	for _, s := range states {
		state := unit.State{Load: s.SystemdLoadState, Active: s.SystemdActiveState, Sub: s.SystemdSubState, Error: s.Error, Result: s.Result}
		if state.Hash, _ = unit.ParseHash(s.Hash); s.Since != nil { // a bad hash matches no file
			state.Since = *s.Since
		}
		published = append(published, record.UnitState{Unit: s.Name, Machine: s.MachineID, State: state, Health: s.Health})
	}
	var known []record.Unit
	for _, u := range units {
		if stored, err := u.Stored(); err == nil { // the server lists only valid units
			known = append(known, stored)
		}
	}
	return status.New(layout.New(known, convert(machines, Machine.Stored), volumes), published, time.Now()), errors.Join(errs[:]...)
}

// isUnknownRoute reports whether the server lacks a route. A 404 for a missing unit has a message.
func isUnknownRoute(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Code == http.StatusNotFound && e.Message == ""
}
