package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/unitfile"
)

type flags struct {
	Inputs []string `arg:"" name:"input" help:"JSON files with machines, units and placements, and folders of unit files."`

	Strategy string         `default:"balance" enum:"balance,least-loaded,pack" help:"Strategy: balance, least-loaded or pack."`
	Preempt  bool           `help:"Let units evict units of lower priority."`
	Derive   string         `default:"estimate" enum:"estimate,request,off" help:"Use limits such as MemoryMax as estimate, as request, or not at all (off)."`
	Scale    map[string]int `help:"Number of instances of a template, such as --scale=web=3. Default: 1." placeholder:"NAME=N"`

	Drain  []string `help:"Machines to drain." placeholder:"MACHINE"`
	Cordon []string `help:"Machines that accept no new units." placeholder:"MACHINE"`
	Lose   []string `help:"Machines that have failed." placeholder:"MACHINE"`

	Rebalance string `enum:",level,empty" default:"" help:"Move running units to level the load (level) or to free machines (empty)." placeholder:"GOAL"`
	Budget    int    `default:"10" help:"Maximum number of units that --rebalance moves." placeholder:"N"`

	Why    []string `help:"List the machines that a unit can run on." placeholder:"UNIT"`
	WhyNot []string `help:"List the reasons why a unit cannot run on a machine." placeholder:"UNIT:MACHINE"`
	Save   string   `help:"Write the placements to FILE, as input for the next run." placeholder:"FILE" type:"path"`
}

const description = `Run the scheduler without a cluster.

Reads machines and units from JSON files and folders of unit files. Prints which units move, the load of each machine before and after, and why a unit cannot be placed. The exit status is 0 if all units are placed according to their rules, 1 if not, and 2 for invalid input.

Try it: placement sample/machines.json sample/units --scale=web=4`

// Exit statuses.
const (
	exitUnplaced = 1
	exitMisused  = 2
)

func main() {
	var f flags
	kong.Parse(&f, kong.Name("placement"), kong.Description(description), kong.Exit(func(code int) {
		if code != 0 {
			code = exitMisused
		}
		os.Exit(code)
	}))
	placed, err := run(os.Stdout, f)
	switch {
	case err != nil:
		fmt.Fprintln(os.Stderr, "placement:", err)
		os.Exit(exitMisused)
	case !placed:
		os.Exit(exitUnplaced)
	}
}

// run computes and prints a plan. It reports whether all units are placed according to their
// rules.
func run(w io.Writer, f flags) (placed bool, err error) {
	c, warnings, err := readInputs(f.Inputs, f.Scale, derivations[f.Derive])
	if err != nil {
		return false, err
	}
	for _, text := range warnings {
		fmt.Fprintln(os.Stderr, "warning:", text)
	}
	if err := f.change(&c); err != nil {
		return false, err
	}
	p, s, err := plan(c, schedule.Options{Strategy: strategies[f.Strategy], Preempt: f.Preempt}, f.rebalance())
	if err != nil {
		return false, err
	}
	after := outcome(c, p, s)
	printSteps(w, p)
	printMachines(w, c, after)
	printTrouble(w, p, s)
	if err := f.explain(w, after, s); err != nil {
		return false, err
	}
	printSummary(w, p)
	if f.Save != "" {
		err = save(f.Save, after)
	}
	return len(p.Unplaced)+len(p.Blocked) == 0, err
}

// Values of --strategy, --derive and --rebalance.
var (
	strategies  = map[string]schedule.Strategy{"balance": schedule.Balance, "least-loaded": schedule.LeastLoaded, "pack": schedule.Pack}
	derivations = map[string]unitfile.Derive{"estimate": unitfile.Estimate, "request": unitfile.Request, "off": unitfile.Off}
	goals       = map[string]schedule.Goal{"level": schedule.Level, "empty": schedule.Empty}
)

func (f flags) rebalance() *schedule.Rebalance {
	if f.Rebalance == "" {
		return nil
	}
	return &schedule.Rebalance{Goal: goals[f.Rebalance], Budget: f.Budget}
}

// change applies --drain, --cordon and --lose to the machines.
func (f flags) change(c *schedule.Cluster) error {
	for _, of := range []struct {
		ids    []string
		change func(i int)
	}{
		{f.Drain, func(i int) { c.Machines[i].State = schedule.Draining }},
		{f.Cordon, func(i int) { c.Machines[i].State = schedule.Cordoned }},
		{f.Lose, func(i int) { c.Machines = append(c.Machines[:i], c.Machines[i+1:]...) }},
	} {
		for _, id := range of.ids {
			i := slices.IndexFunc(c.Machines, func(m schedule.Machine) bool { return m.ID == id })
			if i < 0 {
				return fmt.Errorf("there is no machine %s", id)
			}
			of.change(i)
		}
	}
	return nil
}

// explain prints the reasons that --why and --why-not ask for.
func (f flags) explain(w io.Writer, after schedule.Cluster, s *schedule.Scheduler) error {
	for _, name := range f.Why {
		e, err := s.Explain(name)
		if err != nil {
			return err
		}
		fmt.Fprint(w, "\n", e)
		for _, c := range s.Why(name) {
			fmt.Fprintln(w, "  "+c.String())
		}
	}
	for _, pair := range f.WhyNot {
		name, id, ok := strings.Cut(pair, ":")
		if !ok {
			return errors.New("--why-not requires UNIT:MACHINE, got " + pair)
		}
		reasons := schedule.WhyNot(after, name, id)
		if len(reasons) == 0 {
			fmt.Fprintf(w, "\n%s can run on %s\n", name, id)
			continue
		}
		fmt.Fprintf(w, "\n%s cannot run on %s:\n", name, id)
		for _, r := range reasons {
			fmt.Fprintln(w, "  "+r.String())
		}
	}
	return nil
}

// plan computes where the units should run. If rebalance is not nil, it may also move running
// units. The returned Scheduler can explain the decisions.
func plan(c schedule.Cluster, o schedule.Options, rebalance *schedule.Rebalance) (schedule.Plan, *schedule.Scheduler, error) {
	s := schedule.New(o)
	if err := s.Reset(c); err != nil {
		return schedule.Plan{}, nil, err
	}
	if rebalance != nil {
		return s.Rebalance(*rebalance), s, nil
	}
	return s.Plan(), s, nil
}
