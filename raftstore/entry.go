package raftstore

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/strakeproject/strake/internal/raft/wire"
)

// entryData is the data of a log entry: commands that a leader proposed together.
//
//	byte    format
//	8 BE    origin: the id of that leader
//	8 BE    incarnation: random for each start of that leader
//	uvarint sequence number of the entry within the incarnation
//	8 BE    stamp: the cluster's clock, see Command.Stamp
//	8 BE    the leader's wall clock; from format 2 on
//	uvarint the cluster's level; from format 3 on
//	uvarint count, then per command: uvarint length, bytes
//
// When the leader applies the entry, it uses origin, incarnation and sequence number to find
// the callers.
type entryData struct {
	origin, incarnation uint64
	seq                 uint64
	stamp, wall         int64
	level               int
	isFirstFormat       bool
	cmds                [][]byte
}

// The formats of an entry. Entries of level 0 are written in entryFormat, which versions without
// levels read. These versions stop at levelFormat.
const (
	firstFormat = 1
	entryFormat = 2
	levelFormat = 3
)

var errBadEntry = errors.New("malformed entry")

func (f *entryData) encode() []byte {
	n := 1 + 8 + 8 + binary.MaxVarintLen64 + 8 + 8 + 2*binary.MaxVarintLen64
	for _, c := range f.cmds {
		n += binary.MaxVarintLen32 + len(c)
	}
	b := make([]byte, 0, n)
	b = append(b, entryFormat)
	b = binary.BigEndian.AppendUint64(b, f.origin)
	b = binary.BigEndian.AppendUint64(b, f.incarnation)
	b = binary.AppendUvarint(b, f.seq)
	b = binary.BigEndian.AppendUint64(b, uint64(f.stamp))
	b = binary.BigEndian.AppendUint64(b, uint64(f.wall))
	if f.level > 0 {
		b[0] = levelFormat
		b = binary.AppendUvarint(b, uint64(f.level))
	}
	return wire.AppendList(b, f.cmds)
}

// entryError returns the error for a log entry that cannot be decoded. This is ErrCorrupt,
// except for an entry in the format of another version of the program.
func entryError(index uint64, err error) error {
	if errors.Is(err, ErrMismatch) {
		return fmt.Errorf("log entry %d: %w", index, err)
	}
	return fmt.Errorf("%w: log entry %d: %v", ErrCorrupt, index, err)
}

// decodeEntryData decodes the data of an entry. The commands alias b.
func decodeEntryData(b []byte) (entryData, error) {
	if len(b) < 17 || b[0] < firstFormat {
		return entryData{}, errBadEntry
	}
	format := b[0]
	if format > levelFormat {
		return entryData{}, tooNew("commands have format %d, this program knows %d", format, levelFormat)
	}
	d := wire.Decoder{Rest: b[1:]}
	f := entryData{origin: uint64(d.Int64()), incarnation: uint64(d.Int64()), seq: d.Uvarint(), stamp: d.Int64()}
	if format == firstFormat { // its stamp is the wall clock
		f.wall, f.isFirstFormat = f.stamp, true
	} else {
		f.wall = d.Int64()
	}
	var level uint64
	if format == levelFormat {
		level = d.Uvarint()
	}
	f.level, f.cmds = int(level), d.List()
	if !d.Done() || level > math.MaxInt32 {
		return entryData{}, errBadEntry
	}
	return f, nil
}

// entryOf decodes the data of the entry at an index, and checks its level.
func (c *Config) entryOf(index uint64, data []byte) (entryData, error) {
	f, err := decodeEntryData(data)
	if err == nil {
		err = c.checkLevel("the cluster", f.level)
	}
	if err != nil {
		return f, entryError(index, err)
	}
	return f, nil
}

// commandsOf decodes an entry with commands. It fails if one of them is unknown.
func (c *Config) commandsOf(index uint64, data []byte) (entryData, error) {
	if len(data) == 0 { // a new leader's first entry
		return entryData{}, nil
	}
	f, err := c.entryOf(index, data)
	if err != nil || c.Levels == nil {
		return f, err
	}
	for _, cmd := range f.cmds {
		if _, err := c.Levels.CommandLevel(cmd); err != nil {
			return f, tooNew("log entry %d has an unknown command (%v)", index, err)
		}
	}
	return f, nil
}

// changeOf decodes an entry with a change of membership. It fails if the change is unknown.
func (c *Config) changeOf(index uint64, data []byte) (cc *raftpb.ConfChangeV2, f entryData, ch change, err error) {
	cc = new(raftpb.ConfChangeV2)
	if err = proto.Unmarshal(data, cc); err != nil {
		return cc, f, ch, entryError(index, err)
	}
	switch f, err = c.entryOf(index, cc.GetContext()); {
	case err != nil:
	case len(f.cmds) != 1 || json.Unmarshal(f.cmds[0], &ch) != nil:
		err = entryError(index, errBadEntry)
	case !slices.Contains(changeOps, ch.Op):
		err = tooNew("log entry %d has the unknown change %q", index, ch.Op)
	}
	return cc, f, ch, err
}
