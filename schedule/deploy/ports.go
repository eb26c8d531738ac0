package deploy

import (
	"context"
	"fmt"
	"slices"

	"github.com/strakeproject/strake/internal/sockets"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file has the safe defaults of ports, see defaults.go.

// keepPortsPrivate closes the ports of databases and sites at public addresses. It does not ask whether the cluster has
// such an address: the unit may later move to a new machine. See notePrivatePorts for its note.
func keepPortsPrivate(next, _ record.Unit) safeDefault {
	f, err := withOption(next.File, "PrivatePorts", "yes")
	if err != nil {
		return safeDefault{}
	}
	name := next.Name
	if unit.Name(name).IsTemplate() { // its ports may depend on the instance
		name = instanceName(name, 1)
	}
	o, _, _ := unit.ParseOptions(name, f) // an invalid instance has no ports
	if !keepsPorts(o) {
		return safeDefault{}
	}
	return safeDefault{value: "yes"}
}

func keepsPorts(o unit.Options) bool {
	return o.PrivatePorts != nil || slices.ContainsFunc(o.Routes, func(r unit.Route) bool { return r.Inner })
}

// notePrivatePorts names the ports that the next file closes at the public addresses of the machines.
func (u Unit) notePrivatePorts(next, stored record.Unit, machines []record.Machine) (notes []Warning) {
	if !traffic.HasPublic(machines) {
		return nil
	}
	balanced := map[unit.Port]bool{} // the ports of the machine behind an inner port
	for _, r := range next.Options.Routes {
		if !r.Inner {
			continue
		}
		balanced[unit.Port{Number: r.Target}] = next.Profile.Compose.IsSet()
		wasInner := slices.ContainsFunc(stored.Options.Routes, func(old unit.Route) bool { return old.Inner && old.Frontend == r.Frontend })
		if !wasInner {
			text := fmt.Sprintf("port %d of all machines stays private on a public address: to open it, name its clients in the option AllowFrom, or set that to all", r.Port)
			notes = append(notes, u.warn("Expose", fmt.Sprint(r.Port), text))
		}
	}
	for _, p := range next.Options.PrivatePorts {
		if balanced[p.OnMachine()] || slices.Contains(stored.Options.PrivatePorts, p) {
			continue
		}
		name := p.OnMachine()
		opened := fmt.Sprint(p.Published, ":", p.Port)
		if name.Number == 0 {
			name = p.Port
			opened = fmt.Sprint("0.0.0.0::", p.Port)
		}
		text := fmt.Sprintf("port %s stays private on a public address: to open it to the Internet, write %s", name, opened)
		notes = append(notes, u.warn("PublishPort", fmt.Sprint(name.Number), text))
	}
	return notes
}

// askAboutPrivatePorts is notePrivatePorts for ReadUnit.
func (u Unit) askAboutPrivatePorts(ctx context.Context, c *api.Client, f *unit.File, stored record.Unit) ([]Warning, error) {
	next, err := record.Unit{Name: u.Name}.WithFile(f)
	if err != nil || !keepsPorts(next.Options) {
		return nil, err
	}
	all, err := c.Machines(ctx)
	if err != nil {
		return nil, fmt.Errorf("list machines: %w", err)
	}
	var machines []record.Machine
	for _, m := range all {
		machines = append(machines, m.Stored())
	}
	return u.notePrivatePorts(next, stored, machines), nil
}

// losesTarget reports whether the machines would reach the target of a route only at a port that stays private.
func losesTarget(u record.Unit, r unit.Route, machines []record.Machine) bool {
	isTarget := func(p unit.ContainerPort) bool { return p.OnMachine() == unit.Port{Number: r.Target} }
	talksInPublic := func(m record.Machine) bool { return sockets.IsPublic(m.PublicIP) }
	return slices.ContainsFunc(u.Options.PrivatePorts, isTarget) && slices.ContainsFunc(machines, talksInPublic)
}

// admitOwn closes the private ports of a container to the containers of other applications.
func admitOwn(next, stored record.Unit) safeDefault {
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
func hasPrivatePorts(u record.Unit) bool {
	suffix := unit.Name(u.Name).Suffix()
	isRoutePrivate := func(r unit.Route) bool { return r.Private }
	switch {
	case suffix != ".container" && suffix != ".pod", usesHostNetwork(u):
		return false
	case slices.ContainsFunc(u.Profile.Ports, unit.ContainerPort.IsPrivate), slices.ContainsFunc(u.Options.Routes, isRoutePrivate):
		return true
	case u.Options.PrivatePorts != nil:
		return true
	case u.Profile.Job: // it serves no port, and a new line would run it again
		return false
	case u.Profile.Compose.IsSet():
		return slices.ContainsFunc(u.Profile.Networks, func(n unit.Network) bool { return n.Overlay })
	}
	return true // each port on which it listens
}
