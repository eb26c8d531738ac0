package raftstore

import (
	"context"
)

// StateMachine is the replicated state. Every member applies the same commands in the same
// order, so the state is the same on all members.
//
// The node calls one method at a time. Other goroutines may read the state meanwhile.
//
// Rules for an implementation:
//   - Apply is deterministic. It uses no clock, no random numbers, no iteration over a map and
//     no local configuration. Use Command.Stamp as the time.
//   - Apply stores the Position together with the effects of the commands, atomically. They
//     need not be durable when Apply returns: after a crash the node applies the log again
//     from the Position that Open returns.
type StateMachine interface {
	// Open opens the state in an existing directory and returns its position. For a new state
	// this is the zero Position. The directory belongs to the state machine alone.
	Open(ctx context.Context, dir string) (Position, error)

	// Apply applies the commands in order, moves the state to pos, and returns a result for
	// each command. Report an invalid command in its result, not in err: an error ends the
	// node. A command of a later version is not invalid, see Levels. Apply may keep Command.Data
	// but not modify it.
	Apply(cmds []Command, pos Position) (results [][]byte, err error)

	// Close flushes and releases the state. It is called once, even if Open failed or was
	// not called.
	Close() error
}

// Snapshotter is a StateMachine whose state can be copied as files. The node then trims the
// log, and sends the files to members that need entries which were trimmed. Without a
// Snapshotter the log grows for ever, which suits small states that are kept in memory and
// rebuilt at every start.
//
// Durable, Flush and Checkpoint may be called while Apply or Install runs. They then see the
// state before or after that call. Check your type at compile time:
//
//	var _ raftstore.Snapshotter = (*yourState)(nil)
type Snapshotter interface {
	StateMachine

	// Durable returns the index up to which the state survives a crash. It never decreases,
	// and is at least the index of the last successful Flush.
	Durable() uint64

	// Flush makes everything durable that was applied before the call.
	Flush(ctx context.Context) error

	// Checkpoint writes a copy of the state at one position into the new directory dir, and
	// returns that position. The copy has regular files and directories only. It should be
	// cheap: use hard links.
	Checkpoint(ctx context.Context, dir string) (Position, error)

	// Check returns the position of the checkpoint in dir, or an error if Install
	// cannot read it, for example because a later version of the program has written
	// it in a new format; that error should match ErrLevel. Check changes neither the state nor dir.
	Check(ctx context.Context, dir string) (Position, error)

	// Install replaces the whole state by the checkpoint in dir and returns its position.
	// From then on dir is the directory of the state, and the node removes the earlier one.
	// An error ends the node.
	Install(ctx context.Context, dir string) (Position, error)
}

// Command is a command in the log.
type Command struct {
	// Index is the index of the log entry with the command. An entry may have several
	// commands; Seq distinguishes them.
	Index uint64
	// Seq is the number of the command within its entry. The first command has 0.
	Seq int
	// Term is the term of the leader that has appended the entry.
	Term uint64
	// Stamp is the time of the proposal by the cluster's clock, in nanoseconds. Use it for
	// everything that expires: it never decreases from one command to the next, and no wall
	// clock moves it. It begins at the wall clock of the first leader. While no member runs,
	// it advances by the wall clock, but at most by a day.
	Stamp int64
	// Wall is the time of the proposal by the leader's wall clock, in nanoseconds since 1970.
	// It can be wrong and can jump. Use it only for times that people read.
	Wall int64
	// Data is the argument of Propose.
	Data []byte
	// Level is a level that the cluster has reached, see Levels. Members may see different ones.
	Level int
	// Unawaited is true if this member discards the result, because another process has proposed the command.
	Unawaited bool
}

// Position is the position of a state machine in the log.
type Position struct {
	// Index and Term identify the last applied log entry.
	Index, Term uint64
	// Membership contains the cluster's members at Index. The state machine stores it and
	// returns it unchanged.
	Membership []byte
	// Stamp and Wall are the times of the last command.
	Stamp, Wall int64
}

// LogStore keeps the raft log of one member on disk; see seglog. The node calls Append from
// one goroutine, and the other methods from several at the same time. It calls Close once,
// at the end.
type LogStore interface {
	// State returns the state of the log; the zero LogState for a new store.
	State() (LogState, error)
	// Append writes a group atomically. If sync is true, it returns when this group and all
	// earlier groups would survive a power loss. An error ends the node.
	Append(g LogGroup, sync bool) error
	// Entries returns the entries lo to hi-1. It returns fewer entries if their data would
	// exceed maxBytes, but at least one.
	Entries(lo, hi, maxBytes uint64) ([]LogEntry, error)
	// Close releases the store.
	Close() error
}

// LogState is the state of a log store.
type LogState struct {
	Hard HardState
	// Base is the position before the first entry; the zero LogPosition in a new log.
	Base LogPosition
	// Last is the index of the last entry; Base.Index if there is none.
	Last uint64
}

