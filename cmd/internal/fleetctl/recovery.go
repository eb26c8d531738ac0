package fleetctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
)

type volumeFailoverCmd struct {
	From    string `placeholder:"NAME" help:"Host name or ID in volume list, if several machines have the volume."`
	Yes     bool   `short:"y" help:"Do not ask. You confirm that the old machine is off."`
	Volume  string `arg:"" help:"Name from volume list."`
	Machine string `arg:"" optional:"" help:"Machine with a copy. Default: the one with the best copy."`
}

// Run shows what a fail-over loses, asks, and waits for it.
func (c *volumeFailoverCmd) Run(ctx context.Context, a *app) error {
	v, err := a.findVolume(ctx, c.Volume, c.From, "--from")
	if err != nil {
		return err
	}
	return a.recover(ctx, record.Recovery{Cause: record.MoveFailover, Volume: v.Name, From: v.Machine}, c.Machine, c.Yes)
}

type volumeRestoreCmd struct {
	At      string `placeholder:"TIME" xor:"data" help:"Use the last backup up to a time, such as 3h, 22:00 or 2026-03-01."`
	Kept    string `placeholder:"NAME" xor:"data,all" help:"Use kept data from volume list."`
	All     bool   `xor:"all,to" help:"Restore each volume whose machine or pool is lost."`
	Partial bool   `xor:"all" help:"Go on if some files of the backup are missing or damaged."`
	To      string `placeholder:"DIR" xor:"to" help:"Only put the files into a folder, on the machine of the data if it is up."`
	From    string `placeholder:"NAME" help:"Host name or ID in volume list, if several machines have the volume."`
	Yes     bool   `short:"y" help:"Do not ask. You confirm that a lost machine is off."`
	Volume  string `arg:"" optional:"" help:"Name from volume list. All volumes of its group go with it."`
	Machine string `arg:"" optional:"" help:"Machine for the data. Default: the present one if it is up."`
}

