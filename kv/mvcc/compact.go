package mvcc

import (
	"context"
	"encoding/binary"
	"errors"
	"sort"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/internal/stored"
)

// Compact gives up the history before a revision. Reads and watches of older revisions then fail. The leader
// frees their space in the background.
//
// Errors: ErrCompacted if the history does not reach further back, and ErrFutureRevision.
func (s *Store) Compact(ctx context.Context, revision int64) error {
	_, err := s.proposeAsRoot(ctx, binary.AppendVarint(s.command(codeCompact, 0), revision))
	return err
}

// Clean returns when no compacted version counts for the quota.
func (s plumbing) Clean(ctx context.Context) error {
	for goal := s.currentHead().compacted; s.currentHead().cleaned < goal; {
		if _, err := s.propose(ctx, s.command(codeClean, 0)); err != nil {
			return err
		}
	}
	return nil
}

// Defragment waits until no compacted version counts for the quota. It then returns the space of all deleted data
// to the file system of this member. A member also does this by itself after a large compaction.
func (s *Store) Defragment(ctx context.Context) error {
	if err := s.currentHead().checkRoot(s.caller); err != nil {
		return err
	}
	if err := friend.Of(s).Clean(ctx); err != nil {
		return err
	}
	db := s.db.Acquire()
	if db == nil {
		return ErrClosed
	}
	defer db.Release()
	return db.Reclaim(ctx)
}

func (s plumbing) cleanWhenDirty(ctx context.Context) error {
	if err := s.Clean(ctx); err != nil {
		return err
	}
	select {
	case <-ctx.Done():
	case <-s.dirty:
	}
	return nil
}

// maxCompactInterval is the longest time between two automatic compactions, as in etcd's mode "revision".
const maxCompactInterval = 5 * time.Minute

// compactOld waits, and then applies Config.Retention and Config.RetainRevisions. The log has the time of
// each revision, so restarts and elections do not delay a compaction.
func (s *Store) compactOld(ctx context.Context) error {
	age, count := s.cfg.Retention, s.cfg.RetainRevisions
	if age <= 0 && count <= 0 {
		<-ctx.Done()
		return nil
	}
	interval := maxCompactInterval
	if age > 0 {
		interval = min(age, interval)
	}
	if err := wait.Sleep(ctx, interval); err != nil {
		return err
	}
	var goal, compacted int64
	err := s.inView(ctx, func(v *view) (err error) {
		if goal, compacted = v.revision-max(count, 0), max(v.compacted, 1); age <= 0 {
			return nil
		}
		limit := s.replicator.Clock() - int64(age)
		goal = compacted + int64(sort.Search(int(max(goal-compacted, 0)), func(i int) bool {
			record, readErr := stored.Get(v.reader, logKey(nil, compacted+1+int64(i)))
			err = errors.Join(err, readErr)
			stamp, _ := binary.Varint(record)
			return stamp > limit
		}))
		return err
	})
	if err != nil || goal <= compacted {
		return err
	}
	if err := s.Compact(ctx, goal); !errors.Is(err, ErrCompacted) { // else a client was faster
		return err
	}
	return nil
}

func (x *applier) compact(revision int64) error {
	switch err := x.checkRoot(x.caller); {
	case err != nil:
		return err
	case revision <= x.compacted:
		return ErrCompacted
	case revision > x.revision:
		return ErrFutureRevision
	}
	x.compacted = revision
	return x.clean()
}

// cleanBatch is about the number of changes that one command cleans up. It lets other writes proceed
// during a large compaction.
const cleanBatch = 2000

// clean deletes the next undo records and records of the log that a compaction has made unreadable. The log
// keeps the compacted revision itself, because a watch may begin there.
//
// A command does this, and no goroutine on each member, so that the size is the same on all members.
func (x *applier) clean() error {
	if x.cleaned == x.compacted {
		return nil
	}
	r, err := x.tables()
	if err != nil {
		return err
	}
	budget, before := cleanBatch, x.cleaned
	x.cleaned = x.compacted
	return stored.Scan(r, logKey(nil, max(before, 0)), logKey(nil, x.compacted+1), func(key, record []byte) (bool, error) {
		revision := lastNumber(key)
		if budget <= 0 {
			x.cleaned = revision - 1
			return false, nil
		}
		err := eachChange(record, func(c change) error {
			if revision == before {
				return nil
			}
			if budget--; c.undoSize == 0 {
				return nil
			}
			x.size -= c.undoSize
			x.batch.Freed += c.undoSize
			return x.deleteUndo(r, c, revision)
		})
		if err == nil && revision < x.compacted {
			err = x.batch.Delete(key, nil)
		}
		return true, err
	})
}

// SkipRevisions raises the revision by n and compacts the history, so that clients notice the loss of
// writes that they have seen. The change is not replicated:
// call it right after the database was opened, on the first member of a new cluster.
func (s plumbing) SkipRevisions(n int64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	db := s.db.Acquire()
	if db == nil {
		return ErrClosed
	}
	defer db.Release()
	s.head.revision += n
	s.head.compacted = s.head.revision
	s.hub.skipTo(s.head.revision)
	return db.Set(headKey, s.head.append(nil), pebble.NoSync)
}
