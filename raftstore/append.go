package raftstore

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/strakeproject/strake/internal/wait"
)

// runAppends is the append goroutine.
func (n *Node) runAppends() {
	defer n.recoverBroken("log append")
	for {
		batch, ok := n.appends.next(n.ctx)
		if !ok {
			return
		}
		var err error
		n.counters.append.observe(n.appending.during(func() { err = n.appendAll(batch) }))
		if err != nil {
			if n.ctx.Err() == nil {
				n.fail(err)
			}
			return
		}
		n.runOnce()
	}
}

// appendAll stores entries, hard states and snapshots for raft:
//
//  1. A snapshot replaces the state and empties the log.
//  2. The entries and hard states up to the next snapshot are one write. It is synced if a
//     response promises that they are stored.
//  3. The responses go out.
//  4. At the end the log is trimmed, if the compactor asked for it.
func (n *Node) appendAll(batch []work) error {
	for rest := batch; len(rest) > 0; {
		if task := rest[0].task; task != nil {
			if err := task(); err != nil {
				return fmt.Errorf("raftstore: %w", err)
			}
			rest = rest[1:]
			continue
		}
		if m := rest[0].message; m.GetSnapshot() != nil {
			if err := n.installSnapshot(m); err != nil {
				return err
			}
		}
		var entries []*raftpb.Entry
		var hard *HardState
		var responses []*raftpb.Message
		writes, withEntries := 0, int32(0)
		for _, w := range rest {
			if writes > 0 && (w.task != nil || w.message.GetSnapshot() != nil) {
				break
			}
			writes++
			if es := w.message.GetEntries(); len(es) > 0 {
				withEntries++
				entries = mergeEntries(entries, es)
			}
			if h := hardState(w.message); h != nil {
				hard = h
			}
			responses = append(responses, w.message.GetResponses()...)
		}
		if err := n.raftLog.append(entries, hard, len(responses) > 0); err != nil {
			return fmt.Errorf("raftstore: %w", err)
		}
		n.inFlight.Add(-withEntries)
		n.release(responses)
		rest = rest[writes:]
	}
	n.appendsLeft.Add(-int32(len(batch)))
	if to := n.trim.Swap(0); to > 0 {
		if err := n.raftLog.trim(to); err != nil {
			return fmt.Errorf("raftstore: %w", err)
		}
		n.counters.truncations.Add(1)
	}
	return nil
}

// hardState returns the hard state that a storage message carries, or nil: raft
// sets the three fields together or not at all.
func hardState(m *raftpb.Message) *HardState {
	if m.Term == nil {
		return nil
	}
	return &HardState{Term: m.GetTerm(), Vote: m.GetVote(), Commit: m.GetCommit()}
}

// mergeEntries appends later entries. They replace earlier ones with the same index.
func mergeEntries(entries, later []*raftpb.Entry) []*raftpb.Entry {
	first := later[0].GetIndex()
	for len(entries) > 0 && entries[len(entries)-1].GetIndex() >= first {
		entries = entries[:len(entries)-1]
	}
	return append(entries, later...)
}

// release delivers the responses that raft attached to a storage message. Call it only after
// the entries of the message are stored or applied.
func (n *Node) release(responses []*raftpb.Message) {
	var own []*raftpb.Message
	for _, r := range responses {
		if r.GetTo() == n.id {
			own = append(own, r)
		} else {
			n.send(r)
		}
	}
	if len(own) > 0 {
		n.inbox.respond(own)
	}
}

// handAppend gives a storage message to the append goroutine. If the message has nothing that
// must be stored now, for example only a new commit index, handAppend sends the responses
// itself.
func (n *Node) handAppend(m *raftpb.Message) {
	if n.appendsLeft.Load() == 0 && m.GetSnapshot() == nil &&
		n.raftLog.idle(m.GetEntries(), hardState(m), len(m.GetResponses()) > 0) {
		responses := m.GetResponses()
		if h := hardState(m); h != nil {
			n.raftLog.lastHard = *h
			responses = slices.DeleteFunc(slices.Clone(responses), n.acks.repeats)
		}
		n.release(responses)
		n.runOnce()
		return
	}
	if entries := m.GetEntries(); len(entries) > 0 {
		n.delay.last = entries[len(entries)-1].GetIndex()
		n.inFlight.Add(1)
	}
	if m.GetSnapshot() != nil {
		n.receive.move(offered, installing)
	}
	n.appendsLeft.Add(1)
	n.appends.push(work{message: m})
}

