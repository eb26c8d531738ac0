package deploy

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/releases/proposal"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file compares the units on networks with Driver=overlay with each other.

func (p *Plan) warnAboutNetworks(changed, folder []record.Unit) {
	folder = layout.FewReplicas(folder)
	for _, u := range layout.FewReplicas(changed) {
		p.Warnings = distinct.Append(p.Warnings, p.before.warnAboutNetworks(p.units[u.Name], u, folder)...)
	}
}

// warnAboutNetworks compares a new or changed unit with the other units of its folder and of the cluster.
func (c cluster) warnAboutNetworks(source Unit, u record.Unit, folder []record.Unit) (warnings []Warning) {
	if u.DesiredState == record.Inactive || len(u.Profile.Networks)+len(u.Profile.Shares) == 0 {
		return nil
	}
	inFolder := map[string]bool{}
	for _, other := range folder {
		inFolder[other.Name] = true
	}
	var outside []record.Unit
	for _, name := range slices.Sorted(maps.Keys(c.units)) {
		if !inFolder[name] && !slices.Contains(c.pruned, name) {
			outside = append(outside, c.units[name])
		}
	}
	for _, other := range slices.Concat(folder, layout.FewReplicas(outside)) {
		if other.Name == u.Name || other.DesiredState == record.Inactive {
			continue
		}
		for _, pair := range [][2]record.Unit{{u, other}, {other, u}} {
			for _, link := range pair[1].Profile.Shares {
				if link.Key == "Network" && networkOf(pair[0], link.Name).Overlay {
					warnings = append(warnings, source.warn("Network", "", fmt.Sprintf(
						"%s and %s cannot look up each other, because %[2]s uses the network %[3]s without Driver=overlay", pair[0].Name, pair[1].Name, link.Name)))
				}
			}
		}
		n := sharedOverlay(u, other)
		if name := firstCommon(n.Names, networkOf(other, n.Name).Names); name != "" && !inFolder[other.Name] && unit.Name(u.Name).Prefix() != unit.Name(other.Name).Prefix() {
			warnings = append(warnings, source.warnAt(proposal.PlaceOfName(u.Name, name), fmt.Sprintf(
				"%s also means %s, which is on the network %s but not in the folder: for another application, use another network", name, other.Name, n.Name)))
		}
		for _, link := range u.Profile.Needs {
			if n.Overlay && link.IsRequired() && !other.Global() && slices.Contains(other.Profile.Names, link.Name) {
				t := record.Tie{Unit: u.Name, Other: other.Name, Key: link.Key, Value: link.Source, State: record.TieHolds}
				warnings = append(warnings, source.warn(link.Key, link.Source, t.String()+"; "+t.Advice()))
			}
		}
	}
	return warnings
}

// networkOf returns the named network of a unit, or the zero value.
func networkOf(u record.Unit, name string) unit.Network {
	if i := slices.IndexFunc(u.Profile.Networks, func(n unit.Network) bool { return n.Name == name }); i >= 0 {
		return u.Profile.Networks[i]
	}
	return unit.Network{}
}

// sharedOverlay returns a network of u with Driver=overlay that the other unit is on, or the zero value.
func sharedOverlay(u, other record.Unit) unit.Network {
	for _, n := range u.Profile.Networks {
		if n.Overlay && networkOf(other, n.Name).Overlay {
			return n
		}
	}
	return unit.Network{}
}

// warnAboutOrder is for a unit that starts after another one, which it reaches on any machine.
func (u Unit) warnAboutOrder(next, other record.Unit) []Warning {
	// With a shorter delay, systemd gives up after five starts in ten seconds.
	if next.Profile.Job || next.Profile.RestartDelay > 2*time.Second || !slices.ContainsFunc(next.Profile.After, func(name string) bool { return slices.Contains(other.Profile.Names, name) }) {
		return nil
	}
	return []Warning{u.warn("After", other.Profile.Service, fmt.Sprintf(
		"After= does not wait for %s on another machine: if the program exits without it, set Restart=always and RestartSec=3 in [Service]", other.Name))}
}

func isOverlayDriver(o unit.Option) bool {
	return o.Section == "Network" && o.Name == "Driver" && strings.EqualFold(strings.Trim(o.Value, `"`), "overlay")
}

func firstCommon(a, b []string) string {
	if i := slices.IndexFunc(a, func(name string) bool { return slices.Contains(b, name) }); i >= 0 {
		return a[i]
	}
	return ""
}
