//go:build linux

package node

import (
	"errors"

	"github.com/strakeproject/strake/kv/mvcc"
)

// ErrNoMember means that this machine has no member of the store at the moment, as on a spare.
var ErrNoMember = errors.New("this machine has no member of the store")

// V3 returns the key space with transactions. It shares no keys with [Client.Store], and the nodes keep nothing there.
//
// Only a member of the store has it, and V3 otherwise fails with [ErrNoMember]. The cluster may restart or replace
// a member, so call V3 for each task. A program that must also work on a spare uses a client of etcd on Config.Gateway.
func (n *Node) V3() (*mvcc.Store, error) {
	m := n.cluster.Member()
	if m == nil {
		return nil, ErrNoMember
	}
	return m.V3(), nil
}
