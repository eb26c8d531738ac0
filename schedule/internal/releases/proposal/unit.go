package proposal

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file has the checks of the units themselves: their number, their applications and their names in networks.

func checkSize(o *outcome) {
	names := map[string]bool{}
	for _, u := range o.after {
		if o.Application != "" && release.IsMember(u, o.Application) {
			names[u.Name] = true
		}
	}
	if len(names) > record.MaxReleaseUnits {
		o.refuse(Place{}, "the application would have %d units, and the limit is %d", len(names), record.MaxReleaseUnits)
	}
}

// checkApplications refuses to replace a unit of another application, unless the proposal takes that unit.
func checkApplications(o *outcome) {
	isTaken := map[string]bool{}
	for _, u := range o.Put {
		isTaken[u.Name] = u.OwnApplication != ""
	}
	for _, u := range o.Put {
		template := unit.Name(u.Name).Template()
		versions := slices.Concat(o.before[u.Name], o.before[template])
		if len(versions) == 0 {
			continue
		}
		present := versions[0].Application
		followsTemplate := isTaken[template] && o.Units[u.Name].OwnApplication == ""
		at := Place{Unit: u.Name}
		switch {
		case present == u.Application:
		case o.Kind == WayBack && o.before[u.Name] != nil:
			o.refuseClaim(at, "", "the unit no longer belongs to "+string(u.Application), "destroy it first, or apply a folder")
		case present != "" && !isTaken[u.Name] && !followsTemplate:
			reason := fmt.Sprintf("the unit belongs to the application %s, and %s would replace it", present, o.describeSender())
			o.refuseClaim(at, "", reason, "rename the file; if both are one application, "+setName+" %s", present)
		}
	}
}

// checkLevel refuses an option that some machines would ignore.
func checkLevel(o *outcome) {
	for _, u := range o.changed {
		if e, ok := errors.AsType[*unit.OptionError](unit.CheckLevel(u.File, o.Level)); ok {
			o.refuse(lineOf(u, e.Key, ""), "%s", e.Reason)
		}
	}
}

// checkNetworkNames refuses a name for which a container could get the address of another application. Podman gives
// the name of a container to all its networks, and so to the other networks of its neighbours.
func checkNetworkNames(o *outcome) {
	type member struct {
		*record.Unit
		network unit.Network
	}
	exposing, named := map[string][]member{}, map[string][]member{}
	for i, u := range o.after {
		for _, n := range u.Profile.Networks {
			if u.DesiredState == record.Inactive {
				continue
			}
			for _, name := range n.Exposed {
				exposing[name] = append(exposing[name], member{&o.after[i], n})
			}
			for _, name := range n.Names {
				named[name] = append(named[name], member{&o.after[i], n})
			}
		}
	}
	isOpen := map[string]bool{} // the changed units without a refusal
	for _, u := range o.changed {
		isOpen[u.Name] = true
	}
	for _, name := range sortedNames(exposing) {
		for _, from := range exposing[name] {
			for _, to := range named[name] {
				isNeighbour := slices.ContainsFunc(from.Profile.Networks, func(n unit.Network) bool { return n.Name == to.network.Name })
				spansMachines := from.network.Overlay || to.network.Overlay
				if from.Name == to.Name || isNeighbour || !spansMachines {
					continue
				}
				blamed := from.Name
				if !isOpen[blamed] {
					blamed = to.Name
				}
				if isOpen[blamed] {
					isOpen[blamed] = false
					const text = "%s is the name of the container of %s, and Podman would also give it to the network %s, where it means %s: rename that container, and add NetworkAlias=%[1]s"
					o.refuse(PlaceOfName(blamed, name), text, name, from.Name, to.network.Name, to.Name)
				}
			}
		}
	}
}

// PlaceOfName returns the line that gives a container a name.
func PlaceOfName(unitName, name string) Place {
	return Place{Unit: unitName, Keys: []string{"NetworkAlias", "ContainerName", "PodName", "HostName", "Network", "PodmanArgs"}, Value: name}
}

func sortedNames[T any](byName map[string]T) []string { return slices.Sorted(maps.Keys(byName)) }
