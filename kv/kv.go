package kv

import (
	"context"
	"iter"
	"time"
)

// Store is a hierarchical key space: directories and files with indexes,
// conditional writes, expiry and watches, as in the etcd v2 API. kv/member
// implements it in process, kv/client over HTTP and kv/memory for tests, so code
// written for Store runs embedded or with a remote cluster.
//
// Keys are slash-separated paths; [Clean] returns their canonical form. All methods
// are safe for concurrent use. A failed operation returns an [*Error] or the
// context's error. Compare errors with errors.Is and the sentinels of this package.
// A write that fails has changed nothing, unless its error matches
// [ErrOutcomeUnknown].
type Store interface {
	// Get reads a file, or a directory with its children.
	Get(ctx context.Context, key string, opts GetOptions) (Event, error)

	// Set writes a file or creates a directory, with all missing parents. It
	// replaces an existing file. For an existing directory it fails with
	// ErrNotFile.
	Set(ctx context.Context, key, value string, opts SetOptions) (Event, error)

	// Create is like Set, but fails with ErrKeyExists if the key exists.
	Create(ctx context.Context, key, value string, opts CreateOptions) (Event, error)

	// CreateInOrder creates a file in directory dir. The store chooses the name,
	// which sorts after all names that it chose before.
	CreateInOrder(ctx context.Context, dir, value string, opts CreateOptions) (Event, error)

	// Update changes the value and expiry of an existing file, or the expiry
	// of an existing directory, and keeps CreatedIndex.
	Update(ctx context.Context, key, value string, opts UpdateOptions) (Event, error)

	// Delete removes a file. It removes a directory only if opts allow it.
	Delete(ctx context.Context, key string, opts DeleteOptions) (Event, error)

	// CompareAndSwap updates a file if the condition holds, and fails with
	// ErrCompareFailed otherwise.
	CompareAndSwap(ctx context.Context, key, value string, cond Condition, opts UpdateOptions) (Event, error)

	// CompareAndDelete deletes a file if the condition holds, and fails with
	// ErrCompareFailed otherwise.
	CompareAndDelete(ctx context.Context, key string, cond Condition) (Event, error)

	// Watch delivers the changes of key and, with the option Recursive, those of the
	// keys below it. It never skips a change: if the caller reads the events too slowly,
	// the watch fails with ErrHistoryCleared.
	Watch(ctx context.Context, key string, opts WatchOptions) (*Watch, error)
}

// Action is the kind of operation that an Event reports.
type Action string

// The actions of the v2 API.
const (
	ActionGet              Action = "get"
	ActionSet              Action = "set"
	ActionCreate           Action = "create"
	ActionUpdate           Action = "update"
	ActionDelete           Action = "delete"
	ActionExpire           Action = "expire"
	ActionCompareAndSwap   Action = "compareAndSwap"
	ActionCompareAndDelete Action = "compareAndDelete"
)

// Node is one file or directory.
type Node struct {
	// Key is the clean absolute path; "/" is the root.
	Key string
	// Value is the content of a file. It is empty for a directory, and in an event
	// that removes the file.
	Value string
	Dir   bool
	// CreatedIndex and ModifiedIndex are the store indexes of the creation and of
	// the latest change; both are 0 for the root.
	CreatedIndex  uint64
	ModifiedIndex uint64
	// Expiration is when the store will remove the node; zero means never. For the file of a
	// lease it is the time of the read or the change, plus the lease's TTL.
	Expiration time.Time
	// Nodes are the children of a directory. Only Get sets them.
	Nodes []Node
}

// Event is the result of an operation, or a change delivered by a watch.
type Event struct {
	Action Action
	Node   Node
	// PrevNode is the node before the change. It is nil if the node did not exist, and
	// in the result of a Get.
	PrevNode *Node
	// Index is the store index of the change. After a Get it is the store index of the read: a
	// watch from Index+1 misses no change.
	Index uint64
	// Time is when the change took place. It serves to compute the node's TTL at that moment:
	// Expiration minus Time. It is set only in watch events whose Node or PrevNode has an
	// Expiration, and only if the store knows it.
	Time time.Time
}

