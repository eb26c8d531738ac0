package fleetctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/cmd/internal/build"
	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file has the commands that show units: cat, status and explain.

type catCmd struct {
	nameFlags
	Units []string `arg:"" optional:"" name:"name" help:"Application, service, unit or pattern."`
}

// Run prints the unit file of a unit, or of the first replica of a service. Of several units it also prints the names.
func (c *catCmd) Run(ctx context.Context, a *app) error {
	if len(c.Units) > 1 || len(c.Units)+len(c.Application) == 0 {
		return a.fail("One unit file must be provided")
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	s, err := c.find(ctx, a)
	if missing, ok := errors.AsType[*deploy.NotFoundError](err); ok && missing.Unit != "" {
		a.note("Unit %s not found", missing.Unit)
		a.suggest(missing)
		return exitCode(1)
	}
	if err != nil {
		return a.failName(err)
	}
	isOne := s.Kind == deploy.KindUnit || s.Kind == deploy.KindService
	if isOne {
		s.Units = s.Main()[:1]
	}
	var texts []string
	for _, u := range s.Units {
		f, err := u.File()
		switch {
		case err != nil:
			return a.fail("Unit %s has an invalid unit file: %v", u.Name, err)
		case isOne:
			texts = append(texts, f.String())
		default:
			texts = append(texts, "# "+u.Name+"\n"+f.String())
		}
	}
	return a.printFile(strings.Join(texts, "\n"))
}

func (c *catCmd) find(ctx context.Context, a *app) (deploy.Selection, error) {
	if len(c.Units) == 0 {
		return c.resolver(a).Application(ctx, c.Application)
	}
	return c.resolver(a).Resolve(ctx, c.Units[0])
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
	nameFlags
	sshPort
	Cluster bool     `help:"Show all applications and findings, and fail if there is a problem."`
	Units   []string `arg:"" optional:"" name:"name" help:"Applications, services, units or patterns. Default: the application of this directory, or the cluster."`
}

// Run shows the state of applications, and of units on all their machines.
func (c *statusCmd) Run(ctx context.Context, a *app) error {
	hasNames := len(c.Units) > 0 || c.Application != ""
	if hasNames && c.Cluster {
		return a.fail("--cluster takes no units.")
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	switch {
	case c.Cluster:
		return showCluster(ctx, a)
	case !hasNames:
		return showHere(ctx, a)
	}
	status, err := a.api.Status(ctx)
	if err != nil {
		return a.fail("Error retrieving the status: %v", err)
	}
	if len(c.Units) == 0 {
		whole, err := c.whole(ctx, a)
		if err != nil {
			return err
		}
		return showApplication(ctx, a, whole[0], status)
	}
	var first error
	shown := 0
	r := c.resolver(a)
	for _, name := range c.Units {
		s, err := a.resolveName(ctx, r, name)
		if err == nil {
			shown, err = c.showSelection(ctx, a, s, status, shown)
		}
		first = cmp.Or(first, err)
	}
	return first
}

// showSelection is like show, for all units of a name.
func (c *statusCmd) showSelection(ctx context.Context, a *app, s deploy.Selection, status api.Status, shown int) (_ int, first error) {
	if s.Kind == deploy.KindApplication {
		if shown > 0 {
			a.say("")
		}
		return shown + 1, showApplication(ctx, a, s, status)
	}
	main := s.Main()
	if len(main) == 0 {
		return shown, a.fail("Only templates match %s.", s.Name)
	}
	for _, u := range main {
		var err error
		shown, err = c.show(ctx, a, u, status.Units[u.Name], shown)
		waitsForTimer := len(s.Units) > len(main) && status.Units[u.Name].Verdict.Kind == record.Waiting
		if !waitsForTimer {
			first = cmp.Or(first, err)
		}
	}
	if stem := unit.Name(main[0].Name).Stem(); stem == string(main[0].Application) && slices.Contains(c.Units, stem) {
		addRow(ctx, a, stem)
	}
	return shown, first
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
		showNextRun(a, status.NextRun)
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
		c.showState(ctx, a, u, s, v, status)
		if !countsAsRunning(s, v) {
			first = exitNotRunning
		}
	}
	return shown, first
}

func countsAsRunning(s api.UnitState, v record.Verdict) bool {
	failsCheck := s.Health != "" && s.Health != record.Healthy
	switch {
	case !slices.Contains([]string{"active", "activating", "reloading"}, s.SystemdActiveState):
		return false
	case v.Kind == record.Starting: // also a unit that its agent restarts after failed checks
		return !failsCheck || v.Cause == record.CauseFirstCheck
	}
	return v.OK
}

func showRun(ctx context.Context, a *app, run record.JobRun) {
	if run.Result == "" || run.Result == record.JobWorked || run.Machine == "" {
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
func (c *statusCmd) showState(ctx context.Context, a *app, u api.Unit, s api.UnitState, v record.Verdict, status api.UnitStatus) {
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
	if v.Cause == record.CauseSuperseded {
		a.say("  Verdict: %s: a later release has run on its data; to run it anyway: fleetctl run %s", v.Kind, u.Name)
	} else if v.Reason != "" {
		a.say("  Verdict: %s: it %s", v.Kind, v)
	} else if v.Kind != "" {
		a.say("  Verdict: %s", v.Kind)
	}
	showRun(ctx, a, status.LastRun)
	showNextRun(a, status.NextRun)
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
	nameFlags
	If    []string `sep:"none" help:"Predict the effect of a change: \"MACHINE open\" (or cordoned, draining, lost, KEY=VALUE), \"UNIT active\" (or inactive), or \"NAME like MACHINE\" for a new machine." placeholder:"CHANGE"`
	Units []string `arg:"" optional:"" name:"name" help:"Applications, services, units or patterns."`
}

// Run explains for each unit why it is on its machine, or why it has none.
func (c *explainCmd) Run(ctx context.Context, a *app) error {
	if ok, err := c.connect(ctx, a, c.Units); !ok {
		return err
	}
	status, err := a.api.Status(ctx)
	if err != nil {
		return a.fail("Error retrieving the status: %v", err)
	}
	all, failed := c.resolve(ctx, a, c.Units)
	for _, name := range namesOf(mainUnitsOf(all)) {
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
