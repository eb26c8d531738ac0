package strake

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/strakeproject/strake/cmd/internal/apptable"
	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/schedule/record"
)

type statusCmd struct{}

// Run fails if the cluster has a problem, so that a monitor can call it.
func (statusCmd) Run(ctx context.Context, c *node.Client) error {
	s, err := c.Status(ctx)
	if err != nil {
		return err
	}
	apptable.Print(os.Stdout, s.Applications())
	printStatus(s)
	var running, warnings []record.Finding
	for _, p := range s.Warnings {
		if code.Of(p.Code).IsProgress {
			running = append(running, p)
		} else {
			warnings = append(warnings, p)
		}
	}
	printProblems("Running", running)
	printProblems("Warning", warnings)
	if printProblems("Problem", s.Problems); len(s.Problems) > 0 {
		return errors.New("the cluster needs attention")
	}
	if len(running) > 0 {
		fmt.Println("\nNothing needs attention.")
		return nil
	}
	fmt.Println("\nEverything runs as desired.")
	return nil
}

func printStatus(s node.Status) {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "MACHINE\tADDRESS\tSTATE\tSTORE\tVERSION")
	for _, m := range s.Machines {
		if m.Witness {
			m.Role = strings.TrimPrefix(m.Role+", witness", "-, ")
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", terminal.Cell(m.Name), m.Addr, m.State, m.Role, version(m.Report))
	}
	if len(s.Fleet.Units) > 0 {
		fmt.Fprintln(table, "\nUNIT\tDESIRED\tACTUAL\tVERDICT")
	}
	for _, u := range s.Fleet.Units {
		on := map[string][]string{}
		for _, state := range u.States {
			on[state.State.Active] = append(on[state.State.Active], s.Fleet.MachineName(state.Machine))
		}
		var actual []string
		for _, state := range slices.Sorted(maps.Keys(on)) {
			slices.Sort(on[state])
			actual = append(actual, state+" on "+strings.Join(on[state], ", "))
		}
		verdict := string(u.Verdict.Kind)
		if !u.Verdict.Since.IsZero() && !u.Verdict.OK && u.Verdict.Kind != record.Unhealthy { // Since is then its start
			verdict += " since " + u.Verdict.Since.Local().Format(time.DateTime)
		}
		if u.Verdict.Restarts > 0 {
			verdict += fmt.Sprint(", restarts: ", u.Verdict.Restarts)
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", terminal.Cell(u.Name), u.DesiredState, terminal.Cell(cmp.Or(strings.Join(actual, "; "), "-")), verdict)
	}
	var jobs []apptable.Job
	for _, u := range s.Fleet.Units {
		jobs = append(jobs, apptable.Job{Name: u.Name, Last: u.LastRun(), Next: u.NextRun})
	}
	apptable.PrintJobs(table, jobs)
	if len(s.Services) > 0 {
		fmt.Fprintln(table, "\nSERVICE\tSERVED BY\tCERTIFICATE\tBACKENDS")
	}
	for _, row := range s.ServiceRows() {
		backends := cmp.Or(strings.Join(row.Backends, ", "), "none")
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", row.Frontend, terminal.Cell(row.Holder), terminal.Cell(cmp.Or(row.Certificate, "-")), terminal.Cell(backends))
	}
	_ = table.Flush()
	if s.StoreErr == nil {
		printRollouts(s.OS, false)
		printLevel(s.Level)
	}
	if n := len(s.Store.Members); n > 0 && n < 3 {
		fmt.Printf("\nThe store needs 3 members to survive the loss of one, and has %d. See: strake token\n", n)
	}
}

func printLevel(l cluster.Level) {
	fmt.Printf("\nCluster level: %d\n", l.Current)
	for _, h := range l.Holds {
		fmt.Printf("  %s holds back level %d: %s\n", terminal.Cell(h.Machine.Name), l.Current+1, terminal.Cell(h.Reason))
	}
}

func printProblems(label string, all []record.Finding) {
	for _, p := range all {
		what, _, _ := strings.Cut(p.Message(), "\n") // the log has the rest
		fmt.Printf("\n%s: %s\n  %s\n", label, terminal.Text(what), terminal.Text(strings.ToUpper(p.Advice[:1])+p.Advice[1:]))
		fmt.Printf("  Code: %s\n", terminal.Cell(string(p.Code)))
	}
}

func version(r node.Report) string {
	if r.Program == "" {
		return "-"
	}
	return terminal.Cell(strings.TrimSuffix(fmt.Sprintf("%s (%.7s), OS %s", r.Version, r.Program, r.OS), ", OS "))
}
