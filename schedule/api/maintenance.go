package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
)

// DrainState is the progress of a drain.
type DrainState string

// The states of a drain.
const (
	DrainRunning DrainState = "running"
	DrainDone    DrainState = "done"    // only global units are left, and the moved ones work
	DrainBlocked DrainState = "blocked" // the same, but the units of MachineStatus.Blocked stay
	DrainFailed  DrainState = "failed"  // a unit that worked does not work elsewhere
)

// recoveryTime is the time in which a drained unit may come to work again.
const recoveryTime = 2 * time.Minute

// judgeDrain is the only rule for the end of a drain. It returns the status of a draining machine with Drain and
// Reason. The units that must work are the Keeps of its moves, and the given ones.
func (s Status) judgeDrain(id string, keeps []string, names record.Names, now time.Time) MachineStatus {
	m := s.Machines[id]
	result := func(state DrainState, reason string) MachineStatus {
		m.Drain, m.Reason = state, reason
		return m
	}
	// 1. All moves end. The engine confirms that their units work, or takes them back.
	var failures []string
	for _, move := range s.Moves {
		switch {
		case !procedure.Maintains(move, id):
		case !move.Finished():
			return result(DrainRunning, "waiting for the "+move.Describe(names.Of))
		case move.Phase == record.MoveFailed:
			failures = append(failures, move.Describe(names.Of))
		case move.Phase == record.MoveComplete && move.Cause == record.MoveDrain:
			// Keeps may also name units of the group that were never on the machine.
			keeps = append(keeps, slices.DeleteFunc(slices.Clone(move.Keeps), func(name string) bool { return !slices.Contains(move.Units, name) })...)
		}
	}
	// 2. All other units leave, also the ones that are only loaded, unless the scheduler has no place for them.
	for _, name := range slices.Sorted(maps.Keys(s.Units)) {
		isHere := slices.Contains(m.Units, name) || slices.ContainsFunc(s.States[name], func(u UnitState) bool { return u.MachineID == id })
		switch u := s.Units[name]; {
		case u.Global || u.DesiredState == "": // the engine skips an unreadable unit
		case isHere && !slices.ContainsFunc(m.Blocked, func(e schedule.Explanation) bool { return e.Unit == name }):
			return result(DrainRunning, "waiting for unit "+name+" to leave")
		case u.Verdict.Kind == record.Starting && u.Verdict.Machine == "": // a plan from before the drain may still put it here
			return result(DrainRunning, "waiting for unit "+name+" to get a machine")
		}
	}
	// 3. The units that have left still work.
	for _, name := range keeps {
		u, exists := s.Units[name]
		switch v := u.Verdict; {
		case !exists || v.OK || slices.Contains(m.Units, name):
		case failures == nil && (v.Kind == record.Starting || v.Kind == record.Unknown || now.Sub(v.Since) < recoveryTime):
			return result(DrainRunning, fmt.Sprintf("waiting for unit %s, which %s", name, v))
		default:
			failures = append(failures, "unit "+name+" "+v.On(names.Of(v.Machine)))
		}
	}
	switch {
	case failures != nil:
		return result(DrainFailed, strings.Join(failures, "\n"))
	case m.Blocked != nil:
		return result(DrainBlocked, "")
	}
	return result(DrainDone, "")
}

func (s Status) judgeDrains(names record.Names) {
	for id, m := range s.Machines {
		if m.isDraining() {
			s.Machines[id] = s.judgeDrain(id, nil, names, time.Now())
		}
	}
}

func (m MachineStatus) isDraining() bool {
	return m.State == record.FormatMachineState(schedule.Draining)
}

// ErrDrainBlocked means that some units cannot leave a machine, and keep running there. MachineStatus.Blocked says why.
var ErrDrainBlocked = errors.New("some units cannot leave the machine")

// WaitForDrain waits until the drain of a machine has ended, and returns its last status even with an error. It fails
// if the machine is down, and with [ErrDrainBlocked] if units stay. If the drain has failed, the error matches
// [ErrMoveFailed]. It retries a server that does not answer until ctx ends.
//
// Pass the status from before the drain, if you have it. While a cluster has machines of fleet 1.0, no move
// records which units worked.
func (c *Client) WaitForDrain(ctx context.Context, id string, before Status) (MachineStatus, error) {
	m, err := c.awaitDrain(ctx, id, before, func(Status) string { return "" })
	if err == nil && m.Drain == DrainBlocked {
		return m, ErrDrainBlocked
	}
	return m, err
}

