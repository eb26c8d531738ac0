package fleetctl

import (
	"cmp"
	"context"
	"errors"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
)

type volumeCmd struct {
	List     volumeListCmd     `cmd:"" help:"List which machine has which data."`
	Points   volumePointsCmd   `cmd:"" help:"List the copies, kept data and backups of a volume, newest first."`
	Move     volumeMoveCmd     `cmd:"" help:"Stop the users of a volume, copy their data, start them there."`
	Failover volumeFailoverCmd `cmd:"" help:"Start the users of a volume from a copy, because its machine is lost."`
	Restore  volumeRestoreCmd  `cmd:"" help:"Bring back a backup or kept data, and keep the present data."`
	Undo     volumeUndoCmd     `cmd:"" help:"Bring back the units and the data from before an update."`
	Export   volumeExportCmd   `cmd:"" help:"Write the files of a volume as a tar file."`
	Import   volumeImportCmd   `cmd:"" help:"Replace the files of a volume, and keep the former ones."`
	Accept   volumeAcceptCmd   `cmd:"" help:"Declare the files of a machine to be the data, and copy nothing."`
	Forget   volumeForgetCmd   `cmd:"" help:"Let units start without this data. The files stay on the machine."`
}

type volumeListCmd struct {
	tableFlags
	Fields string `default:"volume,host,machine,units,location" help:"Columns: backup, copies, host, location, machine, size, units, volume."`
}

// Run lists the volumes. A unit that was destroyed stays in the list, because it gets its data back.
func (c *volumeListCmd) Run(ctx context.Context, a *app) error {
	var groups record.VolumeGroups
	var sizes record.Sizes
	columns := map[string]column[record.Volume]{
		"copies": func(ctx context.Context, v record.Volume) string {
			return a.copiesColumn(ctx, groups.Of(v.Name, v.Machine).Holders)
		},
		"backup": func(_ context.Context, v record.Volume) string {
			return groups.LastBackup(v).Describe(time.Now())
		},
		"size":     func(_ context.Context, v record.Volume) string { return sizeColumn(sizes, v.Files()) },
		"volume":   func(_ context.Context, v record.Volume) string { return v.Name },
		"machine":  func(ctx context.Context, v record.Volume) string { return a.machineColumn(ctx, v.Machine, c.Full) },
		"host":     func(_ context.Context, v record.Volume) string { return v.Host },
		"location": func(_ context.Context, v record.Volume) string { return location(v) },
		"units": func(_ context.Context, v record.Volume) string {
			var names []string
			for _, u := range v.Users {
				names = append(names, u.Unit)
			}
			slices.Sort(names)
			return strings.Join(slices.Compact(names), ",")
		},
	}
	fields, err := parseFields(a, c.Fields, columns)
	if err != nil {
		return err
	}
	volumes, err := a.volumes(ctx)
	if err == nil {
		groups, err = a.api.VolumeGroups(ctx)
	}
	if err != nil {
		return err
	}
	isForPeople := c.Fields == "volume,host,machine,units,location" && !c.NoLegend && c.Output != "json" // scripts keep their columns
	if isForPeople {
		sizes = a.measure(ctx, volumes, groups)
	} else if slices.Contains(fields, "size") {
		sizes = a.measure(ctx, volumes, nil)
	}
	if c.Output == "json" {
		type row struct {
			record.Volume
			Group record.VolumeGroup `json:"group,omitzero"`
			Size  int64              `json:"size,omitempty"`
		}
		var rows []row
		for _, v := range volumes {
			rows = append(rows, row{v, groups.Of(v.Name, v.Machine), sizes[v.Files()]})
		}
		printTable(ctx, a.out, c.tableFlags, nil, nil, rows)
		return nil
	}
	isProtected := len(groups) > 0 || slices.ContainsFunc(volumes, func(v record.Volume) bool { return !groups.LastBackup(v).Time.IsZero() })
	if isForPeople && isProtected {
		fields = append(fields, "copies", "backup")
	}
	if isForPeople {
		fields = append(fields, "size")
	}
	printTable(ctx, a.out, c.tableFlags, fields, columns, volumes)
	if isForPeople {
		a.printKept(ctx, groups, sizes)
	}
	return nil
}