// maxCommitAge is how long the commit index on disk may be outdated.
const maxCommitAge = time.Second

// storeCommit writes the commit index to the log once the stored one has been outdated for
// maxCommitAge. This has two purposes. A restarted member knows that its last entries were
// committed. And the last entries are no longer the final record of the log, where damage would
// be mistaken for an interrupted write.
func (n *Node) storeCommit(st *loopState) {
	if n.appendsLeft.Load() > 0 || n.raftLog.lastHard == n.raftLog.stored {
		st.commitAge = 0
		return
	}
	if st.commitAge += n.tickInterval(); st.commitAge >= maxCommitAge {
		st.commitAge = 0
		n.handTask(func() error { return n.raftLog.storeCommit(false) })
	}
}

// handTask runs a task on the append goroutine. An error ends the node. Only a task from the loop
// may use the fields of raftLog that have no lock.
func (n *Node) handTask(task func() error) {
	n.appendsLeft.Add(1)
	n.appends.push(work{task: task})
}

// raftLog is the log as raft sees it: the LogStore, with recent entries in memory. The
// append goroutine writes it and the loop reads it. The loop waits for the disk only when
// a member needs entries that are no longer in memory.
type raftLog struct {
	store  LogStore
	hard   *raftpb.HardState // as of Open
	conf   *raftpb.ConfState // as of Open
	maxMem int64
	markAt int64 // bytes between two marks
	// position returns the applied log position and the members, to describe a snapshot to
	// raft. The field is nil if the state machine is not a Snapshotter.
	position func() (Position, membership)
	reads    *atomic.Uint64 // counts reads from disk

	// The next three fields have no lock. The append goroutine owns them while it has work
	// (Node.appendsLeft > 0). Otherwise the raft loop owns them.
	lastHard HardState // the latest hard state
	stored   HardState // the latest one in the store
	unsynced bool      // the store holds writes that are not synced

	mu   sync.Mutex
	base LogPosition
	last uint64
	// tail holds the entries last-len(tail)+1 .. last. Entries are immutable.
	tail    []*raftpb.Entry
	tailMem int64
	// marks has an element about every markAt bytes.
	marks    []byteMark
	appended int64
}

// byteMark maps a log index to the total bytes appended up to it, counted from Open. The marks
// convert size limits such as LogRetainBytes to indexes.
type byteMark struct {
	index uint64
	bytes int64
}

const maxMarkBytes = 256 << 10

var _ raft.Storage = (*raftLog)(nil)

func (l *raftLog) InitialState() (*raftpb.HardState, *raftpb.ConfState, error) {
	return l.hard, l.conf, nil
}

func (l *raftLog) FirstIndex() (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.base.Index + 1, nil
}

func (l *raftLog) LastIndex() (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.last, nil
}

func (l *raftLog) Term(i uint64) (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case i < l.base.Index:
		return 0, raft.ErrCompacted
	case i == l.base.Index:
		return l.base.Term, nil
	case i > l.last:
		return 0, raft.ErrUnavailable
	case i >= l.tailFirst():
		return l.tail[i-l.tailFirst()].GetTerm(), nil
	}
	entries, err := l.read(i, i+1, 0)
	if err != nil {
		return 0, err
	}
	return entries[0].GetTerm(), nil
}

