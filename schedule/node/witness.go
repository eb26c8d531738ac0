//go:build linux

package node

import "github.com/strakeproject/strake/reboot/host"

// drainer returns nil on a witness, which has no units to move.
func (n *Node) drainer() host.Drainer {
	if n.id.Self().Witness {
		return nil
	}
	return drainer{n.fleet, n}
}
