package fleetctl

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/strakeproject/strake/cmd/internal/apptable"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
)

// This file has the status of the cluster and of an application.

// showCluster prints the rows and the findings. It fails if the cluster has a problem.
func showCluster(ctx context.Context, a *app) error {
	summary, err := a.api.Summary(ctx)
	if err != nil {
		return a.fail("Error retrieving the status: %v", err)
	}
	return a.printSummary(summary)
}

// showHere is status without a name. It shows the application of the current directory, as ps does, and fails if that
// application has a problem.
//
// In other directories it shows the cluster. As in fleet 1.0, a problem is then no failure, and a cluster of fleetd
// without applications has no output.
func showHere(ctx context.Context, a *app) error {
	summary, err := a.api.Summary(ctx)
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		return a.fail("Error retrieving the status: %v", err)
	}
	hasApplication := slices.ContainsFunc(summary.Applications, func(row record.Application) bool { return row.Name != "" })
	if hasApplication || isInProject() { // else the summary is enough, and it needs no quorum
		if isShown, err := showOwnApplication(ctx, a); isShown || err != nil {
			return err
		}
	}
	isPlainFleet := summary.FromRecords && !hasApplication
	if err != nil || isPlainFleet {
		a.progress("Name a unit, or see: fleetctl ps")
		return nil
	}
	_ = a.printSummary(summary)
	return nil
}

// showOwnApplication reports false if the current directory has no application.
func showOwnApplication(ctx context.Context, a *app) (isShown bool, _ error) {
	here, err := nameFlags{}.resolveOrHere(ctx, a, nil)
	if err != nil || here == nil {
		return false, err
	}
	status, err := a.api.Status(ctx)
	if err != nil {
		return false, a.fail("Error retrieving the status: %v", err)
	}
	if showApplication(ctx, a, here[0], status) != nil { // it has printed the reason
		return true, exitCode(1)
	}
	return true, nil
}

func (a *app) printSummary(summary api.Summary) error {
	apptable.Print(a.out, summary.Applications)
	if err := a.printFindings(summary.Findings); err != nil {
		return err
	}
	a.say("Everything runs as desired.")
	return nil
}

// printFindings fails if one of them is a problem.
func (a *app) printFindings(all []record.Finding) (err error) {
	for _, f := range all {
		kind := "Warning"
		if f.Problem {
			kind = "Problem"
			err = exitCode(1)
		}
		a.say("%s: %s", kind, strings.TrimSpace(f.Text+"\n  "+f.Advice))
		a.say("  Code: %s", f.Code)
	}
	return err
}

// rowOf returns the row of an application. It reports false if the server has no rows. If it fails, it also prints the error.
func rowOf(ctx context.Context, a *app, name string) (_ record.Application, ok bool, _ error) {
	summary, err := a.api.Summary(ctx)
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		return record.Application{}, false, a.fail("Error retrieving the status: %v", err)
	}
	i := slices.IndexFunc(summary.Applications, func(row record.Application) bool { return string(row.Name) == name })
	if i < 0 {
		return record.Application{}, false, nil
	}
	return summary.Applications[i], true, nil
}

// showApplication prints the row of an application, its units and its findings. The exit code is 3 unless the
// application works, and else 1 if it has a problem.
func showApplication(ctx context.Context, a *app, s deploy.Selection, status api.Status) error {
	row, hasRow, err := rowOf(ctx, a, s.Name)
	if err != nil {
		return err
	}
	rows := psRows(s.Main(), status)
	works := row.Health.State == record.HealthYes || row.Health.State == record.HealthUpdating
	if hasRow {
		apptable.Print(a.out, []record.Application{row})
	} else {
		a.note("The server has no row for %s, so its sites and its backups are unknown.", s.Name)
		works = slices.ContainsFunc(rows, func(r psRow) bool { return r.Verdict.Kind != record.Stopped }) &&
			!slices.ContainsFunc(rows, func(r psRow) bool { return !r.Verdict.OK })
	}
	printTable(ctx, a.out, tableFlags{}, strings.Split(psFields, ","), psColumns(a, false), rows)
	var jobs []apptable.Job
	for _, r := range s.Main() {
		jobs = append(jobs, apptable.Job{Name: r.Name, Last: status.Units[r.Name].LastRun, Next: status.Units[r.Name].NextRun})
	}
	apptable.PrintJobs(a.out, jobs)
	if len(row.Findings) > 0 {
		a.say("")
	}
	err = a.printFindings(row.Findings)
	if !works {
		return exitNotRunning
	}
	return err
}

// addRow follows the status of a unit that has the name of its application. The unit alone decides the exit code.
func addRow(ctx context.Context, a *app, name string) {
	if row, hasRow, _ := rowOf(ctx, a, name); hasRow {
		a.say("")
		apptable.Print(a.out, []record.Application{row})
	}
}