func (l *raftLog) Entries(lo, hi, maxSize uint64) ([]*raftpb.Entry, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case lo <= l.base.Index:
		return nil, raft.ErrCompacted
	case hi > l.last+1:
		return nil, raft.ErrUnavailable
	case lo < l.tailFirst():
		return l.read(lo, min(hi, l.tailFirst()), maxSize)
	}
	span := l.tail[lo-l.tailFirst() : hi-l.tailFirst()]
	var size uint64
	for n, e := range span {
		if size += uint64(len(e.GetData())); n > 0 && size > maxSize {
			span = span[:n]
			break
		}
	}
	return append([]*raftpb.Entry(nil), span...), nil
}

// Snapshot returns the position of the state. sendSnapshot makes the files.
func (l *raftLog) Snapshot() (*raftpb.Snapshot, error) {
	if l.position == nil {
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	return snapshotAt(l.position()), nil
}

// idle reports whether raftLog.append can skip the disk for these arguments. A changed commit
// index alone needs no write, because the leader sends it again after a restart.
func (l *raftLog) idle(entries []*raftpb.Entry, hard *HardState, promised bool) bool {
	return len(entries) == 0 && (!promised || !l.unsynced) &&
		(hard == nil || hard.Term == l.stored.Term && hard.Vote == l.stored.Vote)
}

// append writes entries and a hard state to the store, and then makes the entries visible to
// raft. It syncs if `promised` is true, which means that the write will be acknowledged.
func (l *raftLog) append(entries []*raftpb.Entry, hard *HardState, promised bool) error {
	if hard != nil {
		l.lastHard = *hard
	}
	if l.idle(entries, hard, promised) {
		return nil
	}
	g := LogGroup{Entries: make([]LogEntry, len(entries))}
	if h := l.lastHard; h != l.stored {
		g.Hard = &h
	}
	for i, e := range entries {
		g.Entries[i] = LogEntry{Index: e.GetIndex(), Term: e.GetTerm(), Kind: entryKind(e.GetType()), Data: e.GetData()}
	}
	if err := l.store.Append(g, promised); err != nil {
		return fmt.Errorf("append to log: %w", err)
	}
	l.stored, l.unsynced = l.lastHard, !promised
	if len(entries) == 0 {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.extendTail(entries)
	l.count(entries)
	return nil
}

// storeCommit writes the latest commit index. Only pairGuard needs a sync.
func (l *raftLog) storeCommit(sync bool) error {
	hard := l.lastHard
	if hard == l.stored && !sync {
		return nil
	}
	if err := l.store.Append(LogGroup{Hard: &hard}, sync); err != nil {
		return fmt.Errorf("append commit index to log: %w", err)
	}
	l.stored = hard
	return nil
}

// reset removes all entries. The log continues after a snapshot, whose position is base.
func (l *raftLog) reset(base LogPosition, hard HardState) error {
	if err := l.store.Append(LogGroup{Base: &base, Hard: &hard}, true); err != nil {
		return fmt.Errorf("base log at %d: %w", base.Index, err)
	}
	l.lastHard, l.stored, l.unsynced = hard, hard, false
	l.mu.Lock()
	defer l.mu.Unlock()
	l.base, l.last = base, base.Index
	l.tail, l.tailMem = nil, 0
	l.marks, l.appended = nil, 0
	return nil
}

// trim removes the entries up to index. It does nothing if the log does not hold index.
func (l *raftLog) trim(index uint64) error {
	l.mu.Lock()
	outside := index <= l.base.Index || index > l.last
	l.mu.Unlock()
	if outside {
		return nil
	}
	term, err := l.Term(index)
	if err != nil {
		return fmt.Errorf("trim log to %d: %w", index, err)
	}
	base := LogPosition{Index: index, Term: term}
	// Advance l.base first. Otherwise raft could ask for an entry that the store has just
	// removed.
	l.mu.Lock()
	l.base = base
	if first := l.tailFirst(); index >= first {
		for _, e := range l.tail[:index+1-first] {
			l.tailMem -= int64(len(e.GetData()))
		}
		clear(l.tail[:index+1-first])
		l.tail = l.tail[index+1-first:]
	}
	n := 0
	for n < len(l.marks) && l.marks[n].index <= index {
		n++
	}
	l.marks = append([]byteMark(nil), l.marks[n:]...)
	l.mu.Unlock()
	if err := l.store.Append(LogGroup{Trim: &base}, false); err != nil {
		return fmt.Errorf("trim log to %d: %w", index, err)
	}
	return nil
}

// count adds entries to appended and sets marks.
func (l *raftLog) count(entries []*raftpb.Entry) {
	first := entries[0].GetIndex()
	for n := len(l.marks); n > 0 && l.marks[n-1].index >= first; n-- {
		l.marks = l.marks[:n-1]
	}
	for _, e := range entries {
		l.appended += int64(len(e.GetData()))
	}
	if n := len(l.marks); n == 0 || l.appended-l.marks[n-1].bytes >= l.markAt {
		l.marks = append(l.marks, byteMark{l.last, l.appended})
	}
}

func (l *raftLog) total() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.appended
}

// bytesAfter estimates the bytes appended after an index.
func (l *raftLog) bytesAfter(index uint64) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if index >= l.last {
		return 0
	}
	var before int64
	for _, m := range l.marks {
		if m.index > index {
			break
		}
		before = m.bytes
	}
	return l.appended - before
}

