package api

import (
	"context"
	"errors"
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

// Drain prepares a machine for a reboot. It moves the units away, and waits until the ones that
// worked also work on their new machines. Units that no other machine can run stay. A unit that
// does not work elsewhere returns, and the error matches [ErrMoveFailed]. A retry is safe, and tries
// another machine.
func (c *Client) Drain(ctx context.Context, id string) error {
	m, err := c.machine(ctx, id)
	if err != nil {
		return err
	}
	before, err := c.Status(ctx)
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
	if err := c.awaitJobs(ctx, id, time.Now().Add(registry.JobPatience)); err != nil {
		return err
	}
	err = c.awaitUnits(ctx, id, func(name string, now registry.Verdict, status MachineStatus) bool {
		if now.Machine == id || slices.Contains(status.Units, name) {
			return slices.ContainsFunc(status.Blocked, func(e schedule.Explanation) bool { return e.Unit == name })
		}
		was := before.Units[name]
		return now.OK || was.DesiredState != registry.Launched || was.Verdict.Machine != id || !was.Verdict.OK
	})
	if err != nil {
		return err
	}
	return c.WaitForMoves(ctx, func(m registry.Move) bool { return m.Maintains(id) }, nil)
}

// Undrain restores the state that a machine had before Drain: a machine that an operator has cordoned
// stays cordoned. It then waits until the machine has started its units, but at most five minutes:
// a long job must not block other machines. Without an earlier Drain it does nothing.
//
// Last, it moves the drained units back. A unit that no longer works on the machine leaves it again, and
// the error matches [ErrMoveFailed]. The drain has then ended all the same.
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
	_ = c.awaitUnits(starting, id, func(_ string, now registry.Verdict, _ MachineStatus) bool {
		// The engine may be about to schedule a unit without a machine here.
		return now.Kind != registry.Starting && now.Cause != registry.CauseJob || now.Machine != id && now.Machine != ""
	})
	if err = c.bringBack(ctx, id); err != nil && !errors.Is(err, ErrMoveFailed) {
		return err
	}
	return errors.Join(err, c.setMaintenance(ctx, id, "remove", ""))
}

func (c *Client) bringBack(ctx context.Context, id string) error {
	err := c.WaitForMoves(ctx, func(m registry.Move) bool { return m.Maintains(id) && !m.Finished() }, nil)
	if err == nil {
		err = ignoreUnknownRoute(c.do(ctx, http.MethodPost, "moves", nil, moveRequest{Return: id}, nil))
	}
	if err != nil {
		return err
	}
	return c.WaitForMoves(ctx, func(m registry.Move) bool { return m.Maintains(id) && m.Cause == registry.MoveReturn }, nil)
}

// awaitUnits waits until all loaded and launched units, except global ones, meet a condition. The condition gets
// the verdict on the unit, and the status of the machine id.
func (c *Client) awaitUnits(ctx context.Context, id string, done func(string, registry.Verdict, MachineStatus) bool) error {
	check := func() error {
		status, err := c.MachineStatus(ctx, id)
		if e, ok := errors.AsType[*Error](err); ok && e.Code == http.StatusNotFound && e.Message != "" {
			return fmt.Errorf("machine %s is down", c.MachineName(ctx, id))
		}
		if err != nil {
			return err
		}
		all, err := c.Status(ctx)
		for name, u := range all.Units {
			if err == nil && u.DesiredState != registry.Inactive && !u.Global && !done(name, u.Verdict, status) {
				return fmt.Errorf("waiting for unit %s, which %s", name, u.Verdict)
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

func (c *Client) machine(ctx context.Context, id string) (Machine, error) {
	machines, err := c.Machines(ctx)
	if err != nil {
		return Machine{}, err
	}
	if i := slices.IndexFunc(machines, func(m Machine) bool { return m.ID == id }); i >= 0 {
		return machines[i], nil
	}
	return Machine{}, fmt.Errorf("machine %s is not registered", c.MachineName(ctx, id))
}

func (c *Client) setMaintenance(ctx context.Context, id, op, state string) error {
	return c.do(ctx, http.MethodPatch, "machines", nil, []metadataOp{{op, "/" + id + "/metadata/" + maintenanceKey, metadataValue(state)}}, nil)
}
