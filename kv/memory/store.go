// Package memory is a [kv.Store] in memory, for tests:
//
//	store := memory.New()
//	defer store.Close()
//	_, err = store.Set(ctx, "/config/color", "red", kv.SetOptions{})
//
// It behaves like a cluster and passes the same tests, but has no replication, disk or network. The
// code is also a short description of the v2 key space: a tree of nodes, a list of the last changes,
// and one mutex. store.go contains the operations and TTLs, watch.go the watches, and lease.go the leases.
//
// # Stability
//
// This package is stable: later versions only add to its API.
package memory

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/hidden"
)

// Store is a kv.Store in memory. A change gets the next index and goes through these steps:
//
//	write or expiry --> nodes --> history --> queue of each matching watch --> Watch.Events
//
// In a testing/synctest bubble call New inside the bubble. Then TTLs use the clock of the bubble.
type Store struct {
	// HistoryEvents is the largest number of changes in the history. New sets it to 10,000. Change it
	// only before the first operation.
	HistoryEvents int

	mu       sync.Mutex // guards the fields below
	closed   bool
	root     *node
	index    uint64     // of the last change
	history  []kv.Event // the last changes, without refreshes of a TTL
	watchers map[*watcher]struct{}
	expiry   time.Time   // no node expires before this time; zero means that no node has a TTL
	expirer  *time.Timer // calls removeExpired at the time expiry

	leases    map[kv.LeaseID]*lease
	lastLease kv.LeaseID
}

var (
	_ kv.Store  = (*Store)(nil)
	_ kv.Lister = (*Store)(nil)
)

// ErrClosed: the Store is closed.
var ErrClosed = errors.New("store is closed")

// A node is a file or a directory in the tree.
type node struct {
	kv.Node                   // Nodes is nil
	children map[string]*node // by key; empty for a file
	lease    *lease           // or nil
}

func newNode(n kv.Node) *node { return &node{Node: n, children: map[string]*node{}} }

// New returns an empty Store.
func New() *Store {
	return &Store{
		HistoryEvents: 10_000,
		root:          newNode(kv.Node{Key: "/", Dir: true}),
		leases:        map[kv.LeaseID]*lease{},
		watchers:      map[*watcher]struct{}{},
	}
}

// Close ends all watches. Later operations fail with ErrClosed.
func (s *Store) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	if s.expirer != nil {
		s.expirer.Stop()
	}
	for _, l := range s.leases {
		l.timer.Stop()
	}
	for w := range s.watchers {
		w.signal()
	}
	return nil
}

// Index returns the current store index.
func (s *Store) Index() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.index
}

// Get implements kv.Store. Children are always sorted.
func (s *Store) Get(ctx context.Context, key string, opts kv.GetOptions) (kv.Event, error) {
	return s.do(ctx, func() (kv.Event, error) {
		n, err := s.find(kv.Clean(key))
		if err != nil {
			return kv.Event{}, err
		}
		return kv.Event{Action: kv.ActionGet, Node: n.list(opts), Index: s.index}, nil
	})
}

// List implements kv.Lister.
func (s *Store) List(ctx context.Context, key string, opts kv.GetOptions, each func(index uint64, n kv.Node) error) error {
	ev, err := s.Get(ctx, key, opts)
	if err != nil {
		return err
	}
	var walk func(n kv.Node) error
	walk = func(n kv.Node) error {
		children := n.Nodes
		n.Nodes = nil
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := each(ev.Index, n); err != nil {
			return err
		}
		for _, child := range children {
			if err := walk(child); err != nil {
				return err
			}
		}
		return nil
	}
	return walk(ev.Node)
}

// Set implements kv.Store.
func (s *Store) Set(ctx context.Context, key, value string, opts kv.SetOptions) (kv.Event, error) {
	return s.do(ctx, func() (kv.Event, error) { return s.put(kv.ActionSet, kv.Clean(key), value, opts) })
}

// Create implements kv.Store.
func (s *Store) Create(ctx context.Context, key, value string, opts kv.CreateOptions) (kv.Event, error) {
	return s.do(ctx, func() (kv.Event, error) {
		return s.put(kv.ActionCreate, kv.Clean(key), value, kv.SetOptions{TTL: opts.TTL, Dir: opts.Dir, Lease: opts.Lease})
	})
}

