package fleetctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/registry"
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
	return a.recover(ctx, registry.Recovery{Cause: registry.MoveFailover, Volume: v.Name, From: v.Machine}, a.where(ctx, v), c.Machine, c.Yes)
}

type volumeRestoreCmd struct {
	At      string `placeholder:"TIME" xor:"data" help:"Use the last backup up to a time, such as 3h, 22:00 or 2026-03-01."`
	Kept    string `placeholder:"NAME" xor:"data,all" help:"Use kept data from volume list."`
	All     bool   `xor:"all,to" help:"Restore each volume whose machine or pool is lost."`
	To      string `placeholder:"DIR" xor:"to" help:"Only put the files into a folder, on the machine of the data."`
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
	q := registry.Recovery{Cause: registry.MoveRestore, Volume: c.Volume, RestoreOptions: registry.RestoreOptions{At: at, Kept: c.Kept, Dir: c.To}}
	if c.All {
		return c.restoreAll(ctx, a, q)
	}
	var v registry.Volume
	if c.Kept == "" || c.To == "" { // else the volume needs no record
		v, err = a.findVolume(ctx, c.Volume, c.From, "--from")
		if q.From = v.Machine; err != nil {
			return err
		}
	}
	return a.recover(ctx, q, a.where(ctx, v), c.Machine, c.Yes)
}

func (c *volumeRestoreCmd) restoreAll(ctx context.Context, a *app, q registry.Recovery) (failed error) {
	groups, errGroups := a.api.VolumeGroups(ctx)
	volumes, errVolumes := a.volumes(ctx)
	status, err := a.api.Status(ctx)
	if err = cmp.Or(err, errGroups, errVolumes); err != nil {
		return err
	}
	for _, v := range volumes {
		_, isUp := status.Machines[v.Machine]
		_, binds := v.Place()
		switch g := groups.Of(v.Name, v.Machine); {
		case g.ID == "" && !isUp && binds:
			failed = a.fail("Volume %s has no backup, and is only on %s. See: fleetctl volume forget --help", v.Name, a.where(ctx, v))
		case g.ID == "" || g.Volumes[0].Name != v.Name:
		case isUp && g.Fault == "":
			a.say("Volume %s stays as it is: %s has its data", v.Name, a.where(ctx, v))
		default:
			q.Volume, q.From = v.Name, v.Machine
			if err := a.recover(ctx, q, a.where(ctx, v), "", c.Yes); err != nil {
				failed = a.fail("Volume %s: %v", v.Name, err)
			}
		}
	}
	return failed
}

