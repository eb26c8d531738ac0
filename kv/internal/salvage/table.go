package salvage

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/block/blockkind"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
)

// TableSuffix ends the name of a table file.
const TableSuffix = ".sst"

// OpenTable opens a table file without a cache. The options must have their defaults.
func OpenTable(ctx context.Context, o *pebble.Options, path string) (*sstable.Reader, error) {
	f, err := o.FS.Open(path)
	if err != nil {
		return nil, err
	}
	readable, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	table, err := sstable.NewReader(ctx, readable, o.MakeReaderOptions())
	if err != nil {
		return nil, errors.Join(err, readable.Close())
	}
	return table, nil
}

type rangeDeletion struct {
	from, to []byte // to is excluded
	sequence uint64
}

func (r Record) isDeletedBy(d rangeDeletion) bool {
	return r.Sequence < d.sequence && bytes.Compare(d.from, r.Key) <= 0 && bytes.Compare(r.Key, d.to) < 0
}

// readTable yields the readable records of a table, and adds its gaps and range deletions to the reader. The
// argument is the gap that the loss of the whole table leaves.
func (r *reader) readTable(whole Gap) iter.Seq[Record] {
	return func(yield func(Record) bool) {
		table, err := OpenTable(r.ctx, r.options, r.options.FS.PathJoin(r.dir, whole.File))
		if err != nil {
			r.addGap(whole)
			return
		}
		defer table.Close()
		if r.readDeletions(table) != nil {
			r.addGap(whole)
		}
		blockEnds := r.blockEnds(table)
		var gap *Gap // its end is the next readable key
		last := slices.Clone(whole.From)
		for from := []byte{}; ; {
			err := readFrom(table, from, func(found Record) bool {
				if gap != nil {
					gap.To = slices.Clone(found.Key)
					r.addGap(*gap)
					gap = nil
				}
				last = append(last[:0], found.Key...)
				from = append(append(from[:0], found.Key...), 0)
				return yield(found)
			})
			if err == nil {
				break
			}
			if gap == nil {
				gap = &Gap{File: whole.File, From: slices.Clone(last), To: whole.To}
			}
			i, _ := slices.BinarySearchFunc(blockEnds, from, bytes.Compare)
			if i == len(blockEnds) {
				break
			}
			from = append(slices.Clone(blockEnds[i]), 0)
		}
		if gap != nil {
			r.addGap(*gap)
		}
	}
}

// readFrom reads a table from a key on, up to its end or its next bad block.
func readFrom(table *sstable.Reader, from []byte, yield func(Record) bool) error {
	isInBlob := false
	blobs := sstable.DebugHandlesBlobContext // it reads no blob file
	blobs.BlobHandleFn = noting(blobs.BlobHandleFn, &isInBlob)
	it, err := table.NewIter(sstable.NoTransforms, nil, nil, blobs)
	if err != nil {
		return err
	}
	for kv := it.SeekGE(from, 0); kv != nil; kv = it.Next() {
		found := Record{Key: kv.K.UserKey, Sequence: uint64(kv.SeqNum())}
		switch kind := kv.Kind(); {
		case kind != pebble.InternalKeyKindSet && kind != pebble.InternalKeyKindSetWithDelete:
			found.isDeleted = true
		case isInBlob:
			found.isInBlob = true
		default:
			if found.Value, _, err = kv.Value(nil); err != nil {
				return errors.Join(err, it.Close())
			}
		}
		isInBlob = false
		if !yield(found) {
			_ = it.Close() // an error would make the caller go on
			return nil
		}
	}
	return it.Close()
}

// noting returns f, changed to set a flag. The type of its result is internal to Pebble.
func noting[P, V any](f func(P, []byte) V, isCalled *bool) func(P, []byte) V {
	return func(preface P, rest []byte) V {
		*isCalled = true
		return f(preface, rest)
	}
}

func (r *reader) readDeletions(table *sstable.Reader) error {
	it, err := table.NewRawRangeDelIter(r.ctx, block.NoFragmentTransforms, sstable.NoReadEnv)
	if it == nil || err != nil {
		return err
	}
	defer it.Close()
	span, err := it.First()
	for ; span != nil; span, err = it.Next() {
		d := rangeDeletion{from: slices.Clone(span.Start), to: slices.Clone(span.End), sequence: uint64(span.LargestSeqNum())}
		r.deletions = append(r.deletions, d)
	}
	return err
}

// blockEnds returns for each block of a table a key that is at least its last one. It leaves out the blocks of
// an index that is unreadable.
func (r *reader) blockEnds(table *sstable.Reader) (ends [][]byte) {
	layout, err := table.Layout()
	if err != nil {
		return nil
	}
	for _, handle := range layout.Index {
		noMetadata := func(*block.Metadata, []byte) error { return nil }
		buffer, err := table.BlockReader().Read(r.ctx, block.NoReadEnv, nil, handle, blockkind.SSTableIndex, noMetadata)
		if err != nil {
			continue
		}
		var index colblk.IndexIter
		_ = index.Init(table.Comparer, buffer.BlockData(), sstable.NoTransforms) // cannot fail
		for ok := index.First(); ok; ok = index.Next() {
			ends = append(ends, slices.Clone(index.Separator()))
		}
		buffer.Release()
	}
	return ends
}
