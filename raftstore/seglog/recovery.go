package seglog

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/raftstore"
)

// The files of a log, besides LOCK:
//
//	0000000007.seg    segment 7
//	0000000003.spare  an old segment file, to be reused
//	seglog            marker: the directory contains a log; created after the first segment
const (
	segmentSuffix = ".seg"
	spareSuffix   = ".spare"
	markerName    = "seglog"
)

func segmentName(number uint32) string { return fmt.Sprintf("%010d%s", number, segmentSuffix) }

// fileNumbers returns the sorted numbers of the files with the given suffix.
func fileNumbers(names []string, suffix string) []uint32 {
	var ns []uint32
	for _, name := range names {
		digits, ok := strings.CutSuffix(name, suffix)
		n, err := strconv.ParseUint(digits, 10, 32)
		if ok && err == nil && n > 0 && len(digits) == 10 {
			ns = append(ns, uint32(n))
		}
	}
	slices.Sort(ns)
	return ns
}

// segment is a segment that was read from disk.
type segment struct {
	segmentHeader
	seed     uint32 // checksum of the header
	data     []byte // the whole file; nil after readRecords
	fileSize int

	end         int    // offset after the last valid record
	lostBytes   int    // size of the records after end, which are incomplete or not linked by prev
	lastSum     uint32 // checksum of the last valid record, or seed
	recordCount int
	next        *nextSegment // from the last record, if it is a kindNext
	synced      int          // largest synced offset in any record
	minSize     uint32       // largest file size in any record
}

// nextSegment identifies the segment that follows.
type nextSegment struct{ number, seed uint32 }

// scanResult is the log that the scanner found.
type scanResult struct {
	logIndex
	seeds    map[uint32]uint32 // by segment number
	numbers  []uint32          // of the segments in use, in order
	tail     *segment          // the last segment; nil if there is none
	previous *segment          // the segment before tail; nil if there is none
	obsolete []uint32          // numbers of segments that the log does not need
}

// scanner reads all segments of a log from a directory.
type scanner struct {
	fs    FS
	dir   string
	buf   []byte // reused for each segment
	group group  // reused for each record
}

// scan reads and checks all segments among the files with the given names.
func (s *scanner) scan(ctx context.Context, names []string) (*scanResult, error) {
	all := fileNumbers(names, segmentSuffix)
	// A crash can bring back deleted segments, so use only the last run of consecutive numbers:
	// of 3, 6, 7 and 8, segment 3 is obsolete.
	from := len(all) - 1
	for ; from > 0 && all[from-1]+1 == all[from]; from-- {
	}
	log := &scanResult{seeds: make(map[uint32]uint32)}
	if len(all) == 0 {
		return log, nil
	}
	log.obsolete, log.numbers = all[:from:from], all[from:]
	for i, number := range log.numbers {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		seg, err := s.readSegment(number)
		if err != nil {
			return nil, err
		}
		used, err := log.addSegment(seg, i == len(log.numbers)-1)
		if err != nil {
			return nil, err
		}
		if !used {
			log.numbers = log.numbers[:i]
			log.obsolete = append(log.obsolete, number)
			break
		}
		if err := s.readRecords(seg, &log.logIndex); err != nil {
			return nil, err
		}
	}
	return log, log.checkComplete()
}

// readSegment reads the file of a segment and decodes its header.
func (s *scanner) readSegment(number uint32) (*segment, error) {
	name := filepath.Join(s.dir, segmentName(number))
	b, err := readFile(s.fs, name, s.buf)
	if err != nil {
		return nil, err
	}
	s.buf = nil
	seg := &segment{data: b, fileSize: len(b)}
	if seg.segmentHeader, seg.seed, err = decodeSegmentHeader(b); err != nil {
		return nil, corrupt(number, 0, err.Error())
	}
	if seg.number != number {
		return nil, corrupt(number, 0, fmt.Sprintf("it is segment %d", seg.number))
	}
	seg.end, seg.lastSum, seg.synced = firstRecord, seg.seed, firstRecord
	seg.minSize = seg.segmentHeader.size
	return seg, nil
}

func readFile(fsys FS, name string, buf []byte) (b []byte, err error) {
	f, err := fsys.Open(name)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	b = slices.Grow(buf[:0], int(size))[:size]
	n, err := f.ReadAt(b, 0)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return b[:n], err
}

// corrupt returns an ErrCorrupt for an offset of a segment.
func corrupt(number uint32, offset int, what string) error {
	return fmt.Errorf("%w: %s, offset %d: %s", raftstore.ErrCorrupt, segmentName(number), offset, what)
}

