package deploy

import (
	"context"
	"fmt"
	"slices"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file says which ports of a unit clients can reach.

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
func (u Unit) askAboutPrivatePorts(ctx context.Context, c *api.Client, stored record.Unit) ([]Warning, error) {
	next, err := record.Unit{Name: u.Name}.WithFile(u.File)
	if err != nil || next.Options.PrivatePorts == nil && next.Options.Routes == nil {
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
