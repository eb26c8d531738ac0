package proposal

import (
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file refuses what the machines of the cluster cannot do.

// checkMachinesServe refuses a route that the machines do not serve, or whose target their settings rule out.
func checkMachinesServe(o *outcome) {
	unable := slices.IndexFunc(o.Machines, func(m record.Machine) bool { return m.Facts[label.ServicesFact] == "" })
	hasPrivatePorts := len(o.Machines) == 0 || slices.ContainsFunc(o.Machines, func(m record.Machine) bool {
		return m.Facts[traffic.NoPrivatePortsFact] == ""
	})
	for _, u := range o.changed {
		private := slices.IndexFunc(u.Options.Routes, func(r unit.Route) bool { return r.Private || losesTarget(u, r, o.Machines) })
		switch {
		case u.Options.Routes == nil:
		case unable >= 0:
			at := placeOf(u, u.Options.Routes[0])
			o.refuse(at, "%s is not possible: %s serves no addresses: all machines must run the program strake", at.Keys[0], o.Machines[unable].Name())
		case private >= 0 && !hasPrivatePorts:
			at := placeOf(u, u.Options.Routes[private])
			const text = "%s needs a port that is published on all addresses, because %s in /etc/strake.yaml rules out private ports: write 0.0.0.0: before the port"
			o.refuse(at, text, at.Keys[0], o.Machines[0].Facts[traffic.NoPrivatePortsFact])
		}
	}
}

// losesTarget reports whether the machines would reach the target of a route only at a port that stays private.
func losesTarget(u record.Unit, r unit.Route, machines []record.Machine) bool {
	isTarget := func(p unit.ContainerPort) bool { return p.OnMachine() == unit.Port{Number: r.Target} }
	talksInPublic := func(m record.Machine) bool { return sockets.IsPublic(m.PublicIP) }
	return slices.ContainsFunc(u.Options.PrivatePorts, isTarget) && slices.ContainsFunc(machines, talksInPublic)
}

// checkPools names the machines that lack the programs for Copies=. It refuses a unit that could not start for that reason.
func checkPools(o *outcome) {
	askers := slices.DeleteFunc(slices.Clone(o.changed), func(u record.Unit) bool { return u.Options.Copies == 0 || u.DesiredState == record.Inactive })
	if len(askers) == 0 {
		return
	}
	noPool, noRestic := o.lacking(label.PoolFact), o.lacking(label.ResticFact)
	after := release.ByName(o.after)
	l := layout.New(slices.Collect(maps.Values(after)), o.Machines, o.Volumes)
	for _, u := range askers {
		at := lineOf(u, "Copies", "")
		isStuck := len(noPool) == len(o.Machines)
		hasData := false
		for _, name := range append(l.Group(u.Name), u.Name) {
			member := after[name]
			isStuck = isStuck || slices.Contains(noPool, l.MachineName(l.Home(name).Machine))
			mayGetImageVolume := composefile.HasService(member.File) && member.Hash != o.Units[name].Hash
			hasData = hasData || mayGetImageVolume || slices.ContainsFunc(member.Profile.Volumes, func(v unit.Volume) bool { return !v.ReadOnly })
			isLoose := l.Home(name).Reason == "" && member.Profile.Volumes == nil && !member.Profile.Unpinned
			if isLoose && len(stored.PossibleData(name, member.File)) > 0 {
				o.note(at, "the data of %s gets no copies, and keeps the group from moving: add Pin=first or Pin=no to that unit", name)
			}
		}
		switch {
		case isStuck:
			o.refuse(at, "%s", poolLacks(o.Machines))
		case !hasData:
			o.note(at, "Copies= has no effect: neither this unit nor one that is tied to it writes a volume")
		case u.Options.Copies > 1 && (u.Options.MachineID != "" || len(u.Options.MachineMetadata["hostname"]) == 1):
			o.note(at, "the rules allow only one machine, so there will be no copy: use Prefer=hostname=NAME")
		case noPool != nil:
			o.note(at, "%s, so no copy can be there", poolLacks(o.Machines))
		case u.Options.Copies > len(o.Machines):
			o.note(at, "the cluster has room for only %d of these copies, one on each machine", len(o.Machines))
		}
		if noRestic != nil {
			o.note(at, "restic is missing on %s, so no backup can be made there", strings.Join(noRestic, ", "))
		}
		if u.Options.Failover > 0 && len(o.Machines) == 2 {
			o.note(lineOf(u, "Failover", ""), "with two machines and no witness, the unit stops when either machine fails")
		}
	}
}

// lacking returns the sorted names of the machines without a fact.
func (o *outcome) lacking(fact string) (names []string) {
	for _, m := range o.Machines {
		if m.Facts[fact] == "" {
			names = append(names, m.Name())
		}
	}
	slices.Sort(names)
	return names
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

// checkTies refuses a Compose service that a rule parts from a service that it needs. It names each other tie that
// does not hold.
func checkTies(o *outcome) {
	l := layout.New(layout.FewReplicas(o.Put), o.Machines, nil)
	for _, t := range l.Ties {
		switch {
		case t.State == record.TieBroken && composefile.HasService(l.Members[t.Unit].File):
			at := Place{Unit: t.Unit, Keys: []string{"DependsOn"}, Value: t.Other}
			o.refuse(at, "it cannot work without %s, but %s: remove that rule, or give their network driver: overlay", t.Other, t.Reason)
			return
		case t.State != record.TieHolds:
			o.note(Place{Unit: t.Unit, Keys: []string{t.Key}, Value: t.Value}, "%s", t)
		}
	}
}
