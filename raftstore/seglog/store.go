package seglog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"path/filepath"
	"sync"

	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/internal/durable"
)

// Store is a raftstore.LogStore in segment files. Only one goroutine may call Append
// at a time; reads may run concurrently. A Store has no goroutines of its own.
//
// After the first disk error the Store cannot be used any more: the failed call and all
// later ones return the error, and nothing more is written. The process continues.
type Store struct {
	fs          FS
	dir         string
	log         *slog.Logger
	maxFileSize int // size at which a new segment begins, in bytes
	lock        io.Closer
	readOnly    bool
	wasTorn     bool // immutable after Open

	// Used only by Append, Open and Close.
	tail    *tail
	spares  []string // names of files to reuse for new segments
	buf     []byte   // reused for each record
	failure error    // the first disk error

	// mu guards the fields below. Only Append changes them, so Append may read them
	// without mu.
	mu       sync.Mutex
	index    logIndex
	segments []segmentRef // of the log, with consecutive numbers
}

// segmentRef is what readers need to know about a segment.
type segmentRef struct {
	number  uint32
	seed    uint32 // checksum of the segment's header
	readers int    // the file is not reused while readers > 0
}

var _ raftstore.LogStore = (*Store)(nil)

// Config configures a Store. All fields except Dir have a default.
type Config struct {
	// Dir is the directory of the log. It is created if it does not exist.
	Dir string
	// FS is the file system. Default: the operating system's.
	FS FS
	// Logger receives a line when a disk error ends the log, and when data was lost in
	// a crash. Default: no logging.
	Logger *slog.Logger
	// SegmentBytes is the size at which a new segment begins. Only a single larger group
	// can make a segment larger. An existing log can be opened with another value.
	// Default: 16 MiB.
	SegmentBytes int64
	// ReadOnly opens an existing log without changing a file. Append fails.
	ReadOnly bool
}

const (
	defaultSegmentSize = 16 << 20
	minSegmentSize     = 2 * pageSize
	maxSegmentSize     = 1 << 30
	maxBuffer          = 4 << 20 // largest buffer that is kept for the next Append
)

// Open opens the log in c.Dir and creates it if it does not exist. It locks the directory
// until Close. The end of ctx cancels Open, but does not affect an open Store.
//
// Open returns an error if the disk has no space for another segment, even if none is
// needed now. It returns raftstore.ErrCorrupt if the log is damaged. Changes that were
// not synced before a crash may be lost, but only from the end: the changes before the
// first lost one are all there.
func Open(ctx context.Context, c Config) (*Store, error) {
	if c.Dir == "" {
		return nil, errors.New("seglog: Config.Dir is empty")
	}
	s := &Store{fs: c.FS, dir: c.Dir, log: c.Logger, maxFileSize: int(c.SegmentBytes), readOnly: c.ReadOnly}
	s.fs = cmp.Or[FS](s.fs, osFS{durable.OS()})
	s.log = cmp.Or(s.log, slog.New(slog.DiscardHandler))
	s.maxFileSize = cmp.Or(s.maxFileSize, defaultSegmentSize)
	s.maxFileSize = roundUp(min(max(s.maxFileSize, minSegmentSize), maxSegmentSize), pageSize)
	if err := s.open(ctx); err != nil {
		return nil, fmt.Errorf("seglog: open %s: %w", c.Dir, errors.Join(err, s.release()))
	}
	return s, nil
}

func (s *Store) path(name string) string { return filepath.Join(s.dir, name) }

func (s *Store) open(ctx context.Context) error {
	// Check this before creating the lock file: the directory may belong to another
	// program.
	if _, err := listFiles(s.fs, s.dir); err != nil {
		return err
	}
	if !s.readOnly {
		if err := s.fs.MkdirAll(s.dir); err != nil {
			return err
		}
	}
	var err error
	if s.lock, err = s.fs.Lock(s.path("LOCK")); err != nil {
		return err
	}
	names, err := listFiles(s.fs, s.dir)
	if err != nil {
		return err
	}
	hasMarker, err := s.hasMarker(names)
	if err != nil {
		return err
	}
	found, err := (&scanner{fs: s.fs, dir: s.dir}).scan(ctx, names)
	if err != nil {
		return err
	}
	if s.readOnly {
		s.adopt(found)
		return nil
	}
	if err := s.checkDiskSpace(); err != nil {
		return err
	}
	if err := s.fs.SyncDir(s.dir); err != nil {
		return err
	}
	if err := s.loadSpares(names); err != nil {
		return err
	}
	switch {
	case found.tail != nil:
		err = s.openLog(found)
	case hasMarker:
		err = fmt.Errorf("%w: all segments are missing", raftstore.ErrCorrupt)
	default:
		err = s.createLog()
	}
	if err != nil || hasMarker {
		return err
	}
	return s.fs.WriteFile(s.path(markerName), []byte(magic))
}