// indexBefore returns an index up to which the log can be trimmed while at least `bytes` bytes
// remain. The index is rounded down to a byteMark; it is 0 if no mark qualifies.
func (l *raftLog) indexBefore(bytes int64) uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	var index uint64
	for _, m := range l.marks {
		if l.appended-m.bytes < bytes {
			break
		}
		index = m.index
	}
	return index
}

func (l *raftLog) extendTail(entries []*raftpb.Entry) {
	first := entries[0].GetIndex()
	keep := uint64(0)
	if first > l.tailFirst() {
		keep = first - l.tailFirst()
	}
	for _, e := range l.tail[keep:] {
		l.tailMem -= int64(len(e.GetData()))
	}
	// Readers copy the elements, so replacing them in place is safe.
	l.tail = append(l.tail[:keep], entries...)
	for _, e := range entries {
		l.tailMem += int64(len(e.GetData()))
	}
	l.last = entries[len(entries)-1].GetIndex()
	drop := 0
	for ; drop < len(l.tail)-1 && l.tailMem > l.maxMem; drop++ {
		l.tailMem -= int64(len(l.tail[drop].GetData()))
	}
	clear(l.tail[:drop])
	l.tail = l.tail[drop:]
}

// tailFirst is the index of the first entry in memory; l.last+1 if there is none.
func (l *raftLog) tailFirst() uint64 { return l.last + 1 - uint64(len(l.tail)) }

func (l *raftLog) read(lo, hi, maxSize uint64) ([]*raftpb.Entry, error) {
	l.reads.Add(1)
	stored, err := l.store.Entries(lo, hi, maxSize)
	if err != nil {
		return nil, fmt.Errorf("read log entries %d to %d: %w", lo, hi-1, err)
	}
	entries := make([]*raftpb.Entry, len(stored))
	for i, e := range stored {
		entries[i] = &raftpb.Entry{Index: new(e.Index), Term: new(e.Term), Type: raftpb.EntryNormal.Enum(), Data: e.Data}
		if e.Kind == EntryConfChange {
			entries[i].Type = raftpb.EntryConfChangeV2.Enum()
		}
	}
	return entries, nil
}

func entryKind(t raftpb.EntryType) EntryKind {
	if t == raftpb.EntryNormal {
		return EntryCommands
	}
	return EntryConfChange
}