// recover carries out a fail-over or a restore. It asks first if the machine of the data is lost, or if several
// applications share it.
func (a *app) recover(ctx context.Context, q registry.Recovery, from, machine string, isConfirmed bool) error {
	if machine != "" {
		to, err := findMachines(ctx, a, machine)
		if err != nil {
			return err
		}
		q.To = to[0]
	}
	q.DryRun = true
	plan, err := a.api.RecoverVolume(ctx, q, nil)
	status, errStatus := a.api.Status(ctx)
	groups, errGroups := a.api.VolumeGroups(ctx)
	if err = cmp.Or(err, errStatus, errGroups); err != nil {
		return withoutStatus(err)
	}
	g, to := groups.WithID(plan.Group.ID), a.nameColumn(ctx, plan.To)
	_, isUp := status.Machines[plan.From]
	if h := g.Holder(plan.To); q.Cause == registry.MoveFailover && h != nil {
		a.note("The copy on %s is from %s (%s). Later writes stay behind on %s.", to, localTime(h.Time), h.Describe(time.Now()), from)
	}
	volumes, err := a.volumes(ctx)
	if err != nil {
		return err
	}
	applications := map[string]bool{}
	for _, v := range volumes {
		if q.Dir == "" && v.Machine == g.Machine && g.Has(v.Name) && v.Application != "" {
			applications[v.Application] = true
		}
	}
	if len(applications) > 1 {
		a.note("This replaces the data of the applications %s, which are one group.", strings.Join(slices.Sorted(maps.Keys(applications)), " and "))
	}
	mayRun := !isUp && g.Failover == 0
	if mayRun {
		a.note("%s must be off, until it can reach the cluster again. If it runs behind a broken link, volume %s gets two writers.", from, q.Volume)
	}
	dropsCopy := q.Cause == registry.MoveRestore && q.Dir == "" && (!isUp || g.Fault != "") && slices.ContainsFunc(g.Holders, func(h registry.Holder) bool {
		_, isUp := status.Machines[h.Machine]
		return isUp && !h.Filling
	})
	if dropsCopy {
		a.note("This also replaces the copies of volume %s, which may be newer: %s. See: fleetctl volume failover --help", q.Volume, a.copiesColumn(ctx, g))
	}
	if (mayRun || dropsCopy || len(applications) > 1 || q.Cause == registry.MoveFailover) && !isConfirmed && !terminal.Confirm(ctx, a.in, a.err) {
		return errors.New("nothing has changed. To go on, add --yes")
	}
	q.DryRun, q.To = false, plan.To
	m, err := a.api.RecoverVolume(ctx, q, func(step string) {
		if !strings.Contains(step, ": failed: ") { // the error tells that
			a.note("%s", step)
		}
	})
	origin := cmp.Or(q.Kept, localTime(m.Group.Time))
	switch {
	case err != nil:
		return withoutStatus(err)
	case q.Dir != "":
		a.say("The files from %s are in %s on %s, in a folder for each volume", origin, q.Dir, to)
	default:
		a.say("Volume %s is on %s, with the data from %s", q.Volume, to, origin)
		if q.Cause == registry.MoveRestore {
			a.warnAboutLaterVersions(ctx, m)
		}
	}
	return nil
}

// warnAboutLaterVersions names the units of a restore that may do again what it was meant to undo.
func (a *app) warnAboutLaterVersions(ctx context.Context, m registry.Move) {
	events, err := a.api.Events(ctx, m.Group.Time)
	if err != nil {
		a.note("WARNING: cannot tell whether the units are newer than this data: %v", err)
	}
	for _, name := range m.Units {
		if slices.ContainsFunc(events, func(e registry.Event) bool { return e.Kind == registry.EventRollout && e.Unit == name && !e.Problem }) {
			a.note("WARNING: %s has changed since then, and runs on this data now. If that version did the damage, apply the old one, and restore again.", name)
		}
	}
}

func localTime(t time.Time) string { return t.Local().Format(time.DateTime + " MST") }

// copiesColumn lists the holders of a group.
func (a *app) copiesColumn(ctx context.Context, g registry.VolumeGroup) string {
	var all []string
	for _, h := range g.Holders {
		all = append(all, fmt.Sprintf("%s (%s)", a.nameColumn(ctx, h.Machine), h.Describe(time.Now())))
	}
	return strings.Join(all, ", ")
}

// printKept prints a table of the kept data, if there is any.
func (a *app) printKept(ctx context.Context, groups registry.VolumeGroups) {
	var rows []registry.KeptData
	for _, g := range groups {
		rows = append(rows, g.Kept...)
	}
	if rows == nil {
		return
	}
	slices.SortFunc(rows, func(a, b registry.KeptData) int { return a.Time.Compare(b.Time) })
	a.say("")
	printTable(ctx, a.out, tableFlags{}, []string{"kept", "host", "since", "volumes", "content"}, map[string]column[registry.KeptData]{
		"kept":    func(_ context.Context, k registry.KeptData) string { return k.Name },
		"host":    func(ctx context.Context, k registry.KeptData) string { return a.nameColumn(ctx, k.Machine) },
		"since":   func(_ context.Context, k registry.KeptData) string { return localTime(k.Time) },
		"volumes": func(_ context.Context, k registry.KeptData) string { return strings.Join(k.Volumes, ",") },
		"content": func(_ context.Context, k registry.KeptData) string {
			switch {
			case k.Snapshot == "":
				return "not found so far"
			case k.LostAfter.IsZero():
				return "former data"
			}
			return "with the writes after " + localTime(k.LostAfter)
		},
	}, rows)
}
