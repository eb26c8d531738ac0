package nodeset

import (
	"iter"
)

// This file records which ports are reserved on which node, and finds free ones.

// Port is a TCP or UDP port.
type Port struct {
	Number uint16
	UDP    bool
}

// PortRange has the first and the last port of a range. Port 0 is in no range, so the zero value is
// empty.
type PortRange [2]uint16

// Size returns the number of ports in the range.
func (r PortRange) Size() int { return int(r[1]) - int(max(1, r[0])) + 1 }

// Has reports whether a port is in the range.
func (r PortRange) Has(number uint16) bool { return max(1, r[0]) <= number && number <= r[1] }

// PortTable has, for each port, the number of reservations on each node.
type PortTable map[Port]Tally

// Add reserves a port on a node. If n is -1, it releases the reservation.
func (t PortTable) Add(p Port, node, n int) {
	tally := t[p]
	tally.Add(node, n)
	if t[p] = tally; len(tally) == 0 {
		delete(t, p)
	}
}

// IsTaken reports whether a port is reserved on a node, for TCP or for UDP.
func (t PortTable) IsTaken(number uint16, node int) bool {
	return t[Port{number, false}].On(node)+t[Port{number, true}].On(node) > 0
}

// Free yields the ports of a range that are not taken on a node, the lowest first.
func (t PortTable) Free(r PortRange, node int) iter.Seq[uint16] {
	return func(yield func(uint16) bool) {
		for i := range r.Size() {
			if number := max(1, r[0]) + uint16(i); !t.IsTaken(number, node) && !yield(number) {
				return
			}
		}
	}
}
