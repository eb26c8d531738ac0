package seglog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"

	"github.com/strakeproject/strake/raftstore"
)

// A segment file. All numbers are little-endian:
//
//	header   100 bytes, see segmentHeader
//	record   starts at a multiple of 8; the gap before the next one is zero
//	...
//	         unused: zeros, or old records if the file was reused
//
// A record:
//
//	4 sum      CRC-32C of the rest of these 32 bytes, continued from the seed
//	4 prev     sum of the previous record, or the seed for the first one
//	4 body     CRC-32C of the payload
//	4 length   of the payload
//	4 offset   of this record in the file
//	4 synced   the file was synced up to here when this record was written
//	4 size     the file had at least this size on disk at that time
//	1 kind     and 3 zero bytes
//	  payload
//
// The seed of a segment is the checksum of its header, which contains a random nonce.
// So old records in a reused file never verify. A record that verifies may still be
// left over from before a crash. It belongs to the log only if the prev fields lead to
// it from the start of the segment.
const (
	alignment         = 8
	segmentHeaderSize = 100
	recordHeaderSize  = 32
	firstRecord       = (segmentHeaderSize + alignment - 1) / alignment * alignment

	// maxPayload ensures that offsets fit into 32 bits.
	maxPayload = 1 << 30
)

const (
	// kindGroup contains a raftstore.LogGroup:
	//
	//	4 flags  base, trim, hard
	//	4 count  of the entries
	//	  base: index, term; trim: index, term; hard: term, vote, commit; 8 each
	//	  entries:
	//	    4 sum     CRC-32C of the rest, continued from the seed
	//	    4 length  of the data
	//	    8 index, 8 term, 1 kind
	//	      data
	kindGroup = 1
	// kindState contains the state of the log at this point. Open appends and syncs such a
	// record to cut off leftovers from a crash. Each record names the checksum of its
	// predecessor, so leftovers behind the new record no longer fit into the chain.
	kindState = 2
	// kindNext ends a segment. It contains the number and the seed of the next one, 4 bytes
	// each.
	kindNext = 3
)

const (
	flagBase = 1 << iota
	flagTrim
	flagHard
)

const (
	groupHeaderSize = 8
	entryHeaderSize = 25
	stateSize       = 6 * 8
	nextRecordSize  = recordHeaderSize + 8
)

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	le         = binary.LittleEndian
)

// errMalformed means that a record has a valid checksum but impossible content.
var errMalformed = errors.New("malformed record")

// state is everything in a log except the entries.
type state struct {
	hard raftstore.HardState
	base raftstore.LogPosition
	last uint64 // index of the last entry
}

func (s state) append(b []byte) []byte {
	for _, v := range [...]uint64{s.hard.Term, s.hard.Vote, s.hard.Commit, s.base.Index, s.base.Term, s.last} {
		b = le.AppendUint64(b, v)
	}
	return b
}

// decodeState decodes the first stateSize bytes of b.
func decodeState(b []byte) state {
	return state{
		hard: raftstore.HardState{Term: le.Uint64(b), Vote: le.Uint64(b[8:]), Commit: le.Uint64(b[16:])},
		base: raftstore.LogPosition{Index: le.Uint64(b[24:]), Term: le.Uint64(b[32:])},
		last: le.Uint64(b[40:]),
	}
}

// segmentHeader is the start of a segment file. It is synced before the file gets the
// name of a segment.
//
//	16 magic, version
//	 8 nonce, random
//	 4 number
//	 4 minimum size of the file on disk
//	48 state of the log before the segment
//	16 zero
//	 4 sum: CRC-32C of all of the above; the seed of the segment
type segmentHeader struct {
	nonce  uint64
	number uint32
	size   uint32
	state  state
}

const (
	magic           = "strake seglog 1\n"
	headerSumOffset = segmentHeaderSize - 4
	headerPadding   = 16
)

func (h segmentHeader) append(b []byte) []byte {
	from := len(b)
	b = append(b, magic...)
	b = le.AppendUint64(b, h.nonce)
	b = le.AppendUint32(b, h.number)
	b = le.AppendUint32(b, h.size)
	b = h.state.append(b)
	b = append(b, make([]byte, headerPadding)...)
	return le.AppendUint32(b, crc32.Checksum(b[from:], castagnoli))
}