// LogPosition identifies an entry.
type LogPosition struct{ Index, Term uint64 }

// HardState is the state that raft must find again after a crash.
type HardState struct {
	Term   uint64 // the latest term seen
	Vote   uint64 // the member voted for in Term; 0 for none
	Commit uint64 // entries up to here are committed; later ones may be
}

// LogGroup is a set of changes that LogStore.Append writes atomically. They take effect in the
// order of the fields.
type LogGroup struct {
	// Base, if not nil, removes all entries. The log begins after this position.
	Base *LogPosition
	// Trim, if not nil, removes the entries up to this position. The position becomes the base.
	Trim *LogPosition
	// Entries are appended without a gap. If the log already has an entry at the first new
	// index, this entry and all later ones are removed first.
	Entries []LogEntry
	// Hard, if not nil, replaces the hard state.
	Hard *HardState
}

// LogEntry is one entry of the log.
type LogEntry struct {
	Index, Term uint64
	Kind        EntryKind
	Data        []byte
}

// EntryKind is the kind of a log entry. The values are stored.
type EntryKind uint8

// The kinds of log entries.
const (
	EntryCommands   EntryKind = 0 // commands; none in the first entry of a term
	EntryConfChange EntryKind = 1 // a change of membership
)

// Transport carries messages between the members of a cluster: httppeer over HTTP, raftsim in
// memory for tests. The node calls SetPeer before and after Start, and all other methods only
// after Start. Several calls can run at the same time.
//
// If a Transport has the method "Unreachable() error", the node adds its result to ErrNoLeader.
type Transport interface {
	// Start begins to deliver messages to h. It is called once.
	Start(self Member, clusterID uint64, h Handler) error
	// SetPeer adds a member, or changes its URLs.
	SetPeer(m Member)
	// RemovePeer removes a member and closes its connections.
	RemovePeer(id uint64)
	// Send queues a message and does not block. Messages may be lost, delayed, duplicated and
	// reordered.
	Send(m Message)
	// Forward sends requests to a member and returns an outcome for each. An error that
	// matches ErrDropped means that no request was delivered. After any other error some
	// requests may have been delivered.
	Forward(ctx context.Context, to uint64, requests [][]byte) ([]Outcome, error)
	// SendSnapshot sends the files below the directory dir to a member. The bytes in head are
	// passed to the member's Handler unchanged. SendSnapshot returns when the member has
	// accepted or refused the files.
	SendSnapshot(ctx context.Context, to uint64, head []byte, dir string) error
	// Close ends the delivery. When it returns, no call of the Handler is running. It is called
	// once, if Start has succeeded.
	Close()
}

// Handler is the receiving side of a Transport. Its methods are safe for
// concurrent use.
type Handler interface {
	// Contact is called on both sides when two members connect, before they exchange
	// messages. It refuses the other member with ErrRemoved, ErrOtherStorage or
	// ErrUnknownMember. ErrUnknownMember can mean that this member lags. The transport then
	// asks the peers that it knows from SetPeer for their Cluster, calls Learn with each
	// Cluster, and calls Contact again. It never asks the unknown member.
	Contact(peer Member) error
	// Learn takes over the Cluster that a peer has returned.
	Learn(c Cluster)
	// Cluster returns Node.Cluster, for new members and peers that ask this one.
	Cluster() Cluster
	// Refused reports that a peer refused this member. ErrRemoved and ErrOtherStorage end the
	// node.
	Refused(err error)
	// Receive delivers a message. The transport has verified its sender.
	Receive(from uint64, data []byte) error
	// ServeForward carries out the requests of another member's Forward.
	ServeForward(ctx context.Context, requests [][]byte) []Outcome
	// BeginSnapshot returns the directory for the files of a snapshot from a verified sender.
	// The directory may have files from an earlier attempt. Remove the ones that are not part
	// of this snapshot. An error means that the node accepts no snapshot now. After a success
	// call EndSnapshot.
	BeginSnapshot(from uint64, head []byte) (dir string, err error)
	// EndSnapshot ends the transfer that BeginSnapshot began. Pass a nil error if all files are
	// written and synced.
	EndSnapshot(head []byte, err error) error
	// Unreachable reports that a message to a member could not be delivered.
	Unreachable(id uint64)
}

// Message is an encoded raft message for a member.
type Message struct {
	To uint64
	// Bulk is true for a message with log entries, and for one that must not overtake them. Send these
	// in order on a connection of their own, so that a large one does not delay heartbeats.
	Bulk bool
	Data []byte
}

// Outcome is the outcome of one command of Node.ProposeMany or Transport.Forward.
type Outcome struct {
	Index  uint64 // index of the log entry with the command
	Result []byte
	Err    error // nil, or one of the errors of this package
}
