package schedule

import "slices"

// drain moves units from draining machines to open machines that have room. The most
// important units move first. It returns false if no unit has moved.
func (p *planner) drain() (moved bool) {
	var leaving []*colocated
	for i := range p.draining.All {
		for _, c := range slices.Clone(p.colocated(p.nodes[i])) {
			stays := c.notMovable() != nil
			switch {
			case p.nodes[i].State == Evacuating && (stays || c.isPinned()):
				for _, u := range c.units {
					p.evict(u, CodeDraining, "")
				}
				moved = true
			case !stays:
				leaving = append(leaving, c)
			}
		}
	}
	slices.SortFunc(leaving, compareImportance)
	for _, c := range leaving {
		if p.relocate(c.units, p.open, CodeDraining) {
			moved = true
		}
	}
	if moved {
		p.validateChanged()
	}
	return moved
}

// notMovable returns the reason why a group must stay on a draining machine. It returns
// nil if the group may leave.
func (c *colocated) notMovable() *Reason {
	i := slices.IndexFunc(c.units, func(u *unit) bool { return u.NotMovable })
	if i < 0 {
		return nil
	}
	return &Reason{CodeNotMovable, c.units[i].Name}
}

// isPinned reports whether a unit of the group is restricted to one machine.
func (c *colocated) isPinned() bool {
	return slices.ContainsFunc(c.units, func(u *unit) bool { return u.MachineID != "" })
}
