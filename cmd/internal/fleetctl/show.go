package fleetctl

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/cmd/internal/build"
	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// This file has the commands that show units: cat, status and explain.

// findUnit returns a unit. If it fails, it also prints the error.
func findUnit(ctx context.Context, a *app, name string) (api.Unit, error) {
	u, err := a.api.Unit(ctx, name)
	if errors.Is(err, registry.ErrUnitNotFound) {
		return u, a.fail("Unit %s does not exist.", name)
	}
	if err != nil {
		return u, a.fail("Error retrieving Unit %s: %v", name, err)
	}
	return u, nil
}

type catCmd struct {
	Units []string `arg:"" optional:"" name:"unit" help:"Unit."`
}

// Run prints the unit file of a unit.
func (c *catCmd) Run(ctx context.Context, a *app) error {
	if len(c.Units) != 1 {
		return a.fail("One unit file must be provided")
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	name := a.existingName(ctx, c.Units[0])
	u, err := a.api.Unit(ctx, name)
	if errors.Is(err, registry.ErrUnitNotFound) {
		return a.fail("Unit %s not found", name)
	}
	if err != nil {
		return a.fail("Error retrieving Unit %s: %v", name, err)
	}
	f, err := u.File()
	if err != nil {
		return a.fail("Unit %s has an invalid unit file: %v", name, err)
	}
	return a.printFile(f.String())
}

// printFile escapes control characters only on a terminal. A file or a pipe gets the exact text.
func (a *app) printFile(text string) error {
	if isTerminal(a.out) {
		text = terminal.Text(text)
	}
	_, err := fmt.Fprint(a.out, text)
	return err
}

// exitNotRunning is the exit code of "systemctl status" for a unit that is not active.
const exitNotRunning exitCode = 3

type statusCmd struct {
	sshPort
	Cluster bool     `help:"Show the problems and warnings of strake status instead."`
	Units   []string `arg:"" optional:"" name:"unit" help:"Units."`
}

// printFindings fails if the cluster has a problem.
func printFindings(ctx context.Context, a *app) error {
	all, err := a.api.Findings(ctx)
	if err != nil {
		return a.fail("Error retrieving the status: %v", err)
	}
	for _, f := range all {
		kind := "Warning"
		if f.Problem {
			kind, err = "Problem", exitCode(1)
		}
		a.say("%s: %s", kind, strings.TrimSpace(f.Text+"\n  "+f.Advice))
		a.say("  Code: %s", f.Code)
	}
	if err == nil {
		a.say("Everything runs as desired.")
	}
	return err
}

// Run shows the state of units on all their machines.
func (c *statusCmd) Run(ctx context.Context, a *app) error {
	if len(c.Units) == 0 && !c.Cluster {
		return nil
	} else if len(c.Units) > 0 && c.Cluster {
		return a.fail("--cluster takes no units.")
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	if c.Cluster {
		return printFindings(ctx, a)
	}
	status, err := a.api.Status(ctx)
	if err != nil {
		return a.fail("Error retrieving the status: %v", err)
	}
	var first error
	shown := 0
	for _, arg := range c.Units {
		name := a.existingName(ctx, arg)
		u, err := findUnit(ctx, a, name)
		if err == nil {
			shown, err = c.show(ctx, a, u, status.Units[name], shown)
		}
		if first == nil {
			first = err
		}
	}
	return first
}

// show prints the state of a unit on each of its machines, with empty lines between them. It
// takes the number of states printed so far, and returns the updated number.
func (c *statusCmd) show(ctx context.Context, a *app, u api.Unit, status api.UnitStatus, shown int) (int, error) {
	states, err := a.api.States(ctx, u.Name)
	if err != nil {
		return shown, a.fail("Error retrieving state of Unit %s: %v", u.Name, err)
	}
	if !u.IsGlobal() && u.ActualState == record.Inactive || len(states) == 0 {
		showRun(ctx, a, status.LastRun)
		if status.Verdict.Reason != "" {
			defer a.note("It %s", status.Verdict)
		}
		return shown, a.fail("Unit %s does not appear to be loaded.", u.Name)
	}
	var first error
	for _, s := range states {
		if u.MachineID != "" && s.MachineID != u.MachineID {
			continue // the unit has moved, and its previous machine has not removed the state yet
		}
		if shown++; shown > 1 {
			a.say("")
		}
		var v record.Verdict
		if i := slices.IndexFunc(status.Verdicts, func(v record.Verdict) bool { return v.Machine == s.MachineID }); i >= 0 {
			v = status.Verdicts[i]
		}
		c.showState(ctx, a, u, s, v, status.LastRun)
		if !v.OK && v.Kind != record.Starting || !slices.Contains([]string{"active", "activating", "reloading"}, s.SystemdActiveState) {
			first = exitNotRunning
		}
	}
	return shown, first
}

func showRun(ctx context.Context, a *app, run record.JobRun) {
	if run.Result == "" || run.Result == record.JobWorked {
		return
	}
	text := run.Result + " on " + a.machineName(ctx, run.Machine, false)
	if !run.Started.IsZero() {
		text += run.Started.Local().Format(" at Mon 2006-01-02 15:04:05 MST")
	}
	if !run.Finished.IsZero() && run.Result != record.JobInterrupted {
		text += fmt.Sprintf(", status %d after %v", run.ExitCode, run.Finished.Sub(run.Started).Round(time.Second))
	}
	a.say(" Last run: %s", text)
}

// showState shows the state of a unit on one machine, with its last log lines.
func (c *statusCmd) showState(ctx context.Context, a *app, u api.Unit, s api.UnitState, v record.Verdict, run record.JobRun) {
	title := u.Name
	if f, err := u.File(); err == nil && description(f) != "" {
		title += " - " + description(f)
	}
	a.say("● %s", title)
	a.say("  Machine: %s", a.machineName(ctx, s.MachineID, false))
	a.say("   Loaded: %s (unit file %s)", s.SystemdLoadState, formatHash(s.Hash, false))
	if s.SystemdLoadState == "error" {
		a.say("    Error: %s", s.Error)
	}
	active := fmt.Sprintf("%s (%s)", s.SystemdActiveState, s.SystemdSubState)
	if s.SystemdActiveState == "failed" && s.Result != "" {
		active = fmt.Sprintf("failed (%s)", s.Result)
	}
	if s.Since != nil {
		active += " since " + s.Since.Local().Format("Mon 2006-01-02 15:04:05 MST")
	}
	a.say("   Active: %s", active)
	if v.Reason != "" {
		a.say("  Verdict: %s: it %s", v.Kind, v)
	} else if v.Kind != "" {
		a.say("  Verdict: %s", v.Kind)
	}
	showRun(ctx, a, run)
	if v.Restarts > 0 {
		a.say(" Restarts: %d", v.Restarts)
	}
	for _, image := range strings.Fields(s.Images) {
		a.say("    Image: %s", image)
	}
	if s.Health != "" {
		a.say("   Health: %s", s.Health)
	}
	if s.MainPID != 0 {
		a.say(" Main PID: %d", s.MainPID)
	}
	n := 0
	for e, err := range newJournals(a, c.SSHPort, false).Journal(ctx, s.MachineID, u.Name, unit.JournalOptions{}) {
		if err != nil {
			a.note("Error reading journal of %s: %v", u.Name, err)
			return
		}
		if n++; n == 1 {
			a.say("")
		}
		a.say("%s", formatEntry(a.nameColumn(ctx, s.MachineID), e, time.Stamp))
	}
}

type explainCmd struct {
	If    []string `sep:"none" help:"Predict the effect of a change: \"MACHINE open\" (or cordoned, draining, lost, KEY=VALUE), \"UNIT active\" (or inactive), or \"NAME like MACHINE\" for a new machine." placeholder:"CHANGE"`
	Units []string `arg:"" optional:"" name:"unit" help:"Units."`
}

// Run explains for each unit why it is on its machine, or why it has none.
func (c *explainCmd) Run(ctx context.Context, a *app) error {
	if ok, err := connectForUnits(ctx, a, c.Units); !ok {
		return err
	}
	status, err := a.api.Status(ctx)
	if err != nil {
		return a.fail("Error retrieving the status: %v", err)
	}
	var failed error
	for _, arg := range c.Units {
		name := a.existingName(ctx, arg)
		if _, err := findUnit(ctx, a, name); err != nil {
			failed = err
			continue
		}
		e, err := a.api.Explain(ctx, name, c.If...)
		if err != nil {
			failed = a.fail("Error explaining unit %s: %v", name, err)
			continue
		}
		fmt.Fprint(a.out, terminal.Text(e.String()))
		if v := status.Units[name].Verdict; !v.OK && v.Machine != "" {
			a.say("It %s.", strings.TrimSuffix(v.On(a.nameColumn(ctx, v.Machine)), "."))
		}
	}
	return failed
}

type versionCmd struct{}

// Run prints the version.
func (versionCmd) Run(a *app) error {
	a.say("fleetctl version %s\n%s", version, build.Line())
	return nil
}

// helpCmd makes "help" appear in the list of commands. It never runs, because normalize
// replaces it by the flag --help.
type helpCmd struct {
	Command []string `arg:"" optional:"" help:"Command."`
}
