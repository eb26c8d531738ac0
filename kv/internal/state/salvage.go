package state

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/strakeproject/strake/kv/internal/salvage"
	"github.com/strakeproject/strake/raftstore"
)

// A repairedSection is a Section that can go on with a part of its records.
type repairedSection interface {
	// Affected names the content of the section in a range of database keys. nil means no bound.
	Affected(from, to []byte) []string
	// Repair makes the records consistent again, and deletes the history. It returns what it has dropped.
	Repair(db *pebble.DB, meta *Meta) (dropped []string, err error)
}

// Salvage copies the readable records of a damaged database to the Machine, which must be open and empty. A record
// whose latest version is unreadable gets an earlier version, or is missing. Close the Machine afterwards.
//
// It returns a sentence for each loss, and the position from which the raft log may continue. That position is
// zero if it is lost itself. If no record is readable, both results are zero.
func (m *Machine) Salvage(ctx context.Context, from string) (pos raftstore.Position, losses []string, err error) {
	db := m.ref.Acquire()
	if db == nil {
		return pos, nil, ErrClosed
	}
	defer db.Release()
	var metaSequence, contentSequence uint64
	hasContent := false
	damage, err := salvage.Read(ctx, from, options(db.fs, newFailure(m.cfg.Logger)), func(r salvage.Record) error {
		switch {
		case string(r.Key) == string(metaState):
			metaSequence = r.Sequence
		case !isWrittenApart(r.Key):
			hasContent = true
			contentSequence = max(contentSequence, r.Sequence)
		}
		return db.Set(r.Key, r.Value, pebble.NoSync)
	})
	if err != nil {
		return pos, nil, fmt.Errorf("salvage %s: %w", from, db.failure.or(err))
	}
	if _, err := checkFormat(db); err != nil || !hasContent {
		return pos, nil, err
	}
	meta, err := ReadMeta(db)
	if err != nil {
		return pos, nil, err
	}
	for _, s := range m.sections {
		section, ok := s.(repairedSection)
		if !ok {
			continue
		}
		for _, gap := range damage.Gaps {
			for _, content := range section.Affected(gap.From, gap.To) {
				losses = append(losses, fmt.Sprintf("%s may be outdated or missing (%s)", content, gap.File))
			}
		}
		dropped, err := section.Repair(db.DB, &meta)
		if err != nil {
			return pos, nil, fmt.Errorf("repair the salvaged records: %w", db.failure.or(err))
		}
		losses = append(losses, dropped...)
	}
	// A compaction can reset the sequence number of the Meta, and leave those of older records.
	isLatest := damage.Spares(metaState) || contentSequence <= metaSequence
	if isLatest && meta.Position.Index > 0 {
		pos = meta.Position
	} else {
		losses = append(losses, "the writes of the last minutes may be missing, because the position in the log is lost")
	}
	err = errors.Join(db.Set(metaState, meta.append(nil), pebble.NoSync), db.flush(ctx))
	return pos, losses, db.failure.or(err)
}

// CountReadable returns the number of records that Salvage would keep of the database in dir, without the history.
// The index is the position of the database in the raft log, or 0 if that is unreadable.
func CountReadable(ctx context.Context, dir string) (records, index uint64, err error) {
	err = salvage.Skim(ctx, dir, options(vfs.Default, newFailure(slog.New(slog.DiscardHandler))), func(r salvage.Record) error {
		var meta Meta
		switch {
		case string(r.Key) == string(metaState) && meta.decode(r.Value) == nil:
			index = meta.Position.Index
		case !isWrittenApart(r.Key):
			records++
		}
		return nil
	})
	return records, index, err
}

// isWrittenApart reports whether a record can be newer than the Meta of an undamaged database. A batch writes
// the other records of table 'm' after its Meta, and kv/mvcc writes those of table 'H' ahead.
func isWrittenApart(key []byte) bool { return key[0] == 'm' || key[0] == 'H' || key[0] == 'e' }
