package api

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/registry"
)

// maintenanceKey is the metadata of a machine between Drain and Undrain. Its value is the state that
// the machine had before.
const maintenanceKey = "after-maintenance"

// Drain prepares a machine for a reboot. It moves the units away, and waits until the active ones are
// active and healthy on their new machines. Units that no other machine can run stay.
// A retry is safe, but does not wait for units that an earlier call has moved.
func (c *Client) Drain(ctx context.Context, id string) error {
	m, err := c.machine(ctx, id)
	if err != nil {
		return err
	}
	before, err := c.States(ctx, "")
	if err != nil {
		return err
	}
	if m.Metadata[maintenanceKey] == "" {
		if err := c.setMaintenance(ctx, id, "add", m.State); err != nil {
			return err
		}
	}
	if err := c.SetMachineState(ctx, id, schedule.Draining); err != nil {
		return err
	}
	return c.awaitUnits(ctx, id, func(u Unit, now UnitState, status MachineStatus) bool {
		if u.MachineID == id {
			return slices.ContainsFunc(status.Blocked, func(e schedule.Explanation) bool { return e.Unit == u.Name })
		}
		was := stateOn(before, u.Name, id)
		return was.SystemdActiveState != "active" ||
			now.SystemdActiveState == "active" && (was.Health != registry.Healthy || now.Health == registry.Healthy)
	})
}

// Undrain restores the state that a machine had before Drain: a machine that an operator has cordoned
// stays cordoned. It then waits until the machine has started its units, but at most five minutes:
// a long job must not block other machines. Without an earlier Drain it does nothing. Units that have
// moved do not return; see [Client.Rebalance].
func (c *Client) Undrain(ctx context.Context, id string) error {
	m, err := c.machine(ctx, id)
	if err != nil || m.Metadata[maintenanceKey] == "" {
		return err
	}
	if m.State == registry.FormatMachineState(schedule.Draining) { // else an operator has changed it since
		if err := c.do(ctx, http.MethodPut, machinePath(id), nil, MachineStatus{State: m.Metadata[maintenanceKey]}, nil); err != nil {
			return err
		}
	}
	starting, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	_ = c.awaitUnits(starting, id, func(u Unit, now UnitState, _ MachineStatus) bool {
		if u.MachineID == "" { // the engine may be about to schedule the unit here
			e, err := c.Explain(ctx, u.Name)
			return err == nil && len(e.Candidates) == 0
		}
		hasFailed := now.Error != "" || now.SystemdSubState == "auto-restart"
		return u.MachineID != id || hasFailed || u.ActualState == registry.Launched && now.SystemdActiveState != "activating"
	})
	return c.setMaintenance(ctx, id, "remove", "")
}

// awaitUnits waits until all launched units, except global ones, meet a condition. The condition gets
// the state of the unit on the unit's machine, and the status of the machine id.
func (c *Client) awaitUnits(ctx context.Context, id string, done func(Unit, UnitState, MachineStatus) bool) error {
	check := func() error {
		status, err := c.MachineStatus(ctx, id)
		if err != nil {
			return err
		}
		units, err := c.Units(ctx)
		if err != nil {
			return err
		}
		states, err := c.States(ctx, "")
		for _, u := range units {
			isGlobal := u.ActualState == ""
			if err == nil && u.DesiredState == registry.Launched && !isGlobal && !done(u, stateOn(states, u.Name, u.MachineID), status) {
				return fmt.Errorf("waiting for unit %s", u.Name)
			}
		}
		return err
	}
	for err := check(); err != nil; err = check() {
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", err, ctx.Err())
		case <-time.After(500 * time.Millisecond):
		}
	}
	return nil
}

func stateOn(states []UnitState, name, machine string) UnitState {
	if i := slices.IndexFunc(states, func(s UnitState) bool { return s.Name == name && s.MachineID == machine }); i >= 0 {
		return states[i]
	}
	return UnitState{}
}

func (c *Client) machine(ctx context.Context, id string) (Machine, error) {
	machines, err := c.Machines(ctx)
	if err != nil {
		return Machine{}, err
	}
	if i := slices.IndexFunc(machines, func(m Machine) bool { return m.ID == id }); i >= 0 {
		return machines[i], nil
	}
	return Machine{}, fmt.Errorf("machine %s is not registered", id)
}

func (c *Client) setMaintenance(ctx context.Context, id, op, state string) error {
	return c.do(ctx, http.MethodPatch, "machines", nil, []metadataOp{{op, "/" + id + "/metadata/" + maintenanceKey, metadataValue(state)}}, nil)
}
