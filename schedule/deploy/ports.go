package deploy

import (
	"slices"

	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// This file has the safe defaults of ports, see defaults.go.

// admitOwn closes the private ports of a container to the containers of other applications.
func admitOwn(next, stored registry.Unit) safeDefault {
	if !hasPrivatePorts(next) {
		return safeDefault{}
	}
	d := safeDefault{value: unit.AdmitOwn}
	if stored.Name != "" {
		d.note = "its private ports now admit only the machines, and the containers of its application and its networks: " +
			"for other applications, list their names in the option Admit, or set it to all"
	}
	return d
}

// hasPrivatePorts reports whether containers on other networks or machines reach ports that a unit does not publish.
func hasPrivatePorts(u registry.Unit) bool {
	suffix := unit.Name(u.Name).Suffix()
	isRoutePrivate := func(r unit.Route) bool { return r.Private }
	switch {
	case suffix != ".container" && suffix != ".pod", usesHostNetwork(u):
		return false
	case slices.ContainsFunc(u.Profile.Ports, unit.ContainerPort.IsPrivate), slices.ContainsFunc(u.Options.Routes, isRoutePrivate):
		return true
	case u.Profile.Job: // it serves no port, and a new line would run it again
		return false
	case u.Profile.Compose.IsSet():
		return slices.ContainsFunc(u.Profile.Networks, func(n unit.Network) bool { return n.Overlay })
	}
	return true // each port on which it listens
}
