// Package apptable prints the rows of applications, for "strake status" and "fleetctl status".
package apptable

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/record"
)

// Print prints a row for each application, and below them the reasons.
func Print(w io.Writer, all []record.Application) {
	if len(all) == 0 {
		return
	}
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "APPLICATION\tWORKS\tURL\tSURVIVES ITS MACHINE\tBACKUP")
	var reasons []string
	names := map[string][]string{} // by reason
	for _, a := range all {
		name := terminal.Cell(cmp.Or(string(a.Name), "(none)"))
		url := "-"
		if len(a.URLs) > 0 {
			url = terminal.Cell(a.URLs[0])
		}
		if len(a.URLs) > 1 {
			url += fmt.Sprintf(" (+%d)", len(a.URLs)-1)
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", name, a.Health.State, url, a.Survival, a.Backup.Describe(time.Now()))
		for _, c := range a.Survival.Caveats {
			reasons = distinct.Append(reasons, c.String())
			names[c.String()] = append(names[c.String()], name)
		}
	}
	_ = table.Flush()
	for _, reason := range reasons {
		fmt.Fprintf(w, "  %s: %s\n", strings.Join(names[reason], ", "), terminal.Cell(reason))
	}
	fmt.Fprintln(w)
}
