// Package salvage reads what is left of a damaged Pebble database.
//
// Pebble's iterators end at the first bad block, and a block near the top of the tree can span most keys. So
// this package reads each table file by itself, skips its bad blocks, and merges the files by the sequence
// numbers of their records.
package salvage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/record"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// A Record is the latest readable version of a key.
type Record struct {
	Key, Value []byte
	Sequence   uint64

	isDeleted bool
	isInBlob  bool // Value is not set
}

// A Gap is a range of keys whose latest versions may be lost. A nil bound is open.
type Gap struct {
	File     string
	From, To []byte
}

// Damage is what Read could not read.
type Damage struct {
	Gaps []Gap

	hasAllTables bool // the manifest names the live tables, so Gaps is complete
}

// Spares reports whether Read has certainly seen the latest version of a key.
func (d Damage) Spares(key []byte) bool {
	return d.hasAllTables && !slices.ContainsFunc(d.Gaps, func(g Gap) bool {
		beginsBefore := bytes.Compare(g.From, key) <= 0
		endsAfter := g.To == nil || bytes.Compare(key, g.To) <= 0
		return beginsBefore && endsAfter
	})
}

// Read passes each readable record of the database in dir to keep, in the order of the keys. The record is valid
// during the call. Values in blob files count as lost, because the store keeps only its history there. Read changes no file of the database, and fails if another process has the database open.
func Read(ctx context.Context, dir string, o *pebble.Options, keep func(Record) error) (Damage, error) {
	lock, err := pebble.LockDirectory(dir, o.FS)
	if err != nil {
		return Damage{}, fmt.Errorf("the database is in use or missing: %w", err)
	}
	defer lock.Close()
	o.Lock = lock
	o.ReadOnly = true
	o.DisableConsistencyCheck = true
	o.EnsureDefaults()
	r := &reader{ctx: ctx, dir: dir, options: o}
	if db, err := pebble.Open(dir, o); err == nil {
		defer db.Close()
		r.db = db
	}
	tables, err := r.listTables()
	if err != nil {
		return Damage{}, err
	}
	err = r.merge(tables, keep)
	return Damage{Gaps: r.gaps, hasAllTables: r.hasAllTables}, err
}

// Skim is like Read, but takes no lock and reports no gaps. It reads all table files, also the outdated ones.
func Skim(ctx context.Context, dir string, o *pebble.Options, keep func(Record) error) error {
	o.EnsureDefaults()
	names, err := o.FS.List(dir)
	if err != nil {
		return err
	}
	r := &reader{ctx: ctx, dir: dir, options: o}
	return r.merge(allTables(names), keep)
}

type reader struct {
	ctx     context.Context
	dir     string
	options *pebble.Options
	db      *pebble.DB // nil if the database does not open

	hasAllTables bool // see Damage
	gaps         []Gap
	deletions    []rangeDeletion
}

// listTables returns the live table files, each with the bounds of its keys. If the manifest is damaged, or names a
// missing file, it returns all table files.
func (r *reader) listTables() (tables []Gap, err error) {
	names, err := r.options.FS.List(r.dir)
	if err != nil {
		return nil, err
	}
	if r.db == nil || !r.hasWholeManifests(names) {
		return allTables(names), nil
	}
	levels, err := r.db.SSTables()
	if errors.Is(err, fs.ErrNotExist) { // Pebble then tells no bounds
		r.addGap(Gap{File: "a table file is gone"})
		return allTables(names), nil
	}
	r.hasAllTables = err == nil
	for _, t := range slices.Concat(levels...) {
		tables = append(tables, Gap{File: t.BackingSSTNum.String() + TableSuffix, From: t.Smallest.UserKey, To: t.Largest.UserKey})
	}
	return tables, err
}

// allTables returns the table files in a list of names, without bounds.
func allTables(names []string) (tables []Gap) {
	slices.Sort(names)
	for _, name := range slices.Backward(names) { // of two equal versions, merge takes the first
		if strings.HasSuffix(name, TableSuffix) {
			tables = append(tables, Gap{File: name})
		}
	}
	return tables
}

