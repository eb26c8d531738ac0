package tree

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/leases"
	"github.com/strakeproject/strake/kv/internal/state"
	"github.com/strakeproject/strake/kv/internal/stored"
	"github.com/strakeproject/strake/raftstore"
)

// A txn applies the commands of one call of Apply. It collects the writes in a Pebble batch
// and in the record cache, so that each command sees the changes of earlier ones. The events
// reach watchers only when the txn commits.
type txn struct {
	t         *Tree
	b         *state.Batch
	state     *state.Meta // of b
	entry     uint64      // log index of the current command
	term      uint64      // of that entry
	next      int64       // the earliest expiry that a command has set
	ranges    int         // range deletions in the batch
	hubLocked bool        // the txn holds hub.mu, from the first removal of a directory or from commit

	eventBytes int // encoded size of the events that are not written yet
	written    int // number of events that writeAhead has written, and left without their values

	leases map[kv.LeaseID]*leases.Record // the changed leases; nil for one that has ended
}

// scratch is memory that the next Apply reuses.
type scratch struct {
	key, value []byte
	events     []event
	batches    []eventBatch // the division of events into records of the changelog
}

// Apply applies commands in order and returns one encoded result for each. A command
// that cannot be decoded changes nothing and gets an error as its result; [Levels] keeps such
// commands away. When Apply returns, reads see the new state, and the watches of the
// changed keys are being woken.
func (t *Tree) Apply(cmds []raftstore.Command, pos raftstore.Position) ([][]byte, error) {
	results, err := t.machine.Apply(cmds, pos)
	return results, t.wrap(err)
}

// Apply implements state.Txn.
func (x *txn) Apply(c *raftstore.Command, results []byte) ([]byte, error) {
	x.entry, x.term = c.Index, c.Term
	res, err := x.command(c.Data)
	if c.Unawaited { // a result has the values of its key
		return results, err
	}
	return res.append(results), err
}

// Close releases the lock and the memory of the txn.
func (x *txn) Close() {
	if x.hubLocked {
		x.t.hub.mu.Unlock()
	}
	s := &x.t.scratch
	clear(s.events)
	s.events, s.batches = s.events[:0], s.batches[:0]
}

// Prepare adds the events to the batch, and deletes old ones.
func (x *txn) Prepare() error {
	t := x.t
	if err := x.writeEvents(func() (*pebble.Batch, error) { return x.b.Batch, nil }); err != nil {
		return err
	}
	if err := t.hist.save(x.b.Batch, &t.scratch); err != nil {
		return err
	}
	dropped, err := t.hist.prune(x.b, t.cfg.limits, x.state.Index, x.state.Clock)
	if err != nil {
		return err
	}
	x.ranges += dropped
	t.floor.Store(t.hist.floor(x.state.Index))
	return nil
}

// Publish updates what readers see, then wakes watchers.
func (x *txn) Publish() error {
	t := x.t
	t.cache.commit()
	if x.leases != nil {
		t.leases.Update(x.leases)
	}
	t.setWallOffset(x.state)
	t.index.Store(x.state.Index)
	if !x.hubLocked {
		t.hub.mu.Lock()
		x.hubLocked = true
	}
	if x.written > 0 { // watchers must read these events from the changelog
		t.hub.first = t.scratch.events[x.written-1].Index + 1
	}
	t.hub.publish(t.scratch.events, x.state.Index, t.floor.Load())
	t.timer.add(x.next)
	t.timer.setPrune(t.hist.due(t.cfg.limits))
	return t.limitRanges(x.ranges)
}

// If the wall clock jumps by more than clockJumpAlarm, a warning is logged.
const clockJumpAlarm = 10 * time.Second

// setWallOffset gives readers the new offset from cluster time to wall time. It logs a warning
// if the wall clock jumped.
func (t *Tree) setWallOffset(st *state.Meta) {
	old := t.wallOffset.Swap(st.WallOffset)
	if by := time.Duration(st.WallOffset - old); by.Abs() > clockJumpAlarm && st.Clock != 0 {
		t.cfg.Logger.Warn("wall clock jumped, or the new leader has another time; clients see other expiration times, but TTLs do not change",
			"by", by.Round(time.Second))
	}
}

// maxRanges is the number of range deletions after which limitRanges starts a flush.
// Range deletions slow down reads until a compaction removes them.
const maxRanges = 100

func (t *Tree) limitRanges(more int) error {
	if t.ranges += more; t.ranges < maxRanges {
		return nil
	}
	t.ranges = 0
	_, err := t.db.AsyncFlush()
	return err
}

