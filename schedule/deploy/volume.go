package deploy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/composefile"
	"github.com/strakeproject/strake/internal/distinct"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/label"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// MoveVolume is like [api.Client.MoveVolume], which confirms only the units that worked before. It also waits
// for the other launched units of the move, and returns the errors of [Wait]. The result has the old records of
// all volumes that have moved, so it names the unused copies. It is valid beside such an error, too.
func MoveVolume(ctx context.Context, c *api.Client, name, from, to string, report func(step string)) (left []record.Volume, err error) {
	before, err := c.Volumes(ctx)
	if err != nil {
		return nil, err
	}
	m, err := c.RunVolumeMove(ctx, name, from, to, report)
	if err != nil {
		return nil, err
	}
	status, err := c.Status(ctx)
	if err != nil {
		return nil, err
	}
	for _, v := range before {
		isMoved := v.Name == name || slices.ContainsFunc(m.Volumes, func(moved unit.Volume) bool { return moved.Name == v.Name })
		if !isMoved || v.Machine != from || v.Forgotten {
			continue
		}
		if from != to && m.Group.ID == "" { // a pool leaves no unused copy
			left = append(left, v)
		}
		for _, u := range v.Users {
			if m.Batch == "" && !u.Free && !u.Left && !slices.Contains(m.Units, u.Unit) { // no record names the units
				m.Units = append(m.Units, u.Unit)
			}
		}
	}
	unproven := slices.DeleteFunc(m.Units, func(name string) bool {
		return status.Units[name].DesiredState != record.Launched || m.Phase == record.MoveComplete && slices.Contains(m.Keeps, name)
	})
	return left, Wait(ctx, c, unproven, WaitOptions{})
}

// checkCopies names the machines that lack the programs for Copies=. It fails if a unit could not start for that reason.
func (p *Plan) checkCopies(ctx context.Context, client *api.Client, c cluster, changed []record.Unit) (failed error) {
	askers := slices.DeleteFunc(slices.Clone(changed), func(u record.Unit) bool { return u.Options.Copies == 0 || u.DesiredState == record.Inactive })
	if len(askers) == 0 {
		return nil
	}
	o, err := client.Overview(ctx)
	if err != nil {
		return err
	}
	lacking := func(fact string) (names []string) {
		for _, m := range o.Machines {
			if m.Facts[fact] == "" {
				names = append(names, m.Name())
			}
		}
		slices.Sort(names)
		return names
	}
	after, noPool, noRestic := maps.Clone(c.units), lacking(label.PoolFact), lacking(label.ResticFact)
	for _, u := range changed {
		after[u.Name] = u
	}
	layout := layout.New(slices.Collect(maps.Values(after)), o.Machines, c.volumes)
	for _, u := range askers {
		warn := func(key, text string) { p.Warnings = distinct.Append(p.Warnings, p.units[u.Name].warn(key, "", text)) }
		text := poolLacks(o.Machines)
		isStuck, hasData := len(noPool) == len(o.Machines), false
		for _, name := range append(layout.Group(u.Name), u.Name) {
			isStuck = isStuck || slices.Contains(noPool, o.MachineName(layout.Home(name).Machine))
			hasData = hasData || slices.ContainsFunc(after[name].Profile.Volumes, func(v unit.Volume) bool { return !v.ReadOnly })
			mayGetImageVolume := composefile.HasService(after[name].File) && after[name].Hash != c.stored(name).Hash
			hasData = hasData || mayGetImageVolume
			if layout.Home(name).Reason == "" && after[name].Profile.Volumes == nil && !after[name].Profile.Unpinned && len(unit.PossibleData(name, after[name].File)) > 0 {
				warn("Copies", "the data of "+name+" gets no copies, and keeps the group from moving: add Pin=first or Pin=no to that unit")
			}
		}
		switch {
		case isStuck:
			failed = errors.Join(failed, p.units[u.Name].warn("Copies", "", text).asError())
		case !hasData:
			warn("Copies", "Copies= has no effect: neither this unit nor one that is tied to it writes a volume")
		case u.Options.Copies > 1 && (u.Options.MachineID != "" || len(u.Options.MachineMetadata["hostname"]) == 1):
			warn("Copies", "the rules allow only one machine, so there will be no copy: use Prefer=hostname=NAME")
		case noPool != nil:
			warn("Copies", text+", so no copy can be there")
		case u.Options.Copies > len(o.Machines):
			warn("Copies", fmt.Sprintf("the cluster has room for only %d of these copies, one on each machine", len(o.Machines)))
		}
		if noRestic != nil {
			warn("Copies", "restic is missing on "+strings.Join(noRestic, ", ")+", so no backup can be made there")
		}
		if u.Options.Failover > 0 && len(o.Machines) == 2 {
			warn("Failover", "with two machines and no witness, the unit stops when either machine fails")
		}
	}
	return failed
}

// poolLacks says what each machine lacks that can keep no pool.
func poolLacks(machines []record.Machine) string {
	var all []string
	for _, m := range machines {
		if lack := layout.PoolLack(m); lack != "" {
			all = append(all, lack)
		}
	}
	slices.Sort(all)
	return strings.Join(all, "; ")
}
