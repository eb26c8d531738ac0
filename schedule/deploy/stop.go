package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

var (
	// ErrInactive means that [Stop] has refused a unit without a machine: the request would load it.
	ErrInactive = errors.New("in state inactive")
	// ErrStillRuns means that a timer or another unit has started a unit that is only loaded. An agent stops
	// only the units that it has started, so a retry does not help.
	ErrStillRuns = errors.New("still runs")
)

// stopPatience is the time in which a unit that is only loaded must begin to stop, as it may with the units that need it.
const stopPatience = 5 * time.Second

// Stopping is a stop that the cluster has accepted.
type Stopping struct {
	// Units are the units as they were before.
	Units []api.Unit

	before api.Status // zero if the server has not sent it
}

// Stop asks the cluster to stop units, which stay on their machines. It changes nothing if a unit is missing or
// inactive, or if it cannot tell whether a loaded unit runs; the result is then nil. Call Wait or Check afterwards.
func Stop(ctx context.Context, c *api.Client, names []string) (*Stopping, error) {
	before, errStatus := c.Status(ctx) // without it, a new run ends the wait only when it has stopped, too
	_, err := forAll(names, true, func(name string) (api.Unit, error) {
		u, err := c.Unit(ctx, name)
		switch {
		case err != nil:
			return u, fmt.Errorf("unit %s: %w", name, err)
		case u.DesiredState == record.Inactive:
			return u, fmt.Errorf("unit %s %w", name, ErrInactive)
		case u.DesiredState == record.Loaded && errStatus != nil:
			return u, fmt.Errorf("cannot tell whether unit %s runs: %w", name, errStatus)
		case u.DesiredState == record.Loaded && isOutdated(before.Units[name]):
			return u, fmt.Errorf("cannot tell whether unit %s runs: its machine has not confirmed its state", name)
		}
		return u, nil
	})
	if err != nil {
		return nil, err
	}
	units, err := SetDesiredState(ctx, c, names, record.Loaded)
	return &Stopping{Units: units, before: before}, err
}

// Wait waits until one of the units runs on no machine, or has begun a new run since Stop. It fails with
// [ErrStillRuns] if the unit is only loaded, and nothing stops it. It retries like [WaitForState].
func (s *Stopping) Wait(ctx context.Context, c *api.Client, name string) error {
	if s.wasLoaded(name) && runningOn(s.before, name) == "" {
		return nil
	}
	if _, err := WaitForState(ctx, c, name, record.Loaded, record.Inactive); err != nil {
		return err
	}
	return awaitStop(ctx, c, name, s.before, !s.wasLoaded(name))
}

// Check is for a caller that does not wait. It fails with [ErrStillRuns] if nothing stops a unit. That takes some
// seconds for a unit that was only loaded and has a process, and no time for other units.
func (s *Stopping) Check(ctx context.Context, c *api.Client, name string) error {
	if !s.wasLoaded(name) {
		return nil
	}
	errSlow := errors.New("the unit is stopping")
	ctx, cancel := context.WithTimeoutCause(ctx, 2*stopPatience, errSlow)
	defer cancel()
	if err := s.Wait(ctx, c, name); !errors.Is(err, errSlow) {
		return err
	}
	return nil
}

func (s *Stopping) wasLoaded(name string) bool {
	return s.before.Units[name].DesiredState == record.Loaded
}

// awaitStop is the only rule for the end of a stop. If wasLaunched, the agent is sure to stop the unit.
func awaitStop(ctx context.Context, c *api.Client, name string, before api.Status, wasLaunched bool) error {
	var machine string      // on which the unit runs on
	var idleSince time.Time // since when nothing stops the unit
	err := c.WaitForStatus(ctx, anyOutage, func(now api.Status) bool {
		machine = ""
		if hasEnded(before, now, name) {
			return true
		}
		machine = runningOn(now, name)
		if wasLaunched || machine == "" || mayStop(now, name, machine) {
			idleSince = time.Time{}
			return false
		}
		idleSince = cmp.Or(idleSince, time.Now())
		return time.Since(idleSince) >= stopPatience
	})
	if machine == "" {
		return err
	}
	if err != nil {
		return errkind.WithLastCause(ctx, err, "unit "+name+" still runs on "+machine)
	}
	u, _ := c.Unit(ctx, name) // only for the advice
	stored, _ := u.Stored()
	return fmt.Errorf("unit %s %w on %s: a timer or another unit has started it. To stop it, run there: systemctl stop %s",
		name, ErrStillRuns, c.MachineName(ctx, machine), cmp.Or(stored.Profile.Service, name))
}