func (x *txn) command(data []byte) (result, error) {
	c, err := decodeCommand(data)
	if err != nil { // only without Levels
		return result{Err: &kv.Error{Code: kv.CodeRaftInternal, Cause: err.Error()}}, nil
	}
	if e := c.validate(); e != nil {
		return result{Err: e}, nil
	}
	var ev kv.Event
	switch c.Op {
	case OpSet, OpCreate, OpCreateInOrder:
		ev, err = x.put(&c)
	case OpUpdate, OpCompareAndSwap:
		ev, err = x.modify(&c)
	case OpDelete, OpCompareAndDelete:
		ev, err = x.remove(&c)
	case OpExpire:
		return result{}, x.expire(c.Max, min(x.state.Clock, expireLimit(data)))
	case OpPutMember:
		return result{}, x.putMember(&c)
	case OpDropMember:
		return result{}, x.dropMember(c.Member.ID)
	case OpGrant:
		err = x.grant(&c)
	case OpRevoke:
		err = x.revoke(c.Lease)
	case opExpireLeases:
		err = x.expireLeases(&c)
	}
	// A *kv.Error is the result of the command. Any other error is fatal.
	if e, ok := errors.AsType[*kv.Error](err); ok {
		return result{Err: e}, nil
	}
	return result{Event: ev}, err
}

// kvError returns an error for the client with the current store index.
func (x *txn) kvError(code kv.Code, cause string) error {
	return &kv.Error{Code: code, Cause: cause, Index: x.state.Index}
}

// put applies set, create and create-in-order.
func (x *txn) put(c *Command) (kv.Event, error) {
	key, action := c.Key, kv.ActionCreate
	switch {
	case c.Op == OpCreateInOrder:
		key = orderedKey(key, x.state.Index+1)
	case c.Op == OpSet:
		action = kv.ActionSet
	}
	if key == "/" {
		return kv.Event{}, x.kvError(kv.CodeRootReadOnly, "/")
	}
	index := x.state.Index + 1
	r := &record{dir: c.Dir, created: index, modified: index, version: 1, value: c.Value}
	if err := x.setLifetime(key, r, c); err != nil {
		return kv.Event{}, err
	}
	old, err := x.record(key)
	if err != nil {
		return kv.Event{}, err
	}
	switch {
	case old != nil && action == kv.ActionCreate:
		return kv.Event{}, x.kvError(kv.CodeKeyExists, key)
	case old != nil && old.dir:
		return kv.Event{}, x.kvError(kv.CodeNotFile, key)
	case old == nil && c.Refresh:
		return kv.Event{}, x.notFound(key)
	case old == nil:
		if err := x.makeParents(key); err != nil {
			return kv.Event{}, err
		}
	}
	if c.Refresh {
		r.value = old.value
	}
	if r.dir {
		r.value = ""
	}
	if err := x.writeNode(key, old, r); err != nil {
		return kv.Event{}, err
	}
	return x.emit(action, r.node(key, x.calendar()), x.prevNode(key, old), c.Refresh)
}

// modify applies update and compare-and-swap.
func (x *txn) modify(c *Command) (kv.Event, error) {
	action := kv.ActionUpdate
	if c.Op == OpCompareAndSwap {
		action = kv.ActionCompareAndSwap
	}
	if c.Key == "/" {
		return kv.Event{}, x.kvError(kv.CodeRootReadOnly, "/")
	}
	old, err := x.existing(c.Key)
	if err != nil {
		return kv.Event{}, err
	}
	if old.dir && (c.compares() || c.Value != "") {
		return kv.Event{}, x.kvError(kv.CodeNotFile, c.Key)
	}
	if err := x.checkCondition(c, old); err != nil {
		return kv.Event{}, err
	}
	index := x.state.Index + 1
	r := new(*old)
	r.version++
	if err := x.setLifetime(c.Key, r, c); err != nil {
		return kv.Event{}, err
	}
	if !c.Refresh && !r.dir {
		r.value = c.Value
	}
	node := r.node(c.Key, x.calendar())
	node.ModifiedIndex = index
	if !r.dir { // etcd 3.4 does not store the new index of a directory either
		r.modified = index
	}
	if err := x.writeNode(c.Key, old, r); err != nil {
		return kv.Event{}, err
	}
	return x.emit(action, node, x.prevNode(c.Key, old), c.Refresh)
}

