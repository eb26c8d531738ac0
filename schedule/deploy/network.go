package deploy

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/distinct"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file checks the units on networks with Driver=overlay against each other.

func (p *Plan) checkNetworks(c cluster, changed, folder []record.Unit) error {
	for _, u := range changed {
		warnings, err := c.checkNetworks(p.units[u.Name], u, folder)
		if p.Warnings = distinct.Append(p.Warnings, warnings...); err != nil {
			return err
		}
	}
	return nil
}

// checkNetworks compares a new or changed unit with the other units of its folder and of the cluster.
// It refuses a name for which a container could get the address of another application.
func (c cluster) checkNetworks(source Unit, u record.Unit, folder []record.Unit) (warnings []Warning, err error) {
	if u.DesiredState == record.Inactive || len(u.Profile.Networks)+len(u.Profile.Shares) == 0 {
		return nil, nil
	}
	others, inFolder := slices.Clone(folder), map[string]bool{}
	for _, other := range folder {
		inFolder[other.Name] = true
	}
	for _, name := range slices.Sorted(maps.Keys(c.units)) {
		if !inFolder[name] && !slices.Contains(c.pruned, name) {
			others = append(others, c.units[name])
		}
	}
	for _, other := range others {
		if other.Name == u.Name || other.DesiredState == record.Inactive {
			continue
		}
		const advice = "%s is the name of the container of %s, and Podman would also give it to the network %s, where it means %s: rename that container, and add NetworkAlias=%[1]s"
		if name, network := leak(u, other); name != "" {
			return nil, source.warnAtName(name, fmt.Sprintf(advice, name, u.Name, network, other.Name)).asError()
		}
		if name, network := leak(other, u); name != "" {
			return nil, source.warnAtName(name, fmt.Sprintf(advice, name, other.Name, network, u.Name)).asError()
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
			warnings = append(warnings, source.warnAtName(name, fmt.Sprintf(
				"%s also means %s, which is on the network %s but not in the folder: for another application, use another network", name, other.Name, n.Name)))
		}
		for _, link := range u.Profile.Needs {
			if n.Overlay && link.IsRequired() && !other.Global() && slices.Contains(other.Profile.Names, link.Name) {
				t := record.Tie{Unit: u.Name, Other: other.Name, Key: link.Key, Value: link.Source, State: record.TieHolds}
				warnings = append(warnings, source.warn(link.Key, link.Source, t.String()+"; "+t.Advice()))
			}
		}
	}
	return warnings, nil
}

// leak returns a name of one unit that would hide the same name of the other unit, and the network of the latter.
func leak(from, to record.Unit) (name, network string) {
	for _, n := range from.Profile.Networks {
		for _, m := range to.Profile.Networks {
			if name := firstCommon(n.Exposed, m.Names); name != "" && (n.Overlay || m.Overlay) && networkOf(from, m.Name).Name == "" {
				return name, m.Name
			}
		}
	}
	return "", ""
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

// warnAtName returns a warning for the line that gives a container a name.
func (u Unit) warnAtName(name, text string) Warning {
	for _, key := range []string{"NetworkAlias", "ContainerName", "PodName", "HostName", "Network", "PodmanArgs"} {
		if w := u.warn(key, name, text); w.Line > 0 {
			return w
		}
	}
	return u.warn("", "", text)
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