// WasTorn reports whether Open has found an incomplete end of the log. A crash leaves one. So does damage to the
// last writes, which the member may have acknowledged.
func (s *Store) WasTorn() bool { return s.wasTorn }

// createLog creates the first segment.
func (s *Store) createLog() (err error) {
	if s.tail, err = s.createSegment(1, state{}); err != nil {
		return err
	}
	s.segments = []segmentRef{{number: 1, seed: s.tail.seed}}
	return nil
}

// openLog prepares a log that was found on disk for Append.
func (s *Store) openLog(found *scanResult) error {
	for _, number := range found.obsolete {
		if err := s.recycle(number); err != nil {
			return err
		}
	}
	if lost := found.tail.lostBytes; lost > 0 {
		s.log.Warn("seglog: log lost its end in a crash; if the member acknowledged the last write, it may be missing here",
			"file", segmentName(found.tail.number), "offset", found.tail.end, "bytes", lost, "last", found.last())
	}
	s.adopt(found)
	// If the last segment has no records, the end of the previous segment may not be
	// synced.
	if previous := found.previous; previous != nil && found.tail.recordCount == 0 {
		f, err := s.rewriteUnsynced(previous)
		if err != nil {
			return err
		}
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			return fmt.Errorf("sync %s: %w", segmentName(previous.number), err)
		}
	}
	seg := found.tail
	f, err := s.rewriteUnsynced(seg)
	if err != nil {
		return err
	}
	s.tail = &tail{
		file: f, number: seg.number, seed: seg.seed, maxFileSize: s.maxFileSize,
		end: seg.end, lastSum: seg.lastSum, synced: seg.synced, fileSize: seg.fileSize, syncedSize: int(seg.minSize),
	}
	if err := s.writeState(); err != nil {
		return err
	}
	return s.tail.sync()
}

// adopt makes the entries that were found readable.
func (s *Store) adopt(found *scanResult) {
	s.index = found.logIndex
	s.wasTorn = found.tail != nil && found.tail.lostBytes > 0
	for _, number := range found.numbers {
		s.segments = append(s.segments, segmentRef{number: number, seed: found.seeds[number]})
	}
}

// rewriteUnsynced opens the file of a segment, and rewrites the part that may not be
// synced.
func (s *Store) rewriteUnsynced(seg *segment) (File, error) {
	name := segmentName(seg.number)
	f, err := s.fs.OpenReadWrite(s.path(name))
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", name, err)
	}
	if err := rewriteRange(f, seg.synced, seg.end); err != nil {
		return nil, fmt.Errorf("rewrite %s: %w", name, errors.Join(err, f.Close()))
	}
	return f, nil
}

// writeState appends a record with the state of the log.
func (s *Store) writeState() (err error) {
	s.buf, err = s.tail.write(s.index.state().append(reserveHeader(s.buf)), kindState)
	return err
}

// hasMarker reports whether the directory has contained a log before.
func (s *Store) hasMarker(names []string) (bool, error) {
	for _, name := range names {
		if name != markerName {
			continue
		}
		b, err := s.fs.ReadFile(s.path(name))
		var format int
		if n, _ := fmt.Sscanf(string(b), "strake seglog %d\n", &format); n == 1 && format > 1 {
			err = fmt.Errorf("%w: the log has format %d, this program knows 1", raftstore.ErrLevel, format)
		}
		if err == nil && string(b) != magic {
			err = fmt.Errorf("%w: %s has unexpected content", raftstore.ErrCorrupt, name)
		}
		return err == nil, err
	}
	return false, nil
}

// checkDiskSpace makes Open fail early and clearly on a full disk. The log could continue in
// its existing files for a while, but the program's other writes would fail.
func (s *Store) checkDiskSpace() error {
	const name = "room.tmp"
	err := s.fs.WriteFile(s.path(name), make([]byte, initialSize))
	if err = errors.Join(err, s.fs.RemoveAll(s.path(name))); err != nil {
		return fmt.Errorf("check for free disk space: %w", err)
	}
	return nil
}

// loadSpares lists the spare files that can be reused and removes the others.
func (s *Store) loadSpares(names []string) error {
	for _, number := range fileNumbers(names, spareSuffix) {
		name := fmt.Sprintf("%010d%s", number, spareSuffix)
		size, err := s.fileSize(name)
		if err != nil {
			return err
		}
		if len(s.spares) < maxSpares && size <= int64(s.maxFileSize) {
			s.spares = append(s.spares, name)
		} else if err := s.fs.RemoveAll(s.path(name)); err != nil {
			return err
		}
	}
	return nil
}