// decodeSegmentHeader returns the header and its checksum, the seed.
func decodeSegmentHeader(b []byte) (h segmentHeader, sum uint32, err error) {
	if len(b) < firstRecord || !bytes.HasPrefix(b, []byte(magic)) {
		return h, 0, errors.New("not a segment file")
	}
	sum = le.Uint32(b[headerSumOffset:])
	if crc32.Checksum(b[:headerSumOffset], castagnoli) != sum {
		return h, 0, errors.New("the header has a wrong checksum")
	}
	b = b[len(magic):]
	h.nonce, h.number, h.size = le.Uint64(b), le.Uint32(b[8:]), le.Uint32(b[12:])
	h.state = decodeState(b[16:])
	if h.state.last < h.state.base.Index || h.state.last == math.MaxUint64 {
		return h, 0, errMalformed
	}
	return h, sum, nil
}

// record is the header of a record.
type record struct {
	sum, prev, body, length, offset, synced, size uint32
	kind                                          byte
}

// reserveHeader starts a new record in b: it empties b and appends a zeroed header.
func reserveHeader(b []byte) []byte { return append(b[:0], make([]byte, recordHeaderSize)...) }

// fillHeader completes the record in b, which holds a reserved header and the payload. It
// computes the checksums and the length, and copies the other header fields from r. It returns
// the padded record and its header checksum.
func fillHeader(b []byte, r record, seed uint32) ([]byte, uint32) {
	payload := b[recordHeaderSize:]
	le.PutUint32(b[4:], r.prev)
	le.PutUint32(b[8:], crc32.Checksum(payload, castagnoli))
	le.PutUint32(b[12:], uint32(len(payload)))
	le.PutUint32(b[16:], r.offset)
	le.PutUint32(b[20:], r.synced)
	le.PutUint32(b[24:], r.size)
	b[28] = r.kind
	sum := crc32.Update(seed, castagnoli, b[4:recordHeaderSize])
	le.PutUint32(b, sum)
	return append(b, zeros[:-len(b)&(alignment-1)]...), sum
}

// recordAt returns the header of the record at an offset of a segment, if there is a
// valid one.
func recordAt(segment []byte, seed uint32, offset int) (r record, ok bool) {
	if offset+recordHeaderSize > len(segment) {
		return r, false
	}
	b := segment[offset : offset+recordHeaderSize]
	// Compare the offset first: this is fast and excludes almost all other data.
	if le.Uint32(b[16:]) != uint32(offset) || le.Uint32(b) != crc32.Update(seed, castagnoli, b[4:]) {
		return r, false
	}
	return record{
		sum: le.Uint32(b), prev: le.Uint32(b[4:]), body: le.Uint32(b[8:]), length: le.Uint32(b[12:]),
		offset: le.Uint32(b[16:]), synced: le.Uint32(b[20:]), size: le.Uint32(b[24:]), kind: b[28],
	}, true
}

// payload returns the payload of a record and the offset of the next record. ok is
// false if the payload is incomplete or damaged.
func (r record) payload(segment []byte) (p []byte, next int, ok bool) {
	from := int(r.offset) + recordHeaderSize
	if r.length > maxPayload || int(r.length) > len(segment)-from {
		return nil, 0, false
	}
	p = segment[from : from+int(r.length)]
	next = from + int(r.length)
	next += -next & (alignment - 1)
	return p, next, crc32.Checksum(p, castagnoli) == r.body
}

// groupSize returns the size of a group's payload.
func groupSize(g *raftstore.LogGroup) int {
	n := groupHeaderSize
	if g.Base != nil {
		n += 16
	}
	if g.Trim != nil {
		n += 16
	}
	if g.Hard != nil {
		n += 24
	}
	for i := range g.Entries {
		n += entryHeaderSize + len(g.Entries[i].Data)
	}
	return n
}

