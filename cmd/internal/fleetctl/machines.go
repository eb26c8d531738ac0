package fleetctl

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
)

// This file has the commands for operators of machines: cordon, uncordon, drain and rebalance.

// findMachines returns the IDs of the machines that the arguments name. If it fails, it also prints the error.
func findMachines(ctx context.Context, a *app, args ...string) (ids []string, err error) {
	names, err := a.api.Names(ctx)
	if err != nil {
		return nil, a.fail("Error retrieving list of machines: %v", err)
	}
	for _, arg := range args {
		id, err := names.Find(arg)
		if errors.Is(err, record.ErrMachineNotFound) {
			return nil, a.fail("Machine %s does not exist.", arg)
		}
		if err != nil {
			return nil, a.fail("Unable to proceed: %v", err)
		}
		ids = append(ids, id)
	}
	return ids, nil
}

// setMachineState changes the state of machines and returns their IDs. If it fails, it
// also prints the error.
func setMachineState(ctx context.Context, a *app, args []string, state schedule.MachineState) ([]string, error) {
	if len(args) == 0 {
		return nil, a.fail("One machine at least must be provided.")
	}
	if err := a.connect(ctx); err != nil {
		return nil, err
	}
	ids, err := findMachines(ctx, a, args...)
	for _, id := range ids {
		if err := a.api.SetMachineState(ctx, id, state); err != nil {
			return nil, a.fail("Error setting state of machine %s: %v", a.nameColumn(ctx, id), err)
		}
	}
	return ids, err
}

type cordonCmd struct {
	Machines []string `arg:"" optional:"" name:"machine" help:"Host names, machine IDs or unique prefixes."`
}

// Run cordons machines.
func (c *cordonCmd) Run(ctx context.Context, a *app) error {
	machines, err := setMachineState(ctx, a, c.Machines, schedule.Cordoned)
	printMachines(ctx, a, machines, "cordoned")
	return err
}

type uncordonCmd struct {
	Machines []string `arg:"" optional:"" name:"machine" help:"Host names, machine IDs or unique prefixes."`
}

// Run opens machines that were cordoned or drained.
func (c *uncordonCmd) Run(ctx context.Context, a *app) error {
	machines, err := setMachineState(ctx, a, c.Machines, schedule.Open)
	printMachines(ctx, a, machines, "open")
	return err
}

func printMachines(ctx context.Context, a *app, ids []string, state string) {
	for _, id := range ids {
		a.say("Machine %s %s", a.machineName(ctx, id, false), state)
	}
}

type drainCmd struct {
	waitFlags
	Machines []string `arg:"" optional:"" name:"machine" help:"Host names, machine IDs or unique prefixes."`
}

// Run drains machines, and waits until their units have moved to other machines. The units that
// worked must work there, too.
func (c *drainCmd) Run(ctx context.Context, a *app) error {
	if err := a.connect(ctx); err != nil {
		return err
	}
	before, err := a.api.Status(ctx)
	if err != nil {
		return a.fail("Error retrieving the status: %v", err)
	}
	ids, err := setMachineState(ctx, a, c.Machines, schedule.Draining)
	if err != nil {
		return err
	}
	if c.NoBlock {
		printMachines(ctx, a, ids, "draining")
		return nil
	}
	w := &waiter{app: a, attempts: c.BlockAttempts}
	return w.each(ctx, ids, "", func(ctx context.Context, id string) error { return w.drained(ctx, id, before) })
}

// drained waits for the end of a drain. It fails if the machine keeps units other than global ones.
func (w *waiter) drained(ctx context.Context, id string, before api.Status) error {
	limited, cancel := w.limit(ctx, errTimeout)
	defer cancel()
	s, err := w.api.WaitForDrain(limited, id, before)
	switch {
	case errors.Is(err, errTimeout) && s.Units == nil && s.Reason != "":
		return fmt.Errorf("timed out %s", s.Reason)
	case errors.Is(err, errTimeout):
		return fmt.Errorf("timed out waiting for machine %s to drain, it still has %s", w.machineName(ctx, id, false), strings.Join(s.Units, ", "))
	case errors.Is(err, api.ErrDrainBlocked):
		return w.blockedError(ctx, id, s)
	case err != nil:
		return err
	}
	w.output.Lock()
	defer w.output.Unlock()
	w.say("Machine %s drained", w.machineName(ctx, id, false))
	return nil
}

// blockedError prints why the units cannot leave a machine, and returns the error.
func (w *waiter) blockedError(ctx context.Context, id string, s api.MachineStatus) error {
	w.output.Lock()
	defer w.output.Unlock()
	for _, e := range s.Blocked {
		full, _ := w.api.Explain(ctx, e.Unit) // it only adds to e
		fmt.Fprint(w.err, terminal.Text(api.Explanation{Explanation: e, Pinned: full.Pinned, Names: full.Names}.String()))
	}
	if advice := w.api.VolumeAdvice(ctx, id, s.Units); advice != "" {
		w.note("%s", advice)
	}
	return fmt.Errorf("machine %s cannot be drained, it keeps %s", w.machineName(ctx, id, false), strings.Join(s.Units, ", "))
}

type rebalanceCmd struct {
	Budget  int    `default:"10" help:"Maximum number of units to move." placeholder:"N"`
	Goal    string `default:"level" enum:"level,empty" help:"level: use all machines equally. empty: free as many machines as possible."`
	DryRun  bool   `help:"Print the moves without making them."`
	NoBlock bool   `help:"Do not wait until the engine has moved the units."`
}

// Run asks the engine to move units for a better use of the machines.
func (c *rebalanceCmd) Run(ctx context.Context, a *app) error {
	goal, err := record.ParseGoal(c.Goal)
	if err != nil {
		return a.fail("%v", err)
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	request := a.api.Rebalance
	if c.DryRun {
		request = a.api.PlanRebalance
	}
	steps, err := request(ctx, schedule.Rebalance{Goal: goal, Budget: c.Budget})
	if err != nil {
		return a.fail("Error requesting rebalance: %v", err)
	}
	machine := func(id string) string {
		if id == "" {
			return "no machine"
		}
		return a.machineName(ctx, id, false)
	}
	for _, s := range steps {
		a.say("Unit %s from %s to %s", s.Unit, machine(s.From), machine(s.To))
	}
	if len(steps) == 0 {
		a.say("Nothing to move")
	}
	if c.DryRun || c.NoBlock {
		return nil
	}
	return deploy.WaitForRebalance(ctx, a.api)
}
