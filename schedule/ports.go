package schedule

import (
	"math"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/placement/nodeset"
)

// reservedPorts yields the ports that a unit reserves on its machine: Ports and Given.
func (u *Unit) reservedPorts(yield func(Port) bool) {
	for i, p := range u.Ports {
		if !slices.Contains(u.Ports[:i], p) && !yield(p) {
			return
		}
	}
	for _, n := range u.Given {
		if !yield(Port{n, false}) || !yield(Port{n, true}) {
			return
		}
	}
}

// sharesPort reports whether two units have a port in common.
func (u *Unit) sharesPort(v *Unit) bool {
	for p := range u.reservedPorts {
		for q := range v.reservedPorts {
			if p == q {
				return true
			}
		}
	}
	return false
}

// takenPorts returns those of the unit's Ports that are in use on one of the nodes.
func (u *unit) takenPorts(t nodeset.PortTable, nodes []*node) (taken []string) {
	for _, p := range u.Ports {
		isTaken := func(nd *node) bool { return t[nodeset.Port(p)].On(nd.index) > 0 }
		if slices.ContainsFunc(nodes, isTaken) && !slices.Contains(taken, p.String()) {
			taken = append(taken, p.String())
		}
	}
	return taken
}

// rangeSize returns the number of ports in the machine's range.
func (m *Machine) rangeSize() int { return nodeset.PortRange(m.PortRange).Size() }

// rangeUse returns how many ports of the machine's range a unit needs.
func (m *Machine) rangeUse(u *Unit) int {
	n := u.DynamicPorts
	for i, p := range u.Ports {
		if nodeset.PortRange(m.PortRange).Has(p.Number) && !slices.Contains(u.Ports[:i], p) {
			n++
		}
	}
	return n
}

// countPorts reserves the ports of a unit on a node. If n is -1, it frees the ports.
func (u *unit) countPorts(t nodeset.PortTable, nd *node, n int) {
	for p := range u.reservedPorts {
		t.Add(nodeset.Port(p), nd.index, n)
	}
	nd.rangeUsed += n * nd.rangeUse(u.Unit)
	nd.dynamicPorts += n * u.DynamicPorts
}

// rangeShortage returns how many ports a node lacks in its PortRange if the joining units
// are added. The result is negative if ports remain free, or if no unit has DynamicPorts.
func (nd *node) rangeShortage(joining []*unit) int {
	used, dynamic := nd.rangeUsed, nd.dynamicPorts
	for _, u := range joining {
		used += nd.rangeUse(u.Unit)
		dynamic += u.DynamicPorts
	}
	if dynamic == 0 {
		return math.MinInt32
	}
	return used - nd.rangeSize()
}

// choosePorts returns dynamic ports for a unit on a node: the lowest free ports of the
// PortRange. It also avoids the ports of the units in group, because they are placed
// together with the unit.
func (u *unit) choosePorts(t nodeset.PortTable, nd *node, group []*unit) []uint16 {
	if u.move != nil && u.move.from == nd.ID {
		return u.move.ports // the unit stays after all, and keeps its ports
	}
	var chosen []uint16
	for port := range t.Free(nd.PortRange, nd.index) {
		if len(chosen) == u.DynamicPorts {
			break
		}
		reserved := slices.ContainsFunc(group, func(v *unit) bool {
			return slices.ContainsFunc(v.Ports, func(p Port) bool { return p.Number == port })
		})
		if !reserved {
			chosen = append(chosen, port)
		}
	}
	return chosen
}

// keepsPorts reports whether the dynamic ports that a unit had on a node are still free, so that the
// unit can return there. It is always true for a node that the unit does not come from.
func (u *unit) keepsPorts(t nodeset.PortTable, nd *node) bool {
	given := u.Given
	if u.move != nil && u.move.from == nd.ID {
		given = u.move.ports
	} else if u.bound != nd.ID {
		return true
	}
	return !slices.ContainsFunc(given, func(port uint16) bool { return t.IsTaken(port, nd.index) })
}

// rangeUseOf returns how many ports of the machine's range the given units need.
func (m *Machine) rangeUseOf(units []*unit) int {
	n := 0
	for _, u := range units {
		n += m.rangeUse(u.Unit)
	}
	return n
}