// remove applies delete and compare-and-delete.
func (x *txn) remove(c *Command) (kv.Event, error) {
	if c.Key == "/" {
		if c.compares() {
			return kv.Event{}, x.kvError(kv.CodeNotFile, "")
		}
		return kv.Event{}, x.kvError(kv.CodeRootReadOnly, "/")
	}
	old, err := x.existing(c.Key)
	if err != nil {
		return kv.Event{}, err
	}
	if old.dir {
		if c.compares() || !c.Dir && !c.Recursive {
			return kv.Event{}, x.kvError(kv.CodeNotFile, c.Key)
		}
		if !c.Recursive {
			full, err := x.hasChildren(c.Key)
			if err != nil {
				return kv.Event{}, err
			}
			if full {
				return kv.Event{}, x.kvError(kv.CodeDirNotEmpty, c.Key)
			}
		}
	}
	if err := x.checkCondition(c, old); err != nil {
		return kv.Event{}, err
	}
	action := kv.ActionDelete
	if c.compares() {
		action = kv.ActionCompareAndDelete
	}
	return x.removeNode(action, c.Key, old)
}

// checkCondition returns an error if the node does not meet the condition of a
// compare-and-swap or compare-and-delete.
func (x *txn) checkCondition(c *Command, old *record) error {
	if !c.compares() {
		return nil
	}
	var cause string
	if c.PrevValue != "" && c.PrevValue != old.value {
		cause = fmt.Sprintf("[%s != %s]", c.PrevValue, old.value)
	}
	if c.PrevIndex != 0 && c.PrevIndex != old.modified {
		if cause != "" {
			cause += " "
		}
		cause += fmt.Sprintf("[%d != %d]", c.PrevIndex, old.modified)
	}
	if cause != "" {
		return x.kvError(kv.CodeCompareFailed, cause)
	}
	return nil
}

// expiry returns the cluster time at which a node written now expires; 0 means never.
func (x *txn) expiry(c *Command) int64 {
	switch {
	case c.TTL == 0:
		return 0
	case c.TTL > 0 && x.state.Clock > math.MaxInt64-1-int64(c.TTL):
		return math.MaxInt64 - 1
	}
	return max(x.state.Clock+int64(max(c.TTL, 0)), 1)
}

// expire removes at most count nodes that expire up to the given time, earliest first.
func (x *txn) expire(count int, until int64) error {
	b, err := x.b.Readable()
	if err != nil {
		return err
	}
	var keys [][]byte
	err = stored.Scan(b, []byte{tableExpiry}, tableEnd(tableExpiry), func(k, _ []byte) (bool, error) {
		at, _, ok := splitExpiryKey(k)
		if !ok {
			return false, fmt.Errorf("malformed expiry key %x", k)
		}
		if at > until || len(keys) >= count {
			return false, nil
		}
		keys = append(keys, bytes.Clone(k))
		return true, nil
	})
	if err != nil {
		return err
	}
	for _, k := range keys {
		at, key, _ := splitExpiryKey(k)
		if err := x.b.Delete(k, nil); err != nil {
			return err
		}
		r, err := x.record(key)
		if err != nil {
			return err
		}
		// Skip stale expiry entries. Removing a directory leaves the entries of its children
		// behind, and their keys may have been reused since.
		if r == nil || r.expires != at {
			continue
		}
		if _, err := x.removeNode(kv.ActionExpire, key, r); err != nil {
			return err
		}
		x.t.expired.Add(1)
	}
	return nil
}

// putMember stores the attributes that a member publishes. This increases the store
// index, as every change does, but makes no event.
func (x *txn) putMember(c *Command) error {
	if err := x.b.Set(memberKey(c.Member.ID), appendMember(nil, c.Member), nil); err != nil {
		return err
	}
	x.useIndex()
	return nil
}

// dropMember deletes the published attributes of a member.
func (x *txn) dropMember(id uint64) error {
	if err := x.b.Delete(memberKey(id), nil); err != nil {
		return err
	}
	x.useIndex()
	return nil
}

// prevNode returns the previous node for an event, or nil if old is nil.
func (x *txn) prevNode(key string, old *record) *kv.Node {
	if old == nil {
		return nil
	}
	n := old.node(key, x.calendar())
	return &n
}

// calendar shows the time of the command, so that all members make the same events.
func (x *txn) calendar() calendar {
	return calendar{offset: x.state.WallOffset, now: wallAt(x.state.Clock, x.state.WallOffset)}
}
