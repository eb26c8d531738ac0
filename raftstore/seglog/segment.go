package seglog

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
)

// A segment file is extended with zeros, in growing steps. So a small log takes little
// space, and most syncs need not write a new file size. Each write is padded with
// zeros to the end of a page, so that the kernel never has to read a page before
// changing it.
const (
	pageSize    = 4 << 10
	initialSize = 64 << 10
	maxGrowth   = 1 << 20
	// A record of this size extends the file only by itself. Zeros would cost more than the syncs that they speed up.
	largeRecord = maxGrowth / 8
)

// zeros is the largest extension of a file. Read-only. Outside the heap, it takes no memory.
var zeros [maxGrowth]byte

// tail is the last segment, to which records are appended.
type tail struct {
	file        File
	number      uint32
	seed        uint32 // checksum of the segment's header; record checksums continue from it
	maxFileSize int    // exceeded only by a single larger record

	end        int    // offset after the last record
	lastSum    uint32 // checksum of the last record, or seed
	synced     int    // offset up to which the file is synced
	fileSize   int
	syncedSize int // file size at the last sync
}

// write appends a record. buf contains space for the header, followed by the
// payload. write returns buf for reuse.
func (t *tail) write(buf []byte, kind byte) ([]byte, error) {
	r := record{prev: t.lastSum, offset: uint32(t.end), synced: uint32(t.synced), size: uint32(t.syncedSize), kind: kind}
	buf, sum := fillHeader(buf, r, t.seed)
	end := t.end + len(buf)
	length := roundUp(end, pageSize)
	if length > t.fileSize {
		grown := min(t.fileSize+min(max(t.fileSize, initialSize), maxGrowth), t.maxFileSize)
		if len(buf) >= largeRecord {
			grown = 0
		}
		t.fileSize = max(length, grown)
		length = t.fileSize
	}
	for pad := length - end; pad > 0; pad = length - t.end - len(buf) {
		buf = append(buf, zeros[:min(pad, len(zeros))]...)
	}
	if _, err := t.file.WriteAt(buf, int64(t.end)); err != nil {
		return nil, fmt.Errorf("write %s: %w", segmentName(t.number), err)
	}
	t.end, t.lastSum = end, sum
	return buf, nil
}

// sync makes all records durable.
func (t *tail) sync() error {
	if err := t.file.Sync(); err != nil {
		return fmt.Errorf("sync %s: %w", segmentName(t.number), err)
	}
	t.synced, t.syncedSize = t.end, t.fileSize
	return nil
}

func roundUp(n, to int) int { return (n + to - 1) / to * to }

// rewriteRange reads a range of a file and writes it again. If an earlier process had
// a failed sync, the page cache may contain data that is not on disk and that the
// kernel considers clean. Only a new write gets it to the disk.
func rewriteRange(f File, from, to int) error {
	if from == to {
		return nil
	}
	from -= from % pageSize
	b := make([]byte, to-from)
	if _, err := f.ReadAt(b, int64(from)); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	_, err := f.WriteAt(b, int64(from))
	return err
}

// createSegment creates a segment that begins with the given state. It reuses a spare
// file if there is one. The file gets its segment name only after its header is
// synced.
func (s *Store) createSegment(number uint32, st state) (*tail, error) {
	spare := fmt.Sprintf("%010d%s", number, spareSuffix)
	if n := len(s.spares); n > 0 {
		spare = s.spares[n-1]
		s.spares = s.spares[:n-1]
	}
	f, err := s.fs.OpenReadWrite(s.path(spare))
	if err != nil {
		return nil, fmt.Errorf("create %s: %w", spare, err)
	}
	t := &tail{file: f, number: number, maxFileSize: s.maxFileSize}
	if err := s.writeSegmentHeader(t, spare, st); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return t, nil
}

// writeSegmentHeader writes the header of a new segment, and then gives its file the
// name of a segment.
func (s *Store) writeSegmentHeader(t *tail, spare string, st state) error {
	size, err := t.file.Size()
	if err != nil {
		return fmt.Errorf("stat %s: %w", spare, err)
	}
	write := pageSize
	t.fileSize = int(size)
	if least := min(initialSize, s.maxFileSize); t.fileSize < least {
		t.fileSize, write = least, least
	}
	h := segmentHeader{nonce: rand.Uint64(), number: t.number, size: uint32(t.fileSize), state: st}
	b := h.append(make([]byte, 0, write))
	t.seed = le.Uint32(b[headerSumOffset:])
	if _, err := t.file.WriteAt(b[:write], 0); err != nil {
		return fmt.Errorf("write %s: %w", spare, err)
	}
	if err := t.file.Sync(); err != nil {
		return fmt.Errorf("sync %s: %w", spare, err)
	}
	t.end, t.lastSum, t.synced, t.syncedSize = firstRecord, t.seed, firstRecord, t.fileSize
	return s.fs.Rename(s.path(spare), s.path(segmentName(t.number)))
}

// maxSpares is how many files are kept for reuse.
const maxSpares = 2

// recycle renames the file of a segment to a spare file, or removes it if there are
// enough.
func (s *Store) recycle(number uint32) error {
	name := segmentName(number)
	size, err := s.fileSize(name)
	if err != nil {
		return fmt.Errorf("recycle %s: %w", name, err)
	}
	if len(s.spares) == maxSpares || size > int64(s.maxFileSize) {
		return s.fs.RemoveAll(s.path(name))
	}
	spare := fmt.Sprintf("%010d%s", number, spareSuffix)
	if err := s.fs.Rename(s.path(name), s.path(spare)); err != nil {
		return err
	}
	s.spares = append(s.spares, spare)
	return nil
}

// rotate begins a new segment and ends the current one with a record that names the
// new one.
func (s *Store) rotate() error {
	old := s.tail
	next, err := s.createSegment(old.number+1, s.index.state())
	if err != nil {
		return err
	}
	b := reserveHeader(s.buf)
	b = le.AppendUint32(le.AppendUint32(b, next.number), next.seed)
	s.buf, err = old.write(b, kindNext)
	if err == nil {
		err = old.sync()
	}
	if err != nil {
		return errors.Join(err, next.file.Close())
	}
	s.mu.Lock()
	s.segments = append(s.segments, segmentRef{number: next.number, seed: next.seed})
	s.mu.Unlock()
	s.tail = next
	return old.file.Close()
}
