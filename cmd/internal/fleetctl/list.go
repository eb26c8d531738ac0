package fleetctl

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/unit"
)

// column returns the text of one column in a row.
type column[T any] func(ctx context.Context, row T) string

// tableFlags are the flags of commands that print tables.
type tableFlags struct {
	Full     bool   `short:"l" help:"Print full IDs and hashes."`
	NoLegend bool   `help:"Do not print the header."`
	Output   string `default:"table" enum:"table,json" help:"Format: table, or json with all fields of the API."`
}

// printTable prints the given columns of the rows, separated by tabs. An empty cell is "-".
func printTable[T any](ctx context.Context, w io.Writer, flags tableFlags, fields []string, columns map[string]column[T], rows []T) {
	if flags.Output == "json" {
		enc := json.NewEncoder(w)
		enc.SetIndent("", "  ")
		_ = enc.Encode(append([]T{}, rows...)) // [] and not null if there are none
		return
	}
	tw := tabwriter.NewWriter(w, 0, 8, 1, '\t', 0)
	if !flags.NoLegend {
		fmt.Fprintln(tw, strings.ToUpper(strings.Join(fields, "\t")))
	}
	for _, row := range rows {
		cells := make([]string, 0, len(fields))
		for _, f := range fields {
			cells = append(cells, cmp.Or(terminal.Cell(columns[f](ctx, row)), "-"))
		}
		fmt.Fprintln(tw, strings.Join(cells, "\t"))
	}
	_ = tw.Flush() // an error means that stdout is closed
}

// parseFields splits the value of --fields into column names and checks them. If it fails,
// it also prints the error.
func parseFields[T any](a *app, flag string, columns map[string]column[T]) ([]string, error) {
	if flag == "" {
		return nil, a.fail("Must define output format")
	}
	fields := strings.Split(flag, ",")
	i := slices.IndexFunc(fields, func(f string) bool { return columns[f] == nil })
	if i >= 0 {
		return nil, a.fail("Invalid key in output format: %q", fields[i])
	}
	return fields, nil
}

type listMachinesCmd struct {
	tableFlags
	Fields string `default:"machine,ip,metadata" help:"Columns: capacity, host, ip, machine, metadata, state."`
}