func (s *Store) fileSize(name string) (int64, error) {
	f, err := s.fs.Open(s.path(name))
	if err != nil {
		return 0, err
	}
	size, err := f.Size()
	return size, errors.Join(err, f.Close())
}

// State returns the hard state, the base and the index of the last entry.
func (s *Store) State() (raftstore.LogState, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return raftstore.LogState{Hard: s.index.hard, Base: s.index.base, Last: s.index.last()}, nil
}

// Append writes a group as one record, with a single write and, if sync is set, a
// single fdatasync. If the group is invalid, for example because it would leave a gap,
// Append returns an error and changes nothing. Any other error is final.
//
// Append runs in the caller's goroutine. It allocates only the index of the entries in
// memory, 12 bytes each.
func (s *Store) Append(g raftstore.LogGroup, sync bool) error {
	if s.failure != nil {
		return s.failure
	}
	if s.readOnly {
		return errors.New("seglog: the log is read-only")
	}
	if err := s.index.check(&g); err != nil {
		return fmt.Errorf("seglog: %w", err)
	}
	length := groupSize(&g)
	if length > maxPayload {
		return fmt.Errorf("seglog: a group of %d bytes is too large", length)
	}
	if err := s.append(&g, length, sync); err != nil {
		return s.markFailed(err)
	}
	return nil
}

// markFailed records the error that ends the Store.
func (s *Store) markFailed(err error) error {
	s.failure = fmt.Errorf("seglog: %w", err)
	s.log.Error("seglog: log failed", "err", err)
	return s.failure
}

func (s *Store) append(g *raftstore.LogGroup, size int, sync bool) error {
	if len(g.Entries) > 0 || g.Base != nil || g.Trim != nil || g.Hard != nil {
		if s.tail.end > firstRecord && s.tail.end+recordHeaderSize+size+alignment+nextRecordSize > s.maxFileSize {
			if err := s.rotate(); err != nil {
				return err
			}
		}
		if err := s.write(g); err != nil {
			return err
		}
	}
	if !sync {
		return nil
	}
	if s.tail.synced < s.tail.end {
		if err := s.tail.sync(); err != nil {
			return err
		}
	}
	return s.recycleSegments()
}

// write appends the record of a group and updates the index.
func (s *Store) write(g *raftstore.LogGroup) (err error) {
	offset := s.tail.end + recordHeaderSize
	s.buf, err = s.tail.write(appendGroup(reserveHeader(s.buf), g, s.tail.seed), kindGroup)
	if err != nil {
		return err
	}
	if cap(s.buf) > maxBuffer {
		s.buf = nil
	}
	offset += groupSize(g)
	for i := range g.Entries {
		offset -= entryHeaderSize + len(g.Entries[i].Data)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	ix := &s.index
	if g.Base != nil {
		ix.rebase(*g.Base)
	}
	if g.Trim != nil {
		ix.trim(*g.Trim)
	}
	if len(g.Entries) > 0 {
		ix.truncate(g.Entries[0].Index)
	}
	for i := range g.Entries {
		n := len(g.Entries[i].Data)
		ix.locations = append(ix.locations, location{s.tail.number, uint32(offset), uint32(n)})
		offset += entryHeaderSize + n
	}
	if g.Hard != nil {
		ix.hard = *g.Hard
	}
	return nil
}

// recycleSegments recycles the segments at the beginning of the log that have neither
// entries nor readers. Call it only when all records are synced.
func (s *Store) recycleSegments() error {
	for {
		s.mu.Lock()
		first := s.segments[0]
		drop := first.number < s.index.firstSegment(s.tail.number) && first.readers == 0
		if drop {
			s.segments = s.segments[1:]
		}
		s.mu.Unlock()
		if !drop {
			return nil
		}
		if err := s.recycle(first.number); err != nil {
			return err
		}
	}
}

// Shrink returns the space of trimmed entries to the file system, except in a segment that still has
// entries. Do not call it at the same time as Append. A disk error is final, as in Append.
func (s *Store) Shrink() error {
	if err := s.Append(raftstore.LogGroup{}, true); err != nil {
		return err
	}
	// Begin a small segment, so that the current one can go, too.
	for _, step := range []func() error{s.removeSpares, s.rotate, s.finish, s.recycleSegments, s.removeSpares} {
		if err := step(); err != nil {
			return s.markFailed(err)
		}
	}
	return nil
}

func (s *Store) removeSpares() (err error) {
	for _, name := range s.spares {
		err = errors.Join(err, s.fs.RemoveAll(s.path(name)))
	}
	s.spares = nil
	return err
}

// Close syncs the log and closes it. It returns an error if the disk has failed
// before.
func (s *Store) Close() error {
	if s.failure == nil && !s.readOnly {
		if err := s.finish(); err != nil {
			_ = s.markFailed(err)
		}
	}
	if err := errors.Join(s.failure, s.release()); err != nil {
		return fmt.Errorf("seglog: close %s: %w", s.dir, err)
	}
	return nil
}

// finish syncs the log and appends a record that marks all earlier records as synced. If one of
// them is invalid at the next Open, it counts as damage and not as an interrupted write.
func (s *Store) finish() error {
	if s.tail.synced < s.tail.end {
		if err := s.tail.sync(); err != nil {
			return err
		}
	}
	if err := s.writeState(); err != nil {
		return err
	}
	return s.tail.sync()
}

// release closes the files and unlocks the directory.
func (s *Store) release() (err error) {
	if s.tail != nil {
		err = s.tail.file.Close()
	}
	if s.lock != nil {
		err = errors.Join(err, s.lock.Close())
	}
	return err
}

// maxGap is how many bytes may lie between two entries that are fetched with one system call.
const maxGap = 4 << 10

// Entries returns the entries lo to hi-1, but stops before the total size exceeds
// maxBytes. It returns at least one entry.
func (s *Store) Entries(lo, hi, maxBytes uint64) ([]raftstore.LogEntry, error) {
	if lo >= hi {
		return nil, nil
	}
	locations, done := s.pin(lo, hi, maxBytes)
	if len(locations) == 0 {
		return nil, fmt.Errorf("%w: seglog: entry %d is missing", raftstore.ErrCorrupt, lo)
	}
	defer done()
	r := entryReader{fs: s.fs, dir: s.dir, seed: s.segmentSeed}
	entries, err := r.read(lo, locations)
	if err != nil {
		return nil, fmt.Errorf("seglog: %w", err)
	}
	return entries, nil
}

// pin returns the locations of entries. Their segments are not recycled until done is
// called.
func (s *Store) pin(lo, hi, maxBytes uint64) (locations []location, done func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ix := &s.index
	if lo <= ix.base.Index || lo > ix.last() {
		return nil, nil
	}
	n, size := uint64(0), uint64(0)
	for hi = min(hi, ix.last()+1); lo+n < hi; n++ {
		if size += uint64(ix.locate(lo + n).length); size > maxBytes && n > 0 {
			break
		}
	}
	from := lo - ix.base.Index - 1
	locations = append(locations, ix.locations[from:from+n]...)
	first, last := locations[0].segment, locations[n-1].segment
	s.addReaders(first, last, 1)
	return locations, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.addReaders(first, last, -1)
	}
}