// CreateInOrder implements kv.Store. The name of the file is the index of the change, padded to 20
// digits.
func (s *Store) CreateInOrder(ctx context.Context, dir, value string, opts kv.CreateOptions) (kv.Event, error) {
	return s.do(ctx, func() (kv.Event, error) {
		key := kv.Join(dir, fmt.Sprintf("%020d", s.index+1))
		return s.put(kv.ActionCreate, key, value, kv.SetOptions{TTL: opts.TTL, Dir: opts.Dir, Lease: opts.Lease})
	})
}

// Update implements kv.Store.
func (s *Store) Update(ctx context.Context, key, value string, opts kv.UpdateOptions) (kv.Event, error) {
	return s.do(ctx, func() (kv.Event, error) {
		if err := cmp.Or(checkRefresh(opts.Refresh, value, opts.TTL), checkLease(opts.Lease, opts.TTL)); err != nil {
			return kv.Event{}, err
		}
		return s.modify(kv.ActionUpdate, kv.Clean(key), value, kv.Condition{}, opts)
	})
}

// CompareAndSwap implements kv.Store.
func (s *Store) CompareAndSwap(
	ctx context.Context, key, value string, cond kv.Condition, opts kv.UpdateOptions,
) (kv.Event, error) {
	return s.do(ctx, func() (kv.Event, error) {
		if err := cmp.Or(checkRefresh(opts.Refresh, value, opts.TTL), checkCondition(cond), checkLease(opts.Lease, opts.TTL)); err != nil {
			return kv.Event{}, err
		}
		return s.modify(kv.ActionCompareAndSwap, kv.Clean(key), value, cond, opts)
	})
}

// Delete implements kv.Store.
func (s *Store) Delete(ctx context.Context, key string, opts kv.DeleteOptions) (kv.Event, error) {
	return s.do(ctx, func() (kv.Event, error) {
		n, err := s.findWritable(kv.Clean(key))
		switch {
		case err != nil:
			return kv.Event{}, err
		case n.Dir && !opts.Dir && !opts.Recursive:
			return kv.Event{}, s.fail(kv.CodeNotFile, n.Key)
		case len(n.children) > 0 && !opts.Recursive:
			return kv.Event{}, s.fail(kv.CodeDirNotEmpty, n.Key)
		}
		return s.remove(kv.ActionDelete, n), nil
	})
}

// CompareAndDelete implements kv.Store.
func (s *Store) CompareAndDelete(ctx context.Context, key string, cond kv.Condition) (kv.Event, error) {
	return s.do(ctx, func() (kv.Event, error) {
		if err := checkCondition(cond); err != nil {
			return kv.Event{}, err
		}
		if kv.Clean(key) == "/" { // etcd 3.4 returns another error here than for Delete
			return kv.Event{}, s.fail(kv.CodeNotFile, "")
		}
		n, err := s.findWritable(kv.Clean(key))
		switch {
		case err != nil:
			return kv.Event{}, err
		case n.Dir:
			return kv.Event{}, s.fail(kv.CodeNotFile, n.Key)
		case differences(n, cond) != "":
			return kv.Event{}, s.fail(kv.CodeCompareFailed, differences(n, cond))
		}
		return s.remove(kv.ActionCompareAndDelete, n), nil
	})
}