// hasEnded reports whether a unit is down on each machine, or has begun a new run since an earlier status.
func hasEnded(before, now api.Status, name string) bool {
	since := func(s api.Status, machine string) time.Time {
		for _, v := range s.Units[name].Verdicts {
			if v.Machine == machine {
				return v.Since
			}
		}
		return time.Time{}
	}
	knowsBefore := before.Units != nil && !isOutdated(before.Units[name])
	for _, s := range now.States[name] {
		isDown := s.SystemdActiveState == "inactive" || s.SystemdActiveState == "failed"
		hasChanged := knowsBefore && since(now, s.MachineID).After(since(before, s.MachineID))
		isNewRun := hasChanged && s.SystemdActiveState != "deactivating"
		if !isDown && !isNewRun {
			return false
		}
	}
	return true
}

// mayStop reports whether a running unit may still stop: its agent is in charge, or systemd stops another unit first.
func mayStop(s api.Status, name, machine string) bool {
	if u := s.Units[name]; u.DesiredState != record.Loaded || u.ActualState == record.Launched {
		return true
	}
	isStopping := func(s api.UnitState) bool { return s.MachineID == machine && s.SystemdActiveState == "deactivating" }
	for _, states := range s.States {
		if slices.ContainsFunc(states, isStopping) {
			return true
		}
	}
	return false
}

// runningOn returns a machine on which a unit has a process, or "". A volume or a network is active without one.
func runningOn(s api.Status, name string) string {
	for _, v := range s.Units[name].Verdicts {
		isRunning := func(s api.UnitState) bool { return s.MachineID == v.Machine && s.SystemdSubState == "running" }
		isService := v.Kind == record.Working && slices.ContainsFunc(s.States[name], isRunning)
		if isService || v.Cause == record.CauseJob {
			return v.Machine
		}
	}
	return ""
}

// PlanRestart returns the names to pass to [Restart], and then to [Launch], so that each unit runs anew and only once.
// It leaves out inactive units. A Compose service that may end is in only one list: it may have finished after its
// restart, and Launch would then run it again.
func PlanRestart(units []api.Unit) (restart, launch []string) {
	for _, u := range units {
		switch u.DesiredState {
		case record.Inactive:
		case record.Launched:
			restart = append(restart, u.Name)
			stored, _ := u.Stored() // the start reports an invalid file
			if needsLaunchAfterRestart(stored) {
				launch = append(launch, u.Name)
			}
		default:
			launch = append(launch, u.Name)
		}
	}
	return restart, launch
}

func needsLaunchAfterRestart(u record.Unit) bool { return !u.Profile.Compose.MayEnd }

// Restart is like [api.Client.Restart], but also works in a cluster with machines of fleet 1.0. There it stops all units,
// and then launches them together. Call [Wait] to learn whether they work. See also [PlanRestart].
func Restart(ctx context.Context, c *api.Client, names []string, report func(step string)) error {
	if err := c.Restart(ctx, names, report); !errors.Is(err, recordstore.ErrNoMoves) {
		return err
	}
	stopping, err := Stop(ctx, c, names)
	if err != nil {
		return err
	}
	for _, name := range names {
		if err := stopping.Wait(ctx, c, name); err != nil {
			return fmt.Errorf("stop %s: %w", name, err)
		}
	}
	if _, err := Launch(ctx, c, names); err != nil {
		return err
	}
	for _, name := range names {
		_, err := WaitForState(ctx, c, name, record.Launched)
		if err != nil && !errors.Is(err, ErrRefused) { // Wait tells why
			return fmt.Errorf("start %s: %w", name, err)
		}
	}
	return nil
}