// Condition is the condition of a conditional write. Fields at their zero value are
// not compared. If both fields are zero, the write fails with ErrPrevValueRequired.
type Condition struct {
	PrevValue string
	PrevIndex uint64 // the node's ModifiedIndex
}

// GetOptions are the options of [Store.Get].
type GetOptions struct {
	// Recursive returns all nodes below a directory, not only its direct children.
	Recursive bool
	// Sorted orders children by key, bytewise. Otherwise their order is undefined.
	Sorted bool
	// Hidden also lists the names that begin with an underscore, see [Hidden].
	Hidden bool
	// Quorum makes the read linearizable. Without Quorum a lagging member may
	// return an old state, but the read works without a leader.
	Quorum bool
}

// SetOptions are the options of [Store.Set].
type SetOptions struct {
	// TTL is the node's time to live; zero means that it never expires. Over HTTP the
	// TTL is rounded up to whole seconds.
	TTL time.Duration
	// Dir creates a directory instead of a file; the value is ignored.
	Dir bool
	// Refresh sets only the TTL of an existing file, and keeps its value. The TTL
	// is required and the value must be empty. Watches do not deliver the change.
	Refresh bool
	// Lease makes the file end with a lease, see [Leaser]. It excludes the other options.
	Lease LeaseID
}

// CreateOptions are the options of [Store.Create] and [Store.CreateInOrder].
type CreateOptions struct {
	TTL   time.Duration // as in SetOptions
	Dir   bool          // as in SetOptions
	Lease LeaseID       // as in SetOptions
}

// UpdateOptions are the options of [Store.Update] and [Store.CompareAndSwap].
type UpdateOptions struct {
	TTL     time.Duration // as in SetOptions: zero removes an existing expiry
	Refresh bool          // as in SetOptions
	Lease   LeaseID       // as in SetOptions: zero detaches the file
}

// DeleteOptions are the options of [Store.Delete]. Without them Delete removes only files.
type DeleteOptions struct {
	// Dir also allows the removal of an empty directory.
	Dir bool
	// Recursive also allows the removal of a directory with all nodes below it.
	Recursive bool
}

// WatchOptions are the options of [Store.Watch].
type WatchOptions struct {
	// Recursive also delivers changes of the keys below the watched key. It omits hidden
	// keys and everything below them: a watch of /a omits /a/_b and /a/_b/c. See [Hidden].
	Recursive bool
	// Hidden also delivers the changes of these keys, as in GetOptions.
	Hidden bool
	// From is the index at which the watch starts; zero means the next change. If From
	// is in the past, the watch first delivers the changes since then from the history.
	// It fails with ErrHistoryCleared if the history no longer contains them all.
	From uint64
}

// Watch is a running watch.
type Watch struct {
	// Index is the store index at which the watch began.
	Index uint64
	// Events yields each change in order and blocks between changes. If the watch's
	// context ends or the watch fails, the last pair has a [*WatchError] with the index
	// to resume from. Breaking out of the loop also ends the watch. Events can be
	// ranged over only once.
	Events iter.Seq2[Event, error]
}

// Lister is a Store that can read a large directory without holding all of it in
// memory. kv/member and kv/memory implement it.
type Lister interface {
	// List reads the same nodes as Get, but passes them to the callback one by one, with
	// Node.Nodes empty. A directory comes before its children, and siblings are sorted by key.
	//
	// All nodes come from one snapshot, whose store index the callback receives. The store
	// must keep the snapshot until List returns, so the callback should not block. List stops
	// when ctx ends or the callback returns an error, and returns that error.
	List(ctx context.Context, key string, opts GetOptions, each func(index uint64, n Node) error) error
}

// Member is one member of the cluster that holds a Store.
type Member struct {
	// ID identifies the member and never changes. The HTTP API and etcdctl show it
	// in hexadecimal.
	ID uint64
	// Name and ClientURLs are empty until the member has started for the first time.
	Name       string
	PeerURLs   []string
	ClientURLs []string
	// Learner is set for a new member that has not caught up yet. It has no vote.
	Learner bool
}
