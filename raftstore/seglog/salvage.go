package seglog

import (
	"cmp"
	"context"
	"hash/crc32"
	"path/filepath"
	"slices"

	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/internal/durable"
)

// Salvage returns the readable entries of a damaged log, in the order of their indexes. A damaged record leaves
// a gap. The result includes trimmed entries that are still in the files. Salvage uses Dir and FS of cfg, and
// changes no file.
func Salvage(ctx context.Context, cfg Config) ([]raftstore.LogEntry, error) {
	cfg.FS = cmp.Or[FS](cfg.FS, osFS{durable.OS()})
	names, err := listFiles(cfg.FS, cfg.Dir)
	if err != nil {
		return nil, err
	}
	var entries []raftstore.LogEntry
	for _, number := range fileNumbers(names, segmentSuffix) {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		data, err := readFile(cfg.FS, filepath.Join(cfg.Dir, segmentName(number)), nil)
		if err != nil || len(data) < firstRecord {
			continue
		}
		// The damage may be in the header, or in its checksum.
		seg := &segment{data: data, seed: le.Uint32(data[headerSumOffset:])}
		if !seg.hasRecords() {
			seg.seed = crc32.Checksum(data[:headerSumOffset], castagnoli)
		}
		entries = seg.salvage(entries)
	}
	return entries, nil
}

// salvage applies the valid records of a segment to the entries. It passes an invalid record only if a later one
// proves that record synced. Otherwise the rest is left over from a crash.
func (seg *segment) salvage(entries []raftstore.LogEntry) []raftstore.LogEntry {
	synced, _ := seg.findRecords(firstRecord)
	for at, prev := firstRecord, seg.seed; at < len(seg.data); {
		r, isValid := recordAt(seg.data, seg.seed, at)
		var payload []byte
		var next int
		if isValid {
			payload, next, isValid = r.payload(seg.data)
		}
		isLeftOver := at > synced && r.prev != prev
		isTorn := at >= synced && !isValid
		if isLeftOver || isTorn {
			break
		}
		if !isValid {
			at += alignment
			continue
		}
		var g group
		if r.kind == kindGroup && g.decode(payload, at+recordHeaderSize, 0) == nil {
			entries = seg.appendGroup(entries, &g)
		}
		at = next
		prev = r.sum
	}
	return entries
}

func (seg *segment) appendGroup(entries []raftstore.LogEntry, g *group) []raftstore.LogEntry {
	if g.flags&flagBase != 0 {
		entries = nil
	}
	if g.count == 0 {
		return entries
	}
	keep, _ := slices.BinarySearchFunc(entries, g.firstIndex, func(e raftstore.LogEntry, index uint64) int { return cmp.Compare(e.Index, index) })
	entries = entries[:keep]
	for i, at := range g.locations {
		encoded := seg.data[at.offset:][:entryHeaderSize+at.length]
		if e, err := decodeEntry(encoded, seg.seed, g.firstIndex+uint64(i)); err == nil {
			entries = append(entries, e)
		}
	}
	return entries
}
