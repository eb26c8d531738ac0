package state

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/raftstore"
)

// A small command can make large writes: it deletes a large value, or gives it a new lifetime. A member that
// ran out of memory there would do so at each start, and so would all others. Two rules bound the memory:
//
//  1. A section writes the history of large changes ahead of the batch, see [Batch.Ahead].
//  2. Apply commits a batch that has reached maxBatch, and goes on with a new one. From splitLevel on, it
//     also does so between two commands of one log entry.
const (
	maxBatch   = 16 << 20
	splitLevel = 5
)

// Apply implements [raftstore.StateMachine].
func (m *Machine) Apply(cmds []raftstore.Command, pos raftstore.Position) ([][]byte, error) {
	db, err := m.acquire()
	if err != nil {
		return nil, err
	}
	defer db.Release()
	all := make([]byte, 0, 64*len(cmds))
	m.ends = m.ends[:0]
	for isFirst := true; isFirst || len(m.ends) < len(cmds); isFirst = false {
		if all, err = m.applyBatch(cmds[len(m.ends):], pos, all); err != nil {
			return nil, err
		}
	}
	results := make([][]byte, len(cmds))
	begin := 0
	for i, end := range m.ends {
		results[i], begin = all[begin:end:end], end
	}
	return results, nil
}

// applyBatch commits the first commands, and appends their results. All commands together lead to pos.
func (m *Machine) applyBatch(cmds []raftstore.Command, pos raftstore.Position, results []byte) ([]byte, error) {
	size := 0
	for _, c := range cmds {
		size += len(c.Data)
	}
	b, err := m.newBatch(4 * size)
	if err != nil {
		return nil, err
	}
	m.txns = m.txns[:0]
	for _, s := range m.sections {
		m.txns = append(m.txns, s.Begin(b))
	}
	defer func() {
		for _, x := range m.txns {
			x.Close()
		}
		b.discard()
	}()
	whole, done := m.meta.Position, m.done // the last entry that is complete, and the part of the next one
	for i := range cmds {
		c, owner := &cmds[i], len(m.sections)-1
		for owner > 0 && !m.sections[owner].Owns(c.Data) {
			owner--
		}
		_, isOwn := CommandLevel(c.Data)
		if !isOwn && !done.has(c) {
			b.Meta.advance(c.Stamp, c.Wall)
			if results, err = m.txns[owner].Apply(c, results); err != nil {
				return nil, fmt.Errorf("apply command %d of entry %d: %w", c.Seq, c.Index, m.db.failure.or(m.db.NoteRead(err)))
			}
		}
		m.ends = append(m.ends, len(results))
		if i == len(cmds)-1 {
			break
		}
		endsEntry := cmds[i+1].Index != c.Index
		if endsEntry {
			whole = raftstore.Position{Index: c.Index, Term: c.Term, Membership: pos.Membership, Stamp: c.Stamp, Wall: c.Wall}
		}
		if b.Len() >= maxBatch && (endsEntry || c.Level >= splitLevel) {
			pos, done = whole, progress{entry: c.Index, stamp: c.Stamp, commands: c.Seq + 1}
			pos.Stamp, pos.Wall = c.Stamp, c.Wall
			break
		}
	}
	if pos.Index >= done.entry {
		done = progress{}
	}
	b.Meta.advance(pos.Stamp, pos.Wall)
	b.Meta.Position, b.Meta.Position.Stamp = pos, b.Meta.Clock
	if err := m.commit(b, m.txns, done); err != nil {
		return nil, fmt.Errorf("commit up to entry %d: %w", pos.Index, m.db.failure.or(err))
	}
	return results, nil
}

// retainBatch is the size in bytes up to which Pebble reuses the memory of a batch. It allows
// for batches being three to four times as large as the commands that they apply.
const retainBatch = 8 << 20

func (m *Machine) newBatch(size int) (*Batch, error) {
	if err := m.db.failure.or(nil); err != nil {
		return nil, err
	}
	b := m.db.NewBatch(pebble.WithInitialSizeBytes(size), pebble.WithMaxRetainedSizeBytes(retainBatch))
	return &Batch{Batch: b, DB: m.db, Meta: m.meta}, nil
}

func (m *Machine) commit(b *Batch, txns []Txn, done progress) error {
	for _, x := range txns {
		if err := x.Prepare(); err != nil {
			return err
		}
	}
	m.record = b.Meta.append(m.record[:0])
	err := b.Set(metaState, m.record, nil)
	if !m.db.marked {
		err = errors.Join(err, b.Set(metaFormat, []byte{formatVersion}, nil))
	}
	if members := b.Meta.Position.Membership; !bytes.Equal(members, m.meta.Position.Membership) {
		err = errors.Join(err, b.Set(metaMembership, members, nil))
	}
	if done != m.done {
		err = errors.Join(err, done.write(b.Batch))
	}
	if err = errors.Join(err, m.db.noteWrite(b), b.commitAhead()); err == nil {
		err = b.Commit(pebble.NoSync)
	}
	if err != nil {
		return err
	}
	m.db.marked = true
	if b.Freed > 0 {
		m.db.noteFreed(b.Freed, minReclaim)
	}
	m.meta, m.done = b.Meta, done
	m.meta.Position.Membership = slices.Clone(b.Meta.Position.Membership)
	for _, x := range txns {
		err = errors.Join(err, x.Publish())
	}
	return err
}

// A Batch has the writes of all sections for one call of Apply.
type Batch struct {
	*pebble.Batch
	DB   *DB  // has the state before the batch
	Meta Meta // as of the current command
	// Freed estimates the bytes that the batch deletes. After many, the database rewrites its files.
	Freed int64

	ahead *pebble.Batch // or nil
}

// Readable converts the batch, if necessary, to an indexed Pebble batch, which supports reads. A Batch
// starts write-only because that is faster.
func (b *Batch) Readable() (*pebble.Batch, error) {
	if err := b.commitAhead(); err != nil {
		return nil, err
	}
	if !b.Indexed() {
		indexed := b.DB.NewIndexedBatch()
		if err := indexed.Apply(b.Batch, nil); err != nil {
			return nil, errors.Join(err, indexed.Close())
		}
		if err := b.Close(); err != nil {
			return nil, errors.Join(err, indexed.Close())
		}
		b.Batch = indexed
	}
	return b.Batch, nil
}

// Ahead returns a batch for the next record, which reaches the database before the Batch and then takes no
// memory. Readers, a crash or a checkpoint may find the record without the Batch, so it must do no harm there.
func (b *Batch) Ahead() (*pebble.Batch, error) {
	var err error
	if b.ahead != nil && b.ahead.Len() >= 1<<20 {
		err = b.commitAhead()
	}
	if b.ahead == nil {
		b.ahead = b.DB.NewBatch()
	}
	return b.ahead, err
}

func (b *Batch) commitAhead() error {
	if b.ahead == nil {
		return nil
	}
	err := errors.Join(b.ahead.Commit(pebble.NoSync), b.ahead.Close())
	b.ahead = nil
	return b.DB.failure.or(err)
}

// discard releases the memory of a batch that is committed, or has failed.
func (b *Batch) discard() {
	if b.ahead != nil {
		_ = b.ahead.Close()
	}
	_ = b.Close()
}