// addSegment checks that a segment follows the last one, and adds it. It returns false
// if the segment was created just before a crash and never used.
func (log *scanResult) addSegment(seg *segment, last bool) (used bool, err error) {
	prev := log.tail
	switch {
	case prev == nil:
		log.logIndex = newLogIndex(seg.state)
	case prev.next == nil && last && !seg.hasRecords():
		return false, nil
	case prev.next == nil:
		// The previous segment lacks its final record. A crash cannot explain this, because a
		// segment is fully synced before the next one gets a record.
		return false, corrupt(prev.number, prev.end, "a synced record is damaged")
	case *prev.next != nextSegment{seg.number, seg.seed}:
		return false, corrupt(seg.number, 0, "it does not follow "+segmentName(prev.number))
	case seg.state != log.state():
		return false, corrupt(seg.number, 0, "its state differs from the end of "+segmentName(prev.number))
	}
	log.previous, log.tail = prev, seg
	log.seeds[seg.number] = seg.seed
	return true, nil
}

// findRecords searches the segment from an offset on for valid records, even outside the
// checksum chain. This helps to tell damage from an interrupted write. It returns the offset up
// to which the records prove the file synced, and the end of the last record; (0, from) if it
// finds none.
func (seg *segment) findRecords(from int) (synced, end int) {
	end = from
	for at := from; at < len(seg.data); at += alignment {
		if r, ok := recordAt(seg.data, seg.seed, at); ok {
			synced, end = max(synced, int(r.synced)), max(end, at+recordHeaderSize+int(r.length))
		}
	}
	return synced, end
}

func (seg *segment) hasRecords() bool {
	_, end := seg.findRecords(firstRecord)
	return end > firstRecord
}

// readRecords applies the records of a segment to the index, up to the first one that
// is invalid or not linked by prev.
func (s *scanner) readRecords(seg *segment, ix *logIndex) error {
	for seg.next == nil {
		r, ok := recordAt(seg.data, seg.seed, seg.end)
		if !ok || r.prev != seg.lastSum {
			break
		}
		p, next, ok := r.payload(seg.data)
		if !ok {
			break
		}
		if err := s.apply(r, p, seg, ix); err != nil {
			return corrupt(seg.number, seg.end, err.Error())
		}
		seg.end, seg.lastSum = next, r.sum
		seg.recordCount++
		seg.synced, seg.minSize = max(seg.synced, int(r.synced)), max(seg.minSize, r.size)
	}
	if len(seg.data) < int(seg.minSize) {
		return corrupt(seg.number, len(seg.data), fmt.Sprintf("the file is truncated; it had %d bytes", seg.minSize))
	}
	if seg.next == nil {
		synced, end := seg.findRecords(seg.end)
		if synced > seg.end {
			return corrupt(seg.number, seg.end, "a synced record is damaged")
		}
		seg.lostBytes = end - seg.end
	}
	s.buf, seg.data = seg.data, nil
	return nil
}

func (s *scanner) apply(r record, p []byte, seg *segment, ix *logIndex) error {
	switch r.kind {
	case kindGroup:
		if err := s.group.decode(p, int(r.offset)+recordHeaderSize, seg.number); err != nil {
			return err
		}
		return ix.applyGroup(&s.group)
	case kindState:
		if len(p) != stateSize {
			return errMalformed
		}
		if decodeState(p) != ix.state() {
			return errors.New("the state does not match the records before it")
		}
		return nil
	case kindNext:
		if len(p) != 8 {
			return errMalformed
		}
		seg.next = &nextSegment{le.Uint32(p), le.Uint32(p[4:])}
		return nil
	}
	return errMalformed
}

// checkComplete checks that no segment and no entry is missing.
func (log *scanResult) checkComplete() error {
	if next := log.tail.next; next != nil {
		return fmt.Errorf("%w: %s is missing", raftstore.ErrCorrupt, segmentName(next.number))
	}
	if log.missing > 0 {
		return fmt.Errorf("%w: entries %d to %d are missing: they are in segments before %s",
			raftstore.ErrCorrupt, log.base.Index+1, log.base.Index+log.missing, segmentName(log.numbers[0]))
	}
	return nil
}

// findPebbleFile returns the name of a file that belongs to a Pebble database, or ""
// if there is none.
func findPebbleFile(names []string) string {
	for _, name := range names {
		for _, prefix := range []string{"MANIFEST-", "OPTIONS-", "marker."} {
			if strings.HasPrefix(name, prefix) {
				return name
			}
		}
	}
	return ""
}

// listFiles returns the names of the files in a directory. A missing directory is
// empty. It returns an error for a Pebble database.
func listFiles(fsys FS, dir string) ([]string, error) {
	names, err := fsys.List(dir)
	if isMissing(err) {
		return nil, nil
	}
	if name := findPebbleFile(names); err == nil && name != "" {
		return nil, fmt.Errorf("it holds a Pebble database (%s), not a log of segments; remove the member from the cluster and add it again", name)
	}
	return names, err
}
