package fleetctl

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/docker/go-units"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// psFields are the columns of ps, and of the units in the status of an application.
const psFields = "unit,service,state,since,image,host,ports"

type psCmd struct {
	nameFlags
	tableFlags
	All      bool     `short:"a" help:"Also list the units that you have stopped, and those that have finished."`
	Quiet    bool     `short:"q" xor:"only" help:"Print only the names of the units."`
	Services bool     `xor:"only" help:"Print only the names of the services."`
	Format   string   `hidden:"" enum:",table,json" default:""` // Docker's name for --output
	Fields   string   `default:"${psFields}" help:"Columns: application, host, image, machine, ports, reason, service, since, state, unit."`
	Names    []string `arg:"" optional:"" name:"name" help:"Applications, services, units or patterns. Default: the application of this directory, or all."`
}

// psRow is a unit on one machine.
type psRow struct {
	Unit        string                 `json:"unit"`
	Application record.ApplicationName `json:"application,omitempty"`
	Service     string                 `json:"service"`
	Verdict     record.Verdict         `json:"verdict"`
	Images      []string               `json:"images,omitempty"`
	Ports       []string               `json:"ports,omitempty"`
}

// Run lists the services, as "docker compose ps" does. It never hides one that has failed.
func (c *psCmd) Run(ctx context.Context, a *app) error {
	columns := psColumns(a, c.Full)
	fields, err := parseFields(a, c.Fields, columns)
	if err != nil {
		return err
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	selected, err := c.resolveOrHere(ctx, a, c.Names)
	if err != nil {
		return err
	}
	all := mainUnitsOf(selected)
	if len(selected) == 0 {
		if all, err = a.api.Units(ctx); err != nil {
			return a.fail("Error retrieving list of units from repository: %v", err)
		}
	}
	status, err := a.api.Status(ctx)
	if err != nil {
		return a.fail("Error retrieving the status: %v", err)
	}
	rows := slices.DeleteFunc(psRows(all, status), func(r psRow) bool {
		hasEnded := r.Verdict.Kind == record.Stopped || r.Verdict.Kind == record.Finished
		return hasEnded && r.Verdict.OK && !c.All
	})
	switch {
	case c.Quiet:
		a.printDistinct(ctx, rows, columns["unit"])
	case c.Services:
		a.printDistinct(ctx, rows, columns["service"])
	default:
		c.Output = cmp.Or(c.Format, c.Output)
		printTable(ctx, a.out, c.tableFlags, fields, columns, rows)
	}
	return nil
}

func (a *app) printDistinct(ctx context.Context, rows []psRow, of column[psRow]) {
	var cells []string
	for _, r := range rows {
		cells = append(cells, of(ctx, r))
	}
	slices.Sort(cells)
	for _, cell := range slices.Compact(cells) {
		a.say("%s", cell)
	}
}

func psColumns(a *app, full bool) map[string]column[psRow] {
	return map[string]column[psRow]{
		"unit":        func(_ context.Context, r psRow) string { return r.Unit },
		"application": func(_ context.Context, r psRow) string { return string(r.Application) },
		"service":     func(_ context.Context, r psRow) string { return r.Service },
		"state":       func(_ context.Context, r psRow) string { return string(r.Verdict.Kind) },
		"reason":      func(_ context.Context, r psRow) string { return r.Verdict.Reason },
		"image":       func(_ context.Context, r psRow) string { return strings.Join(r.Images, ", ") },
		"ports":       func(_ context.Context, r psRow) string { return strings.Join(r.Ports, ", ") },
		"host":        func(ctx context.Context, r psRow) string { return a.nameColumn(ctx, r.Verdict.Machine) },
		"machine": func(ctx context.Context, r psRow) string {
			if r.Verdict.Machine == "" {
				return ""
			}
			return a.machineColumn(ctx, r.Verdict.Machine, full)
		},
		"since": func(_ context.Context, r psRow) string {
			if r.Verdict.Since.IsZero() {
				return ""
			}
			return strings.ToLower(units.HumanDuration(time.Since(r.Verdict.Since)))
		},
	}
}

// psRows returns a row for each unit on each of its machines. The row of a job stands for its timer, unless that fails.
// Until its next run, a job keeps the verdict on a run that has failed.
func psRows(all []api.Unit, status api.Status) (rows []psRow) {
	hasJob := map[string]bool{} // by the name of the timer
	for _, u := range all {
		if name := unit.Name(u.Name); name.Suffix() != ".timer" {
			hasJob[name.Stem()+".timer"] = true
		}
	}
	for _, u := range all {
		stored, _ := u.Stored() // an invalid file has no images and ports
		row := psRow{Unit: u.Name, Application: u.Application}
		row.Service = cmp.Or(stored.Profile.Compose.Name, unit.Name(u.Name).Prefix())
		for _, use := range stored.Profile.Images {
			row.Images = append(row.Images, use.Name)
		}
		failure, hasFailed := status.Units[u.Name].LastRun.Failure(status.Units[u.Name].Hash)
		for _, row.Verdict = range status.Units[u.Name].Verdicts {
			if stored.Profile.Job && row.Verdict.Kind == record.Waiting && hasFailed {
				row.Verdict = failure
			}
			row.Ports = portsOf(stored, slices.Contains(status.Units[u.Name].PrivateOn, row.Verdict.Machine))
			if !hasJob[u.Name] || !row.Verdict.OK {
				rows = append(rows, row)
			}
		}
	}
	return rows
}

// portsOf returns the sites of a unit, and then its ports as Docker prints them.
func portsOf(u record.Unit, keepsPrivate bool) (all []string) {
	for _, r := range u.Options.Routes {
		if r.Redirect == "" {
			all = distinct.Append(all, r.Frontend.String())
		}
	}
	for _, p := range u.Profile.Ports {
		text := fmt.Sprint(p.Port.Number, "/tcp")
		if p.Port.UDP {
			text = p.Port.String()
		}
		switch {
		case keepsPrivate && slices.Contains(u.Options.PrivatePorts, p):
			text = fmt.Sprintf("private:%d->%s", p.Published.Port(), text)
		case p.Published.Port() != 0:
			text = p.Published.String() + "->" + text
		}
		all = append(all, text)
	}
	return all
}