// do removes expired nodes and runs one operation, with mu held.
func (s *Store) do(ctx context.Context, op func() (kv.Event, error)) (kv.Event, error) {
	if err := ctx.Err(); err != nil {
		return kv.Event{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return kv.Event{}, errClosed()
	}
	s.removeExpired()
	return op()
}

func errClosed() error {
	return &kv.Error{Code: kv.CodeRaftInternal, Cause: ErrClosed.Error(), Err: ErrClosed}
}

// The caller of the methods below must hold mu.

// fail returns an error with the current store index.
func (s *Store) fail(code kv.Code, cause string) error {
	return &kv.Error{Code: code, Cause: cause, Index: s.index}
}

// put creates a node, or replaces a file by a new node.
func (s *Store) put(action kv.Action, key, value string, opts kv.SetOptions) (kv.Event, error) {
	if err := cmp.Or(checkRefresh(opts.Refresh, value, opts.TTL), checkLease(opts.Lease, opts.TTL)); err != nil {
		return kv.Event{}, err
	}
	if key == "/" {
		return kv.Event{}, s.fail(kv.CodeRootReadOnly, "/")
	}
	lease, err := s.findLease(opts.Lease, key, opts.Dir)
	if err != nil {
		return kv.Event{}, err
	}
	old, err := s.find(key)
	switch {
	case err == nil && action == kv.ActionCreate:
		return kv.Event{}, s.fail(kv.CodeKeyExists, key)
	case err == nil && old.Dir:
		return kv.Event{}, s.fail(kv.CodeNotFile, key)
	case err != nil && opts.Refresh:
		return kv.Event{}, err
	}
	parent, err := s.makeDirs(kv.Parent(key))
	if err != nil {
		return kv.Event{}, err
	}
	c := change{action: action, refresh: opts.Refresh}
	if old != nil {
		c.prev = new(old.shown())
	}
	switch {
	case opts.Dir:
		value = ""
	case opts.Refresh:
		value = old.Value
	}
	n := newNode(kv.Node{
		Key: key, Value: value, Dir: opts.Dir,
		CreatedIndex: s.index + 1, ModifiedIndex: s.index + 1, Expiration: s.expiration(opts.TTL),
	})
	parent.children[key] = n
	if old != nil {
		n.lease = old.lease
	}
	n.attach(lease)
	c.node = n.shown()
	return s.commit(c), nil
}

// makeDirs returns a directory. It creates the directory and its parents if they do not exist.
func (s *Store) makeDirs(key string) (*node, error) {
	dir := s.root.nearest(key)
	if !dir.Dir {
		return nil, s.fail(kv.CodeNotDir, dir.Key)
	}
	for dir.Key != key {
		child := newNode(kv.Node{
			Key: childKey(dir.Key, key), Dir: true, CreatedIndex: s.index + 1, ModifiedIndex: s.index + 1,
		})
		dir.children[child.Key] = child
		dir = child
	}
	return dir, nil
}

// modify changes an existing node. For compatibility with etcd 3.4, a directory's new
// ModifiedIndex appears only in the event and is not stored.
func (s *Store) modify(action kv.Action, key, value string, cond kv.Condition, opts kv.UpdateOptions) (kv.Event, error) {
	n, err := s.findWritable(key)
	switch {
	case err != nil:
		return kv.Event{}, err
	case n.Dir && (value != "" || action == kv.ActionCompareAndSwap):
		return kv.Event{}, s.fail(kv.CodeNotFile, key)
	case differences(n, cond) != "":
		return kv.Event{}, s.fail(kv.CodeCompareFailed, differences(n, cond))
	}
	lease, err := s.findLease(opts.Lease, key, n.Dir)
	if err != nil {
		return kv.Event{}, err
	}
	prev := n.shown()
	n.attach(lease)
	n.Expiration = s.expiration(opts.TTL)
	if !n.Dir {
		n.ModifiedIndex = s.index + 1
	}
	if !n.Dir && !opts.Refresh {
		n.Value = value
	}
	return s.commit(change{action: action, node: n.shown(), prev: &prev, refresh: opts.Refresh}), nil
}

// remove removes a node with all nodes below it.
func (s *Store) remove(action kv.Action, n *node) kv.Event {
	delete(s.root.nearest(kv.Parent(n.Key)).children, n.Key)
	left := kv.Node{Key: n.Key, Dir: n.Dir, CreatedIndex: n.CreatedIndex}
	prev := n.shown()
	n.detachAll()
	return s.commit(change{action: action, node: left, prev: &prev, removed: n})
}

// checkRefresh refuses a refresh with a value or without a TTL.
func checkRefresh(refresh bool, value string, ttl time.Duration) error {
	switch {
	case refresh && value != "":
		return &kv.Error{Code: kv.CodeRefreshValue, Cause: "A value was provided on a refresh"}
	case refresh && ttl == 0:
		return &kv.Error{Code: kv.CodeRefreshTTLRequired, Cause: "No TTL value set"}
	}
	return nil
}

func checkCondition(cond kv.Condition) error {
	if cond == (kv.Condition{}) {
		return &kv.Error{Code: kv.CodePrevValueRequired, Cause: `"prevValue" cannot be empty`}
	}
	return nil
}

// differences returns the parts of a condition that do not hold, or "".
func differences(n *node, cond kv.Condition) string {
	var found []string
	if cond.PrevValue != "" && cond.PrevValue != n.Value {
		found = append(found, fmt.Sprintf("[%s != %s]", cond.PrevValue, n.Value))
	}
	if cond.PrevIndex != 0 && cond.PrevIndex != n.ModifiedIndex {
		found = append(found, fmt.Sprintf("[%d != %d]", cond.PrevIndex, n.ModifiedIndex))
	}
	return strings.Join(found, " ")
}

// find returns the node of a clean key.
func (s *Store) find(key string) (*node, error) {
	switch n := s.root.nearest(key); {
	case n.Key == key:
		return n, nil
	case !n.Dir:
		return nil, s.fail(kv.CodeNotDir, n.Key)
	default:
		return nil, s.fail(kv.CodeKeyNotFound, childKey(n.Key, key))
	}
}

// findWritable is like find, but refuses the root.
func (s *Store) findWritable(key string) (*node, error) {
	if key == "/" {
		return nil, s.fail(kv.CodeRootReadOnly, "/")
	}
	return s.find(key)
}

// nearest returns the node of a key, which must be at or below n. If it does not exist, nearest returns
// its closest existing parent.
func (n *node) nearest(key string) *node {
	for n.Key != key {
		child := n.children[childKey(n.Key, key)]
		if child == nil {
			break
		}
		n = child
	}
	return n
}

// childKey returns the direct child of dir on the path to key: "/a/b" for the directory "/a" and the
// key "/a/b/c".
func childKey(dir, key string) string {
	begin := len(strings.TrimSuffix(dir, "/")) + 1
	name, _, _ := strings.Cut(key[begin:], "/")
	return key[:begin+len(name)]
}

// list returns a node with its children, or with all nodes below it.
func (n *node) list(opts kv.GetOptions) kv.Node {
	listed := n.shown()
	for _, key := range slices.Sorted(maps.Keys(n.children)) {
		child := n.children[key]
		switch {
		case hidden.Omits(n.Key, key, opts.Hidden):
		case opts.Recursive:
			listed.Nodes = append(listed.Nodes, child.list(opts))
		default:
			listed.Nodes = append(listed.Nodes, child.shown())
		}
	}
	return listed
}

// maxExpiration limits expirations, because their nanoseconds since 1970 must fit into an int64.
var maxExpiration = time.Unix(0, math.MaxInt64-1).UTC()

// expiration returns the expiration of a node with the given TTL, and sets the timer for it.
func (s *Store) expiration(ttl time.Duration) time.Time {
	if ttl == 0 {
		return time.Time{}
	}
	at := now().Add(max(ttl, 0)) // with a negative TTL the node expires at once
	if at.After(maxExpiration) {
		at = maxExpiration
	}
	if s.expiry.IsZero() || at.Before(s.expiry) {
		s.setExpirer(at)
	}
	return at
}

func (s *Store) setExpirer(at time.Time) {
	s.expiry = at
	if s.expirer != nil {
		s.expirer.Stop()
	}
	s.expirer = time.AfterFunc(time.Until(at), func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if !s.closed {
			s.removeExpired()
		}
	})
}

// removeExpired removes all expired nodes in the order of their expiration.
func (s *Store) removeExpired() {
	now := now()
	if s.expiry.IsZero() || s.expiry.After(now) {
		return
	}
	var expired []*node
	var next time.Time
	var visit func(n *node)
	visit = func(n *node) {
		switch at := n.Expiration; {
		case at.IsZero():
		case !at.After(now):
			expired = append(expired, n)
		case next.IsZero() || at.Before(next):
			next = at
		}
		for _, child := range n.children {
			visit(child)
		}
	}
	visit(s.root)
	slices.SortFunc(expired, func(a, b *node) int {
		return cmp.Or(a.Expiration.Compare(b.Expiration), strings.Compare(a.Key, b.Key))
	})
	for _, n := range expired {
		if s.root.nearest(n.Key) == n { // otherwise it was removed with its directory
			s.remove(kv.ActionExpire, n)
		}
	}
	if s.expiry = next; !next.IsZero() {
		s.setExpirer(next)
	}
}

// now returns the time without the monotonic clock reading, so that callers can compare nodes with
// reflect.DeepEqual.
func now() time.Time { return time.Now().Round(0).UTC() }
