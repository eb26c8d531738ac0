package schedule

import (
	"math"
	"slices"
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

// rangeSize returns the number of ports in the machine's range.
func (m *Machine) rangeSize() int {
	if m.PortRange[1] == 0 {
		return 0
	}
	return int(m.PortRange[1]-max(1, m.PortRange[0])) + 1
}

// rangeUse returns how many ports of the machine's range a unit needs.
func (m *Machine) rangeUse(u *Unit) int {
	n := u.DynamicPorts
	for i, p := range u.Ports {
		if m.PortRange[0] <= p.Number && p.Number <= m.PortRange[1] && p.Number > 0 && !slices.Contains(u.Ports[:i], p) {
			n++
		}
	}
	return n
}

// portTable has, for each port, the number of units on each node that use the port.
type portTable map[Port]tally

// count reserves the ports of a unit on a node. If n is -1, it frees the ports.
func (t portTable) count(u *unit, nd *node, n int) {
	for p := range u.reservedPorts {
		if t[p] == nil {
			t[p] = tally{}
		}
		t[p].add(nd.index, n)
		if len(t[p]) == 0 {
			delete(t, p)
		}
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

// choose returns dynamic ports for a unit on a node: the lowest free ports of the
// PortRange. It also avoids the ports of the units in group, because they are placed
// together with the unit.
func (t portTable) choose(u *unit, nd *node, group []*unit) []uint16 {
	if u.DynamicPorts == 0 {
		return nil
	}
	if u.move != nil && u.move.from == nd.ID {
		return u.move.ports // the unit stays after all, and keeps its ports
	}
	var chosen []uint16
	for n := max(1, int(nd.PortRange[0])); len(chosen) < u.DynamicPorts && n <= int(nd.PortRange[1]); n++ {
		port := uint16(n)
		reserved := t.isTaken(port, nd) || slices.ContainsFunc(group, func(v *unit) bool {
			return slices.ContainsFunc(v.Ports, func(p Port) bool { return p.Number == port })
		})
		if !reserved {
			chosen = append(chosen, port)
		}
	}
	return chosen
}

// keeps reports whether the dynamic ports that a unit had on a node are still free, so that the
// unit can return there. It is always true for a node that the unit does not come from.
func (t portTable) keeps(u *unit, nd *node) bool {
	given := u.Given
	if u.move != nil && u.move.from == nd.ID {
		given = u.move.ports
	} else if u.bound != nd.ID {
		return true
	}
	return !slices.ContainsFunc(given, func(port uint16) bool { return t.isTaken(port, nd) })
}

// isTaken reports whether a unit on the node uses the port, with TCP or UDP.
func (t portTable) isTaken(port uint16, nd *node) bool {
	return t[Port{port, false}][nd.index]+t[Port{port, true}][nd.index] > 0
}

// rangeUseOf returns how many ports of the machine's range the given units need.
func (m *Machine) rangeUseOf(units []*unit) int {
	n := 0
	for _, u := range units {
		n += m.rangeUse(u.Unit)
	}
	return n
}