type volumeMoveCmd struct {
	From    string `placeholder:"NAME" help:"Host name or ID of the source, if several machines have the volume."`
	Volume  string `arg:"" help:"Name from volume list."`
	Machine string `arg:"" help:"Host name or ID of the target."`
}

// Run moves a volume, and prints the progress.
func (c *volumeMoveCmd) Run(ctx context.Context, a *app) error {
	v, err := a.findVolume(ctx, c.Volume, c.From, "--from")
	if err != nil {
		return err
	}
	to, err := findMachines(ctx, a, c.Machine)
	if err != nil {
		return err
	}
	left, err := deploy.MoveVolume(ctx, a.api, v.Name, v.Machine, to[0], func(step string) { a.note("%s", step) })
	if _, isUnitDown := errors.AsType[*deploy.UnitError](err); err != nil && !isUnitDown {
		if left == nil {
			a.onInterrupt = "The move goes on. To stop the copy, run: fleetctl cordon " + c.Machine
		}
		return withoutStatus(err)
	}
	a.say("Volume %s is on %s", v.Name, a.nameColumn(ctx, to[0]))
	for _, v := range left {
		a.say("An old copy stays on %s: %s", a.where(ctx, v), location(v))
	}
	return a.failEach(ctx, "Error waiting for units", err)
}

// findVolume returns the only record that matches. If there is none, it also prints the error.
func (a *app) findVolume(ctx context.Context, name, machine, flag string) (v record.Volume, err error) {
	volumes, err := a.volumes(ctx)
	volumes = slices.DeleteFunc(volumes, func(v record.Volume) bool { return v.Name != name })
	if err == nil && machine != "" {
		holders := record.Names{} // also removed machines
		for _, v := range volumes {
			holders[v.Machine] = record.NamedMachine{Name: v.Host}
		}
		id, err := holders.Find(machine)
		if err != nil && !errors.Is(err, record.ErrMachineNotFound) {
			return v, err
		}
		volumes = slices.DeleteFunc(volumes, func(v record.Volume) bool { return v.Machine != id })
	}
	switch {
	case err != nil:
		return v, err
	case len(volumes) == 0:
		return v, a.fail("No record of volume %s matches, see: fleetctl volume list", name)
	case len(volumes) > 1:
		return v, a.fail("%s and %s both have volume %s: choose one with %s", a.where(ctx, volumes[0]), a.where(ctx, volumes[1]), name, flag)
	}
	return volumes[0], nil
}

// withoutStatus reduces a refusal of the server to its message.
func withoutStatus(err error) error {
	if refusal, ok := errors.AsType[*api.Error](err); ok && refusal.Message != "" {
		return errors.New(refusal.Message)
	}
	return err
}

type volumeAcceptCmd struct {
	emptyFlag
	From    string `placeholder:"NAME" help:"Host name or ID in volume list, if several machines have the volume."`
	Yes     bool   `short:"y" help:"Do not ask. A script needs this."`
	Volume  string `arg:"" help:"Name from volume list."`
	Machine string `arg:"" optional:"" help:"Other machine that has the files of this volume, and of those beside it."`
}

// Help implements kong.HelpProvider.
func (*volumeAcceptCmd) Help() string {
	return "A unit waits if its volume is missing, or is an old copy. First try to mount its disk, or to put the data back. " +
		"Without a machine, this command lets the units start on the files that their machine has now."
}

// Run changes the record of a volume. It does not wait for the units.
func (c *volumeAcceptCmd) Run(ctx context.Context, a *app) error {
	v, err := a.findVolume(ctx, c.Volume, c.From, "--from")
	to := []string{v.Machine}
	if err == nil && c.Machine != "" {
		to, err = findMachines(ctx, a, c.Machine)
	}
	if err != nil {
		return err
	}
	a.note("This gives up the recorded data of volume %s. Its units go on with the files that %s has now.", v.Name, a.nameColumn(ctx, to[0]))
	if err := a.ask(ctx, c.Yes); err != nil {
		return err
	}
	others, err := deploy.AcceptVolume(ctx, a.api, v, to[0], deploy.AcceptOptions{StartEmpty: c.StartEmpty})
	for _, other := range others {
		a.note("WARNING: on %s, %s", a.nameColumn(ctx, to[0]), other)
	}
	if err != nil {
		return withoutStatus(err)
	}
	a.say("Volume %s is now what %s has in %s. Its units start there.", v.Name, a.nameColumn(ctx, to[0]), location(v))
	if to[0] != v.Machine {
		a.say("The files on %s stay there, and no unit uses them.", cmp.Or(v.Host, v.Machine))
	}
	return nil
}