// addReaders adds n to the reader count of the segments first to last.
func (s *Store) addReaders(first, last uint32, n int) {
	for number := first; number <= last; number++ {
		s.segments[number-s.segments[0].number].readers += n
	}
}

// segmentSeed returns the seed of a pinned segment.
func (s *Store) segmentSeed(number uint32) uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.segments[number-s.segments[0].number].seed
}

// entryReader reads entries from segments.
type entryReader struct {
	fs   FS
	dir  string
	seed func(number uint32) uint32 // returns the seed of a segment
}

// read reads consecutive entries at the given locations. index is the index of the
// first one.
func (r entryReader) read(index uint64, locations []location) ([]raftstore.LogEntry, error) {
	entries := make([]raftstore.LogEntry, 0, len(locations))
	for len(locations) > 0 {
		n := 1
		for n < len(locations) && locations[n].segment == locations[0].segment {
			n++
		}
		var err error
		if entries, err = r.readSegment(entries, index, locations[:n]); err != nil {
			return nil, err
		}
		locations = locations[n:]
		index += uint64(n)
	}
	return entries, nil
}

// readSegment is like read for locations in a single segment. It appends to entries.
func (r entryReader) readSegment(entries []raftstore.LogEntry, index uint64, locations []location) (_ []raftstore.LogEntry, err error) {
	number := locations[0].segment
	name := segmentName(number)
	f, err := r.fs.Open(filepath.Join(r.dir, name))
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	seed := r.seed(number)
	for len(locations) > 0 {
		n, from := 1, locations[0].offset
		for n < len(locations) && locations[n].offset-locations[n-1].end() <= maxGap {
			n++
		}
		b := make([]byte, locations[n-1].end()-from)
		if _, err := f.ReadAt(b, int64(from)); err != nil && !errors.Is(err, io.EOF) {
			return nil, fmt.Errorf("read %s: %w", name, err)
		}
		for _, p := range locations[:n] {
			e, err := decodeEntry(b[p.offset-from:p.end()-from], seed, index)
			if err != nil {
				return nil, corrupt(number, int(p.offset), err.Error())
			}
			entries = append(entries, e)
			index++
		}
		locations = locations[n:]
	}
	return entries, nil
}

// end returns the offset after the entry.
func (p location) end() uint32 { return p.offset + entryHeaderSize + p.length }

func isMissing(err error) bool { return errors.Is(err, fs.ErrNotExist) }