// awaitDrain also waits while delay returns a reason.
func (c *Client) awaitDrain(ctx context.Context, id string, before Status, delay func(Status) string) (m MachineStatus, err error) {
	names, _ := c.Names(ctx) // without them, the texts have short IDs
	var isUp bool
	var waiting string
	running := time.Now() // when the drain was last seen running
	err = c.WaitForStatus(ctx, 0, func(s Status) bool {
		waiting = delay(s)
		if _, isUp = s.Machines[id]; !isUp {
			return waiting == ""
		}
		m = s.Machines[id]
		unrecorded := s.unrecorded(id, before)
		if unrecorded != nil && m.isDraining() {
			m = s.judgeDrain(id, unrecorded, names, time.Now())
		}
		switch {
		case m.Drain == DrainRunning || m.Drain == "" && m.Units != nil:
			waiting, running = cmp.Or(m.Reason, "the machine is "+m.State), time.Now()
		case unrecorded != nil && time.Since(running) < trial.DefaultGrace: // they had no trial
			waiting = "checking that the units keep working"
		}
		return waiting == ""
	})
	switch {
	case err != nil:
		return m, explainWait(waiting, err)
	case !isUp:
		return m, fmt.Errorf("machine %s is down; when it is back, it takes no units until you run: fleetctl uncordon %[1]s", names.Of(id))
	case m.Drain == DrainFailed:
		return m, moveError(m.Reason)
	}
	return m, nil
}

// unrecorded returns the units that worked or were starting on a machine, and have left it without a move.
func (s Status) unrecorded(id string, before Status) (names []string) {
	for name, u := range before.Units {
		hasMove := func(m record.Move) bool {
			return procedure.Maintains(m, id) && m.Phase != record.MoveCancelled && slices.Contains(m.Units, name)
		}
		mayWork := u.Verdict.OK || u.Verdict.Kind == record.Starting || u.Verdict.Cause == record.CauseOutdated
		worked := u.Verdict.Machine == id && !u.Global && mayWork
		if worked && !slices.Contains(s.Machines[id].Units, name) && !slices.ContainsFunc(s.Moves, hasMove) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// Drain prepares a machine for a reboot. It moves the units away, and waits until the ones that
// worked also work on their new machines. Units that no other machine can run stay. A unit that
// does not work elsewhere returns, and the error matches [ErrMoveFailed]. A retry is safe, and tries
// another machine. Drain stops no running job: it waits for its end, or that of ctx.
func (c *Client) Drain(ctx context.Context, id string) error {
	m, err := c.machine(ctx, id)
	if err != nil {
		return err
	}
	before, err := c.Status(ctx)
	if err != nil {
		return err
	}
	if m.Metadata[planned.MaintenanceKey] == "" {
		if err := c.SetMetadata(ctx, id, planned.MaintenanceKey, m.State); err != nil {
			return err
		}
	}
	if err := c.SetMachineState(ctx, id, schedule.Draining); err != nil {
		return err
	}
	_, err = c.awaitDrain(ctx, id, before, func(s Status) string {
		if _, isUp := s.Machines[id]; !isUp { // it registers again after an outage of the store
			return "the machine is down"
		}
		for name, u := range s.Units { // the reboot would also interrupt the jobs that stay
			if runsJobOn(u.Verdicts, id) {
				return "waiting for the job " + name
			}
		}
		return ""
	})
	return err
}

// Undrain restores the state that a machine had before Drain: a machine that an operator has cordoned
// stays cordoned. It then waits until the machine has started its units, but at most five minutes:
// a long job must not block other machines. Without an earlier Drain it does nothing.
//
// Last, it moves the drained units back. A unit that no longer works on the machine leaves it again, and
// the error matches [ErrMoveFailed]. The drain has then ended all the same.
func (c *Client) Undrain(ctx context.Context, id string) error {
	m, err := c.machine(ctx, id)
	if err != nil || m.Metadata[planned.MaintenanceKey] == "" {
		return err
	}
	if m.State == record.FormatMachineState(schedule.Draining) { // else an operator has changed it since
		if err := c.do(ctx, http.MethodPut, machinePath(id), nil, MachineStatus{State: m.Metadata[planned.MaintenanceKey]}, nil); err != nil {
			return err
		}
	}
	starting, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	_ = c.WaitForStatus(starting, 0, func(s Status) bool {
		for _, u := range s.Units {
			// The engine may be about to schedule a unit without a machine here.
			if v := u.Verdict; !u.Global && (v.Kind == record.Starting || v.Cause == record.CauseJob) && (v.Machine == id || v.Machine == "") {
				return false
			}
		}
		_, isUp := s.Machines[id]
		return isUp
	})
	if err = c.bringBack(ctx, id); err != nil && !errors.Is(err, ErrMoveFailed) {
		return err
	}
	return errors.Join(err, c.SetMetadata(ctx, id, planned.MaintenanceKey, ""))
}

func (c *Client) bringBack(ctx context.Context, id string) error {
	err := c.WaitForMoves(ctx, func(m record.Move) bool { return procedure.Maintains(m, id) && !m.Finished() }, nil)
	if err == nil {
		err = ignoreUnknownRoute(c.do(ctx, http.MethodPost, "moves", nil, moveRequest{Return: id}, nil))
	}
	if err != nil {
		return err
	}
	return c.WaitForMoves(ctx, func(m record.Move) bool { return procedure.Maintains(m, id) && m.Cause == record.MoveReturn }, nil)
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

// SetMetadata gives a machine a label, which overrides one of its own settings. The empty value removes the label.
func (c *Client) SetMetadata(ctx context.Context, id, key, value string) error {
	op := "add"
	if value == "" {
		op = "remove"
	}
	return c.do(ctx, http.MethodPatch, "machines", nil, []metadataOp{{op, "/" + id + "/metadata/" + key, metadataValue(value)}}, nil)
}