type volumeForgetCmd struct {
	Machine string   `placeholder:"NAME" help:"Host name or ID, if several machines have the volume."`
	Kept    bool     `help:"Delete the kept data with these names, for good."`
	Yes     bool     `short:"y" help:"Do not ask. A script needs this."`
	Names   []string `arg:"" name:"volume" help:"Name from volume list. With --kept, one or more."`
}

// Run ends the record of a volume on one machine.
func (c *volumeForgetCmd) Run(ctx context.Context, a *app) error {
	if c.Kept {
		return c.forgetKept(ctx, a)
	}
	if len(c.Names) > 1 {
		return exitCode(usageError(errors.New("only --kept takes several names")))
	}
	v, err := a.findVolume(ctx, c.Names[0], c.Machine, "--machine")
	if err != nil {
		return err
	}
	place := location(v)
	if groups, _ := a.api.VolumeGroups(ctx); groups.Of(v.Name, v.Machine).ID != "" { // only for the text
		place = "kept data, see: fleetctl volume list"
	}
	a.note("This gives up volume %s on %s. Its units may then start with an empty volume.", v.Name, a.where(ctx, v))
	if err := a.ask(ctx, c.Yes); err != nil {
		return err
	}
	if err := a.api.ForgetVolume(ctx, v.Name, v.Machine); err != nil {
		return withoutStatus(err)
	}
	a.say("Volume %s forgotten: its units may start without this data. The files stay on %s: %s", v.Name, a.where(ctx, v), place)
	return nil
}

// forgetKept deletes nothing if one of the names is wrong.
func (c *volumeForgetCmd) forgetKept(ctx context.Context, a *app) error {
	names := distinct.Append(nil, c.Names...)
	if err := a.connect(ctx); err != nil {
		return err
	}
	groups, err := a.api.VolumeGroups(ctx)
	if err != nil {
		return err
	}
	for _, name := range names {
		if _, _, err := groups.Kept(name); err != nil {
			return err
		}
	}
	a.note("This DELETES the kept data %s, for good.", strings.Join(names, ", "))
	if err := a.ask(ctx, c.Yes); err != nil {
		return err
	}
	for _, name := range names {
		if err := a.api.ForgetKept(ctx, name); err != nil {
			return withoutStatus(err)
		}
		a.say("Kept data %s forgotten", name)
	}
	return nil
}

func (a *app) volumes(ctx context.Context) ([]record.Volume, error) {
	if err := a.connect(ctx); err != nil {
		return nil, err
	}
	all, err := a.api.Volumes(ctx)
	return slices.DeleteFunc(all, func(v record.Volume) bool { return v.Forgotten }), err
}

// where names the machine of a volume. The record of the volume has the name of a removed machine.
func (a *app) where(ctx context.Context, v record.Volume) string {
	if names := a.named(ctx, v.Machine); names[v.Machine].Name != "" {
		return names.Of(v.Machine)
	}
	return v.Where()
}

// printLeft names the data that stays after a unit is destroyed.
func (a *app) printLeft(ctx context.Context, volumes []record.Volume) {
	for _, v := range volumes {
		a.say("Data stays on %s: %s", a.where(ctx, v), location(v))
	}
}

// location tells where the files of a volume are on its machine.
func location(v record.Volume) string {
	switch {
	case slices.ContainsFunc(v.Users, func(u record.VolumeUser) bool { return unit.Volume{Source: u.Source}.IsFolder() }):
		return path.Join(quadlet.DefaultDataDir, v.Name)
	case strings.Contains(v.Name, "/"):
		return v.Name
	}
	return "podman volume " + v.Name
}