// hasWholeManifests reads the manifests to their ends. Pebble takes a bad record for the end of the file.
func (r *reader) hasWholeManifests(names []string) bool {
	for _, name := range names {
		if strings.HasPrefix(name, "MANIFEST-") && readRecords(r.options.FS, r.options.FS.PathJoin(r.dir, name)) != nil {
			return false
		}
	}
	return true
}

func readRecords(fsys vfs.FS, path string) error {
	f, err := fsys.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	for records := record.NewReader(f, 0); ; {
		next, err := records.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			_, err = io.Copy(io.Discard, next)
		}
		if err != nil {
			return err
		}
	}
}

// A cursor is at the next record of one table.
type cursor struct {
	Record
	file string
	next func() (Record, bool)
}

func (r *reader) merge(tables []Gap, keep func(Record) error) error {
	var cursors []*cursor
	for _, t := range tables {
		next, stop := iter.Pull(r.readTable(t))
		defer stop()
		if first, ok := next(); ok {
			cursors = append(cursors, &cursor{Record: first, file: t.File, next: next})
		}
	}
	var key []byte
	for len(cursors) > 0 && r.ctx.Err() == nil {
		latest := slices.MinFunc(cursors, func(a, b *cursor) int { return compare(a.Record, b.Record) })
		if found, ok := r.resolve(latest); ok {
			if err := keep(found); err != nil {
				return err
			}
		}
		key = append(key[:0], latest.Key...)
		cursors = slices.DeleteFunc(cursors, func(c *cursor) bool { return !c.skip(key) })
	}
	return r.ctx.Err()
}

// compare orders by key, and the latest version first.
func compare(a, b Record) int {
	if order := bytes.Compare(a.Key, b.Key); order != 0 || a.Sequence == b.Sequence {
		return order
	}
	if a.Sequence > b.Sequence {
		return -1
	}
	return 1
}

// skip moves past all versions of a key. It reports whether the table has more records.
func (c *cursor) skip(key []byte) (ok bool) {
	for ok = true; ok && bytes.Equal(c.Key, key); {
		c.Record, ok = c.next()
	}
	return ok
}

// resolve returns the record of a cursor, unless the key is deleted or the value is in a blob file.
func (r *reader) resolve(c *cursor) (found Record, ok bool) {
	found = c.Record
	if found.isDeleted || slices.ContainsFunc(r.deletions, found.isDeletedBy) {
		return found, false
	}
	if found.isInBlob {
		r.addGap(Gap{File: c.file, From: bytes.Clone(found.Key), To: bytes.Clone(found.Key)})
	}
	return found, !found.isInBlob
}

// addGap widens the last gap if that is of the same file and table, so that blob values make few gaps.
func (r *reader) addGap(g Gap) {
	if len(r.gaps) > 0 {
		last := &r.gaps[len(r.gaps)-1]
		isSameTable := len(last.To) > 0 && len(g.From) > 0 && last.To[0] == g.From[0]
		if last.File == g.File && isSameTable && bytes.Compare(last.To, g.From) <= 0 {
			last.To = g.To
			return
		}
	}
	r.gaps = append(r.gaps, g)
}

// Overlap returns the part of a range that is in one table of the database, without the byte of that table. An
// empty bound of the result is open.
func Overlap(from, to []byte, table byte) (first, last string, ok bool) {
	beginsLater := len(from) > 0 && from[0] > table
	endsEarlier := len(to) > 0 && to[0] < table
	if beginsLater || endsEarlier {
		return "", "", false
	}
	if len(from) > 0 && from[0] == table {
		first = string(from[1:])
	}
	if len(to) > 0 && to[0] == table {
		last = string(to[1:])
	}
	return first, last, true
}

// Describe names the keys between two results of Overlap.
func Describe(keys, first, last string) string {
	text := keys
	if first != "" {
		text += fmt.Sprintf(" from %.100q", first)
	}
	if last != "" {
		text += fmt.Sprintf(" up to %.100q", last)
	}
	return text
}
