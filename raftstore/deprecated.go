package raftstore

import "context"

// Stop is an old name.
//
// Deprecated: Use [Node.Close].
func (n *Node) Stop(ctx context.Context) error {
	return n.Close(ctx)
}

// EntryFrame is an old name.
//
// Deprecated: Use [EntryCommands].
const EntryFrame = EntryCommands