// Run restores one group, or all lost ones.
func (c *volumeRestoreCmd) Run(ctx context.Context, a *app) error {
	at, err := api.ParseSince(c.At, time.Now())
	if c.All == (c.Volume != "") {
		err = errors.New("give either a volume or --all")
	}
	if err != nil {
		return exitCode(usageError(err))
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	q := record.Recovery{Cause: record.MoveRestore, Volume: c.Volume, RestoreOptions: record.RestoreOptions{At: at, Kept: c.Kept, Dir: c.To, Partial: c.Partial}}
	if c.All {
		return c.restoreAll(ctx, a, at)
	}
	volumes, err := a.api.Volumes(ctx)
	if err != nil {
		return err
	}
	hasRecord := slices.ContainsFunc(volumes, func(v record.Volume) bool { return v.Name == c.Volume && !v.Forgotten })
	if c.To == "" || c.Kept == "" && (hasRecord || c.From != "") { // kept data and backups outlast the record
		v, err := a.findVolume(ctx, c.Volume, c.From, "--from")
		if err != nil {
			return err
		}
		q.From = v.Machine
	}
	return a.recover(ctx, q, c.Machine, c.Yes)
}

func (c *volumeRestoreCmd) restoreAll(ctx context.Context, a *app, at time.Time) (failed error) {
	for r, err := range deploy.RestoreAll(ctx, a.api, at, a.recoverOptions(ctx, c.Yes)) {
		switch v := r.Volume; {
		case v.Name == "":
			return err
		case errors.Is(err, deploy.ErrNoBackup):
			failed = a.fail("Volume %s has no backup, and is only on %s. See: fleetctl volume forget --help", v.Name, a.where(ctx, v))
		case err != nil:
			failed = a.fail("Volume %s: %v", v.Name, explainRecovery(err))
		case r.Intact:
			a.say("Volume %s stays as it is: %s has its data", v.Name, a.where(ctx, v))
		default:
			a.printRecovery(ctx, r)
		}
	}
	return failed
}

// recover carries out a fail-over or a restore.
func (a *app) recover(ctx context.Context, q record.Recovery, machine string, hasYesFlag bool) error {
	if machine != "" {
		to, err := findMachines(ctx, a, machine)
		if err != nil {
			return err
		}
		q.To = to[0]
	}
	r, err := deploy.Recover(ctx, a.api, q, a.recoverOptions(ctx, hasYesFlag))
	if err != nil {
		return explainRecovery(err)
	}
	a.printRecovery(ctx, r)
	return nil
}

func explainRecovery(err error) error {
	if errors.Is(err, deploy.ErrRisky) {
		return terminal.ErrNotConfirmed
	}
	return withoutStatus(err)
}

// recoverOptions print the risks and the progress, and ask the user.
func (a *app) recoverOptions(ctx context.Context, hasYesFlag bool) deploy.RecoverOptions {
	return deploy.RecoverOptions{
		Accept: func(plan deploy.VolumeRecovery) bool {
			for _, risk := range plan.Move.Risks {
				a.printRisk(ctx, plan, risk)
			}
			if m := plan.Move; m.Cause == record.MoveRestore && m.Group.Undo == nil {
				a.note("This replaces the data of %s with %s. The application loses all later writes.", restoredVolumes(plan), describeOrigin(m.Group.RestoreOptions))
			}
			return a.ask(ctx, hasYesFlag) == nil
		},
		Report: func(step string) {
			a.onInterrupt = "Interrupted. The cluster goes on with what it has begun. For the result, see: fleetctl events"
			a.note("%s", step)
		},
	}
}

// restoredVolumes names the volumes whose files a restore replaces.
func restoredVolumes(plan deploy.VolumeRecovery) string {
	names := []string{plan.Volume.Name}
	for _, v := range plan.Move.Volumes {
		if !slices.Contains(plan.Move.Skipped, v.Name) {
			names = distinct.Append(names, v.Name)
		}
	}
	return strings.Join(names, ", ")
}

func describeOrigin(o record.RestoreOptions) string {
	switch {
	case o.Kept != "":
		return "the kept data " + o.Kept
	case !o.At.IsZero():
		return "the last backup up to " + localTime(o.At)
	}
	return "the last backup"
}

func (a *app) printRisk(ctx context.Context, plan deploy.VolumeRecovery, risk record.Risk) {
	v := plan.Volume
	from := a.where(ctx, v)
	switch risk.Kind {
	case record.RiskLostWrites:
		for _, h := range risk.Copies {
			a.note("The copy on %s is from %s (%s). Later writes stay behind on %s.", a.nameColumn(ctx, h.Machine), localTime(h.Time), h.Describe(time.Now()), from)
		}
	case record.RiskSharedData:
		a.note("This replaces the data of the applications %s, which are one group.", strings.Join(risk.Applications, " and "))
	case record.RiskTwoWriters:
		a.note("%s must be off, until it can reach the cluster again. If it runs behind a broken link, volume %s gets two writers.", from, v.Name)
	case record.RiskNoBackup:
		a.note("These volumes get no backups, so their units go on without their data: %s", strings.Join(risk.Volumes, ", "))
	case record.RiskNewerCopies:
		a.note("This also replaces the copies of volume %s, which are newer: %s. See: fleetctl volume failover --help", v.Name, a.copiesColumn(ctx, risk.Copies))
	case record.RiskOlderPoint:
		a.note("Volume %s has newer data within reach:", v.Name)
		for _, p := range risk.Newer {
			a.note("  %s: %s", p.Describe(a.namer(ctx)), p.Command(a.namer(ctx)))
		}
	case record.RiskNewerData:
		a.note("This data is newer than the program: release %d of %s has run on it, and the files of release %d run now.", risk.Written, strings.Join(risk.Applications, ", "), risk.Running)
	case record.RiskDowngrade:
		for _, name := range risk.Units {
			a.noteDowngrade(name)
		}
	case record.RiskUndo:
		a.note("Volume %s goes back to %s. The application loses its later writes, which remain only in kept data.", v.Name, localTime(plan.Move.Group.Time))
		for _, other := range plan.Move.Volumes {
			if other.Name != v.Name && !slices.Contains(plan.Move.Skipped, other.Name) {
				a.note("  volume %s goes back with it", other.Name)
			}
		}
		a.printUndoneUnits(plan.Move.Group.Undo)
	default:
		a.note("This has the risk %q. A newer fleetctl explains it.", risk.Kind)
	}
}

func (a *app) printRecovery(ctx context.Context, r deploy.VolumeRecovery) {
	data := r.Move.Group
	origin := cmp.Or(data.Kept, localTime(data.Time))
	to := a.nameColumn(ctx, r.Move.To)
	if data.Lost != "" {
		a.note("WARNING: the restore lacks %s. The parts of a damaged file are in NAME.damaged.", data.Lost)
	}
	if data.Dir != "" {
		a.say("The files from %s are in %s on %s, in a folder for each volume", origin, data.Dir, to)
		return
	}
	a.say("Volume %s is on %s, with the data from %s", r.Volume.Name, to, origin)
	if r.Move.Emptied() == nil {
		for _, name := range r.Move.Skipped {
			a.say("Volume %s keeps its present files, because that data lacks it", name)
		}
	}
	if data.ID == "" && r.Move.From == r.Move.To {
		a.say("The former files stay beside it, in a folder whose name ends with .kept-1 or a later number")
	}
	if r.NewerErr != nil {
		a.note("WARNING: cannot tell whether the units are newer than this data: %v", r.NewerErr)
	}
	for _, name := range r.Newer {
		a.note("WARNING: %s has changed since then, and runs on this data now. If that version did the damage, apply the old one and restore again, or see: fleetctl volume undo --help", name)
	}
}

func localTime(t time.Time) string { return t.Local().Format(time.DateTime + " MST") }

// copiesColumn lists the holders of a group.
func (a *app) copiesColumn(ctx context.Context, holders []record.Holder) string {
	var all []string
	for _, h := range holders {
		all = append(all, fmt.Sprintf("%s (%s)", a.nameColumn(ctx, h.Machine), h.Describe(time.Now())))
	}
	return strings.Join(all, ", ")
}

// printKept prints a table of the kept data, if there is any. The data of a group is in the order of its records.
func (a *app) printKept(ctx context.Context, groups record.VolumeGroups, sizes record.Sizes) {
	var rows []record.KeptData
	for _, g := range groups {
		rows = append(rows, g.Kept...)
	}
	if rows == nil {
		return
	}
	a.say("")
	printTable(ctx, a.out, tableFlags{}, []string{"kept", "host", "since", "volumes", "size", "content"}, map[string]column[record.KeptData]{
		"kept":    func(_ context.Context, k record.KeptData) string { return k.Name },
		"host":    func(ctx context.Context, k record.KeptData) string { return a.nameColumn(ctx, k.Machine) },
		"since":   func(_ context.Context, k record.KeptData) string { return localTime(k.Time) },
		"volumes": func(_ context.Context, k record.KeptData) string { return strings.Join(k.Volumes, ",") },
		"size":    func(_ context.Context, k record.KeptData) string { return sizeColumn(sizes, k.Files()) },
		"content": func(_ context.Context, k record.KeptData) string {
			switch {
			case k.Update != nil:
				return "from before an update, until " + localTime(k.Update.Expires)
			case k.Snapshot == "":
				return "not found so far"
			case k.ReplacedBy != "":
				return "replaced by the data of " + string(k.ReplacedBy)
			case k.LostAfter.IsZero():
				return "former data"
			}
			return "with the writes after " + localTime(k.LostAfter)
		},
	}, rows)
}
