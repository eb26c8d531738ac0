//go:build linux

package install

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"slices"
	"strings"
	"unicode/utf16"

	"github.com/strakeproject/strake/internal/host/oschannel"
)

const (
	sectorSize = 512
	// edgeSize is the size of the areas at both ends of a disk that hold partition tables and other signatures.
	edgeSize = 1 << 20

	rootName  = "ROOT"
	emptyName = "_empty"
	espType   = "c12a7328-f81f-11d2-ba4b-00a0c93ec93b"
)

var le = binary.LittleEndian

// table is a GUID partition table (UEFI specification, chapter 5).
type table struct {
	mbr        []byte
	header     gptHeader
	entries    []gptEntry
	partitions []partition // the entries in use, sorted by offset
}

type gptHeader struct {
	Signature                                [8]byte
	Revision, Size, CRC, _                   uint32
	Self, Alternate, FirstUsable, LastUsable uint64
	Disk                                     guid
	EntriesAt                                uint64
	EntryCount, EntrySize, EntriesCRC        uint32
}

type gptEntry struct {
	Type, ID                guid
	First, Last, Attributes uint64
	Name                    [36]uint16
}

type partition struct {
	span
	number int
	name   string
	id     guid
}

// isCopied reports whether the partition goes from the image to the disk as it is.
func (p partition) isCopied() bool { return p.name != rootName && p.name != emptyName }

// span is a range of bytes. It excludes end.
type span struct{ start, end int64 }

func (s span) size() int64 { return s.end - s.start }

// cut returns the part of a chunk that lies in the span, or nil.
func (s span) cut(offset int64, chunk []byte) (start int64, data []byte) {
	start, end := max(s.start, offset), min(s.end, offset+int64(len(chunk)))
	if start >= end {
		return 0, nil
	}
	return start, chunk[start-offset : end-offset]
}

// parseTable reads the primary table from the first edgeSize bytes of a disk.
func parseTable(head []byte) (*table, error) {
	t := &table{mbr: head[:sectorSize]}
	h := &t.header
	if _, err := binary.Decode(head[sectorSize:], le, h); err != nil || string(h.Signature[:]) != "EFI PART" {
		return nil, errors.New("it has no GUID partition table with sectors of 512 bytes")
	}
	damaged := errors.New("its partition table is damaged")
	const entrySize = 128
	if h.CRC != h.checksum() || h.EntrySize != entrySize || h.EntriesAt < 2 || h.EntriesAt > edgeSize ||
		h.EntriesAt*sectorSize+uint64(h.EntryCount)*entrySize > edgeSize {
		return nil, damaged
	}
	raw := head[h.EntriesAt*sectorSize:][:h.EntryCount*entrySize]
	t.entries = make([]gptEntry, h.EntryCount)
	if _, err := binary.Decode(raw, le, t.entries); err != nil || crc32.ChecksumIEEE(raw) != h.EntriesCRC {
		return nil, damaged
	}
	for i, e := range t.entries {
		if e.Type == (guid{}) {
			continue
		}
		if e.First > e.Last || e.Last >= math.MaxInt64/sectorSize/2 {
			return nil, damaged
		}
		name, _, _ := strings.Cut(string(utf16.Decode(e.Name[:])), "\x00")
		t.partitions = append(t.partitions, partition{span{int64(e.First) * sectorSize, int64(e.Last+1) * sectorSize}, i + 1, name, e.ID})
	}
	slices.SortFunc(t.partitions, func(a, b partition) int { return cmp.Compare(a.start, b.start) })
	return t, nil
}

// checkLayout returns an error unless the table belongs to an image of the operating system.
func (t *table) checkLayout() error {
	end, roots := int64(edgeSize), 0
	for _, p := range t.partitions {
		if p.start < end {
			return fmt.Errorf("its partition %d overlaps another one, or the first MiB", p.number)
		}
		if end = p.end; p.name == rootName {
			roots++
		}
	}
	if t.version() == "" || roots != 1 {
		return fmt.Errorf("it needs a partition named %s, and one named %s", oschannel.Name("VERSION", ""), rootName)
	}
	return nil
}

// version returns the version in the name of the first /usr partition, or "".
func (t *table) version() string {
	for _, p := range t.partitions {
		if v, ok := strings.CutPrefix(p.name, oschannel.Name("", "")); ok && oschannel.CheckVersion(v) == nil {
			return v
		}
	}
	return ""
}

// end returns the offset after the last partition.
func (t *table) end() int64 { return t.partitions[len(t.partitions)-1].end }

// encode returns the first and the last sectors of a disk of the given size.
//
// The disk and its EFI system partition get new UUIDs, because systemd finds the boot disk by the second one.
// The other UUIDs stay: the kernel command line names those of /usr.
func (t *table) encode(diskSize int64) (primary, backup []byte) {
	entries := slices.Clone(t.entries)
	for i := range entries {
		if entries[i].Type.String() == espType {
			entries[i].ID = randomGUID()
		}
	}
	raw, _ := binary.Append(nil, le, entries) // fails only for a type without a fixed size
	h := t.header
	h.Disk, h.EntriesCRC = randomGUID(), crc32.ChecksumIEEE(raw)
	raw = padToSector(raw)
	last := uint64(diskSize/sectorSize - 1)
	backupEntries := last - uint64(len(raw)/sectorSize)
	h.LastUsable = backupEntries - 1

	mbr := bytes.Clone(t.mbr)
	const protectiveSize = 446 + 12 // the number of sectors in the first entry
	le.PutUint32(mbr[protectiveSize:], uint32(min(last, math.MaxUint32)))
	h.Self, h.Alternate, h.EntriesAt = 1, last, 2
	primary = slices.Concat(mbr, h.sector(), raw)
	h.Self, h.Alternate, h.EntriesAt = last, 1, backupEntries
	return primary, slices.Concat(raw, h.sector())
}

func (h gptHeader) checksum() uint32 {
	h.CRC = 0
	raw, _ := binary.Append(nil, le, h)
	return crc32.ChecksumIEEE(raw)
}

func (h gptHeader) sector() []byte {
	h.CRC = h.checksum()
	raw, _ := binary.Append(nil, le, h)
	return padToSector(raw)
}

func padToSector(b []byte) []byte { return append(b, make([]byte, -len(b)&(sectorSize-1))...) }

// guid is a UUID whose first three fields are little-endian.
type guid [16]byte

func randomGUID() (g guid) {
	_, _ = rand.Read(g[:])                      // never fails
	g[7], g[8] = g[7]&0x0f|0x40, g[8]&0x3f|0x80 // version 4, variant 1
	return g
}

func (g guid) String() string {
	return fmt.Sprintf("%08x-%04x-%04x-%x-%x", le.Uint32(g[:]), le.Uint16(g[4:]), le.Uint16(g[6:]), g[8:10], g[10:])
}
