//go:build linux

package node

import (
	"context"

	"github.com/strakeproject/strake/reboot/host"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/registry"
)

// drainer returns nil on a witness, which has no units to move.
func (n *Node) drainer() host.Drainer {
	if n.id.Self().Witness {
		return nil
	}
	return n.fleet
}

// expectedAgents returns the machines that should be in the registry.
func (n *Node) expectedAgents() (all []registry.Machine) {
	for _, m := range n.id.Machines() {
		if !m.Witness {
			all = append(all, registry.Machine{ID: m.ID, PublicIP: m.Addr, Facts: map[string]string{"hostname": m.Name}})
		}
	}
	return all
}

// witnesses asks each witness whether it reaches the store.
func (n *Node) witnesses(ctx context.Context) (all []page.Witness) {
	for _, m := range n.id.Machines() {
		if m.Witness {
			r, err := n.report(ctx, m)
			all = append(all, page.Witness{ID: m.ID, Name: m.Name, Addr: m.Addr, Down: err != nil || r.Failures[partStore] != ""})
		}
	}
	return all
}
