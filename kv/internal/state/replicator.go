package state

import "context"

// A Replicator connects the v3 key space to its cluster. Package kv/member has one.
type Replicator interface {
	// Propose returns when this member has applied the command.
	Propose(ctx context.Context, cmd []byte) error
	// ReadBarrier returns when this member has applied all commands that were acknowledged before.
	ReadBarrier(ctx context.Context) error
	// AskLeader calls Answer of the key space on the leader, with the guarantees of raftstore.Node.AskLeader.
	AskLeader(ctx context.Context, request []byte) ([]byte, error)
	// Clock returns the cluster's clock, see raftstore.Command.Stamp.
	Clock() int64
	// ID returns the ID of this member.
	ID() uint64
}