// runCompactor keeps the log short. Once a second it flushes the state machine if needed, and
// trims the entries that neither a restart nor a lagging member needs.
func (n *Node) runCompactor() {
	defer n.recoverBroken("compactor")
	flushed := time.Now()
	quiet := quietLog{checked: flushed}
	for {
		var shrunk chan struct{}
		select {
		case <-n.ctx.Done():
			return
		case shrunk = <-n.shrinks:
		case <-wait.Beat(time.Second):
			if quiet.due(&n.cfg, n.raftLog.total()) {
				shrunk = make(chan struct{})
			}
		}
		did, err := n.compact(time.Since(flushed) > n.cfg.FlushInterval, shrunk)
		if err != nil {
			if n.ctx.Err() == nil {
				n.fail(err)
			}
			return
		}
		if did {
			flushed = time.Now()
		}
	}
}

// A quietLog notices when a large log has stopped growing. Only further writes would trim it.
type quietLog struct {
	checked     time.Time
	size, freed int64 // bytes appended up to the last check, and up to the last time that due was true
}

// due reports whether the log should shrink. appended counts all bytes that it has ever got.
func (q *quietLog) due(cfg *Config, appended int64) bool {
	if time.Since(q.checked) < cfg.FlushInterval {
		return false
	}
	grown := appended - q.size
	q.checked, q.size, q.freed = time.Now(), appended, min(q.freed, appended) // a snapshot resets the count
	if grown > cfg.LogRetainBytes/64 || appended-q.freed < cfg.LogRetainBytes/16 {
		return false
	}
	q.freed = appended
	return true
}

// compact trims the log. It first flushes the state machine if the unflushed entries exceed
// FlushBytes, or if FlushInterval has passed (`due`). It reports whether it has flushed.
// If shrunk is not nil, compact serves ShrinkLog, and the append goroutine closes shrunk at the end.
func (n *Node) compact(due bool, shrunk chan struct{}) (flushed bool, err error) {
	durable := n.snapshotter.Durable()
	waiting := n.raftLog.bytesAfter(durable)
	if waiting > n.cfg.FlushBytes || due && waiting > 0 || shrunk != nil {
		if err := n.snapshotter.Flush(n.saving.addTo(n.ctx)); err != nil {
			return false, fmt.Errorf("raftstore: flush state: %w", err)
		}
		flushed = true
		durable = n.snapshotter.Durable()
	}
	if shrunk != nil {
		to := n.trimTarget(durable)
		n.handTask(func() error {
			err := n.raftLog.trim(to)
			if store, ok := n.cfg.Log.(interface{ Shrink() error }); ok && err == nil {
				err = store.Shrink()
			}
			if err == nil {
				close(shrunk)
			}
			return err
		})
	} else if to := n.trimTarget(min(durable, n.raftLog.indexBefore(n.cfg.LogRetainBytes))); to > 0 {
		n.trim.Store(to)
		wait.Notify(n.appends.wake)
	}
	return flushed, nil
}

// ShrinkLog flushes the state, and trims this member's log without regard to Config.LogRetainBytes.
// A leader still keeps the entries that an active member needs. Any other member that lags then gets
// a snapshot. If the LogStore has a method Shrink() error, ShrinkLog calls it between two appends.
// Without a Snapshotter, ShrinkLog does nothing.
func (n *Node) ShrinkLog(ctx context.Context) error {
	for requests, shrunk := n.shrinks, make(chan struct{}); n.snapshotter != nil; {
		select {
		case requests <- shrunk:
			requests = nil
		case <-shrunk:
			return nil
		case <-n.ctx.Done():
			return ErrStopped
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// trimTarget returns the index up to which the log can be trimmed: at most durable.
func (n *Node) trimTarget(durable uint64) uint64 {
	// Keep unflushed entries, because a restart replays them. Keep entries after raft's applied
	// index, because raft reads them before it starts an election.
	st := n.Status()
	target := min(durable, st.Applied)
	// A leader keeps up to LogCapBytes for active members that lag.
	if slowest := st.slowestMatch(); slowest < target {
		target = max(slowest, min(target, n.raftLog.indexBefore(n.cfg.LogCapBytes)))
	}
	n.snapshots.mu.Lock()
	keepFrom := n.snapshots.keepFrom
	n.snapshots.mu.Unlock()
	if keepFrom != 0 {
		target = min(target, keepFrom)
	}
	return target
}