// appendGroup appends the payload of a group to b. seed is the seed of the segment.
func appendGroup(b []byte, g *raftstore.LogGroup, seed uint32) []byte {
	from := len(b)
	b = le.AppendUint32(b, 0)
	b = le.AppendUint32(b, uint32(len(g.Entries)))
	if g.Base != nil {
		b[from] |= flagBase
		b = le.AppendUint64(le.AppendUint64(b, g.Base.Index), g.Base.Term)
	}
	if g.Trim != nil {
		b[from] |= flagTrim
		b = le.AppendUint64(le.AppendUint64(b, g.Trim.Index), g.Trim.Term)
	}
	if h := g.Hard; h != nil {
		b[from] |= flagHard
		b = le.AppendUint64(le.AppendUint64(le.AppendUint64(b, h.Term), h.Vote), h.Commit)
	}
	for i := range g.Entries {
		e := &g.Entries[i]
		at := len(b)
		b = le.AppendUint32(b, 0)
		b = le.AppendUint32(b, uint32(len(e.Data)))
		b = le.AppendUint64(le.AppendUint64(b, e.Index), e.Term)
		b = append(b, byte(e.Kind))
		b = append(b, e.Data...)
		le.PutUint32(b[at:], crc32.Update(seed, castagnoli, b[at+4:]))
	}
	return b
}

// group is a decoded raftstore.LogGroup. It has the locations of the entries instead
// of their data.
type group struct {
	base, trim raftstore.LogPosition
	hard       raftstore.HardState
	flags      uint32
	firstIndex uint64 // of the first entry
	lastIndex  uint64 // of the last entry
	count      int
	locations  []location
}

// decode parses the record payload p into g. offset and number say where p is stored: at which
// byte of which segment. It reuses the memory of g.locations.
func (g *group) decode(p []byte, offset int, number uint32) error {
	*g = group{locations: g.locations[:0]}
	if len(p) < groupHeaderSize {
		return errMalformed
	}
	rest := p[groupHeaderSize:]
	g.flags, g.count = le.Uint32(p), int(le.Uint32(p[4:]))
	field := func(flag uint32, n int) []byte {
		if g.flags&flag == 0 || len(rest) < n {
			return nil
		}
		b := rest[:n]
		rest = rest[n:]
		return b
	}
	if g.flags&^(flagBase|flagTrim|flagHard) != 0 {
		return errMalformed
	}
	base, trim, hard := field(flagBase, 16), field(flagTrim, 16), field(flagHard, 24)
	if base != nil {
		g.base = raftstore.LogPosition{Index: le.Uint64(base), Term: le.Uint64(base[8:])}
	}
	if trim != nil {
		g.trim = raftstore.LogPosition{Index: le.Uint64(trim), Term: le.Uint64(trim[8:])}
	}
	if hard != nil {
		g.hard = raftstore.HardState{Term: le.Uint64(hard), Vote: le.Uint64(hard[8:]), Commit: le.Uint64(hard[16:])}
	}
	if (base == nil) != (g.flags&flagBase == 0) || (trim == nil) != (g.flags&flagTrim == 0) || (hard == nil) != (g.flags&flagHard == 0) {
		return errMalformed
	}
	for n := range g.count {
		if len(rest) < entryHeaderSize {
			return errMalformed
		}
		length := int(le.Uint32(rest[4:]))
		index := le.Uint64(rest[8:])
		if length > len(rest)-entryHeaderSize || n > 0 && index != g.lastIndex+1 {
			return errMalformed
		}
		if n == 0 {
			g.firstIndex = index
		}
		g.lastIndex = index
		g.locations = append(g.locations, location{number, uint32(offset + len(p) - len(rest)), uint32(length)})
		rest = rest[entryHeaderSize+length:]
	}
	if len(rest) > 0 {
		return errMalformed
	}
	return nil
}

// decodeEntry decodes an entry and verifies its checksum and index. The data aliases
// b.
func decodeEntry(b []byte, seed uint32, index uint64) (raftstore.LogEntry, error) {
	if len(b) < entryHeaderSize || int(le.Uint32(b[4:])) != len(b)-entryHeaderSize || le.Uint64(b[8:]) != index ||
		le.Uint32(b) != crc32.Update(seed, castagnoli, b[4:]) {
		return raftstore.LogEntry{}, fmt.Errorf("entry %d is damaged", index)
	}
	return raftstore.LogEntry{
		Index: index,
		Term:  le.Uint64(b[16:]),
		Kind:  raftstore.EntryKind(b[24]),
		Data:  b[entryHeaderSize:len(b):len(b)],
	}, nil
}