// Run lists the registered machines.
func (c *listMachinesCmd) Run(ctx context.Context, a *app) error {
	columns := map[string]column[api.Machine]{
		"machine": func(_ context.Context, m api.Machine) string {
			if c.Full {
				return m.ID
			}
			return shortID(m.ID) + "..."
		},
		"host":     func(_ context.Context, m api.Machine) string { return m.Stored().Name() },
		"ip":       func(_ context.Context, m api.Machine) string { return m.PrimaryIP },
		"metadata": func(_ context.Context, m api.Machine) string { return formatMetadata(m.Metadata) },
		"state":    func(_ context.Context, m api.Machine) string { return m.State },
		"capacity": func(_ context.Context, m api.Machine) string { return formatCapacity(m.Capacity) },
	}
	fields, err := parseFields(a, c.Fields, columns)
	if err != nil {
		return err
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	machines, err := a.api.Machines(ctx)
	if err != nil {
		a.note("Error retrieving list of active machines from fleet API (%v)", err)
		if a.hasGrant { // the error has the cause
			return exitCode(1)
		}
		a.note("Possible issues:")
		a.note("  etcd is unhealthy and/or lost quorum")
		return a.fail("  connection cannot be established to any etcd servers")
	}
	printTable(ctx, a.out, c.tableFlags, fields, columns, machines)
	return nil
}

// formatCapacity returns text such as "cpu=3.5,disk=0,memory=1024", in cores and bytes. It
// returns "" if the machine does not report its capacity.
func formatCapacity(c *api.Capacity) string {
	if c == nil {
		return ""
	}
	amounts := map[string]string{
		"cpu":    strconv.FormatFloat(float64(c.MilliCPU)/1000, 'f', -1, 64),
		"memory": strconv.FormatInt(c.Memory, 10),
		"disk":   strconv.FormatInt(c.Disk, 10),
	}
	for name, n := range c.Counters {
		amounts[name] = strconv.FormatInt(n, 10)
	}
	return formatMetadata(amounts)
}

// formatMetadata returns text such as "disk=ssd,region=eu", sorted by key.
func formatMetadata(m map[string]string) string {
	var pairs []string
	for _, k := range slices.Sorted(maps.Keys(m)) {
		pairs = append(pairs, k+"="+m[k])
	}
	return strings.Join(pairs, ",")
}

type listUnitsCmd struct {
	tableFlags
	Fields string `default:"unit,machine,active,sub" help:"Columns: active, error, hash, health, host, load, machine, sub, unit."`
}

// Run lists the state of each unit on each machine.
func (c *listUnitsCmd) Run(ctx context.Context, a *app) error {
	columns := map[string]column[api.UnitState]{
		"unit":    func(_ context.Context, s api.UnitState) string { return s.Name },
		"load":    func(_ context.Context, s api.UnitState) string { return s.SystemdLoadState },
		"active":  func(_ context.Context, s api.UnitState) string { return s.SystemdActiveState },
		"sub":     func(_ context.Context, s api.UnitState) string { return s.SystemdSubState },
		"error":   func(_ context.Context, s api.UnitState) string { return s.Error },
		"hash":    func(_ context.Context, s api.UnitState) string { return formatHash(s.Hash, c.Full) },
		"health":  func(_ context.Context, s api.UnitState) string { return s.Health },
		"machine": func(ctx context.Context, s api.UnitState) string { return a.machineColumn(ctx, s.MachineID, c.Full) },
		"host":    func(ctx context.Context, s api.UnitState) string { return a.nameColumn(ctx, s.MachineID) },
	}
	fields, err := parseFields(a, c.Fields, columns)
	if err != nil {
		return err
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	states, err := a.api.States(ctx, "")
	if err != nil {
		return a.fail("Error retrieving list of units from repository: %v", err)
	}
	slices.SortStableFunc(states, func(x, y api.UnitState) int {
		return cmp.Or(cmp.Compare(x.Name, y.Name), cmp.Compare(x.MachineID, y.MachineID))
	})
	printTable(ctx, a.out, c.tableFlags, fields, columns, states)
	return nil
}

type listUnitFilesCmd struct {
	tableFlags
	Fields string `default:"unit,hash,dstate,state,target" help:"Columns: desc, dstate, global, hash, host, state, target, unit."`
}

// unitRow is a unit with its parsed unit file.
type unitRow struct {
	api.Unit
	file   *unit.File
	global bool
}

// Run lists the units of the cluster.
func (c *listUnitFilesCmd) Run(ctx context.Context, a *app) error {
	columns := c.columns(a)
	fields, err := parseFields(a, c.Fields, columns)
	if err != nil {
		return err
	}
	if slices.Contains(fields, "tmachine") {
		a.note(`WARNING: The "tmachine" field is deprecated. Use "target" instead`)
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	units, err := a.api.Units(ctx)
	if err != nil {
		return a.fail("Error retrieving list of units from repository: %v", err)
	}
	rows := make([]unitRow, 0, len(units))
	for _, u := range units {
		row := unitRow{Unit: u, global: u.IsGlobal()}
		if row.file, err = u.File(); err != nil {
			a.debugf("unit %s: %v", u.Name, err)
		}
		rows = append(rows, row)
	}
	slices.SortStableFunc(rows, func(x, y unitRow) int { return cmp.Compare(x.Name, y.Name) })
	printTable(ctx, a.out, c.tableFlags, fields, columns, rows)
	return nil
}

func (c *listUnitFilesCmd) columns(a *app) map[string]column[unitRow] {
	target := func(ctx context.Context, u unitRow) string {
		switch {
		case u.global:
			return "global"
		case u.MachineID == "":
			return ""
		}
		return a.machineColumn(ctx, u.MachineID, c.Full)
	}
	return map[string]column[unitRow]{
		"unit": func(_ context.Context, u unitRow) string { return u.Name },
		"hash": func(_ context.Context, u unitRow) string {
			return formatHash(cmp.Or(u.HiddenHash, u.file.Hash().String()), c.Full)
		},
		"dstate": func(_ context.Context, u unitRow) string { return string(u.DesiredState) },
		"state": func(_ context.Context, u unitRow) string {
			if u.global {
				return "" // fleetd 1.0 reports "inactive" even if the unit runs
			}
			return string(u.ActualState)
		},
		"global":   func(_ context.Context, u unitRow) string { return strconv.FormatBool(u.global) },
		"desc":     func(_ context.Context, u unitRow) string { return description(u.file) },
		"host":     func(ctx context.Context, u unitRow) string { return a.nameColumn(ctx, u.MachineID) },
		"target":   target,
		"tmachine": target,
	}
}

// description returns the first Description in a unit file, or "".
func description(f *unit.File) string {
	for _, d := range f.Values("Unit", "Description") {
		return d
	}
	return ""
}

func formatHash(hash string, full bool) string {
	if full {
		return hash
	}
	return hash[:min(len(hash), 7)]
}
