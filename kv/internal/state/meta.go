package state

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/kv/internal/stored"
	"github.com/strakeproject/strake/raftstore"
)

// Meta is the record that each batch stores together with its changes.
type Meta struct {
	Position raftstore.Position
	// Index is the store index of kv/internal/tree. The format of the record has it between the other fields.
	Index uint64
	// Clock is the cluster's clock at the last command. It never decreases.
	Clock int64
	// WallOffset is the leader's wall clock minus the cluster's clock. Expiration times
	// are stored in cluster time and converted to wall time for clients. After a wrong
	// wall clock was set right, the next command updates WallOffset.
	WallOffset int64
}

var (
	metaFormat     = []byte("mf")
	metaState      = []byte("ma")
	metaMembership = []byte("mc")
	metaProgress   = []byte("mp")
)

// formatVersion is the version of the key layout and of all encodings in the database. Format 1
// lacks the wall clock in the state record, and the time in events.
const formatVersion = 2

// maxDrift is how far the wall clock may drift before WallOffset is updated. The clocks of
// members differ a little, so without this tolerance each leader change would shift the
// expiration times that clients see.
const maxDrift = int64(time.Second)

// advance updates Clock and WallOffset from a command's two timestamps: cluster
// time and the leader's wall time. A wall time of 0 leaves WallOffset unchanged.
func (m *Meta) advance(stamp, wall int64) {
	m.Clock = max(m.Clock, stamp)
	if drift := wall - m.Clock - m.WallOffset; wall != 0 && (drift > maxDrift || drift < -maxDrift) {
		m.WallOffset += drift
	}
}

// ReadMeta reads the record of the last batch. It returns the zero Meta if there is none.
func ReadMeta(r pebble.Reader) (m Meta, err error) {
	b, err := stored.Get(r, metaState)
	if err == nil && b != nil {
		err = m.decode(b)
	}
	if err == nil {
		m.Position.Membership, err = stored.Get(r, metaMembership)
	}
	return m, err
}

// checkFormat returns an error if the database has an unknown format version. A new database has none
// yet. The first commit writes the current one.
func checkFormat(r pebble.Reader) (isCurrent bool, err error) {
	format, err := stored.Get(r, metaFormat)
	isCurrent = bytes.Equal(format, []byte{formatVersion})
	if format != nil && !isCurrent && !bytes.Equal(format, []byte{1}) {
		err = fmt.Errorf("%w: the key space has format %x, this program knows %02x", raftstore.ErrLevel, format, formatVersion)
	}
	return isCurrent, err
}

func (m *Meta) append(b []byte) []byte {
	b = binary.AppendUvarint(b, m.Position.Index)
	b = binary.AppendUvarint(b, m.Position.Term)
	b = binary.AppendUvarint(b, m.Index)
	b = binary.AppendVarint(b, m.Clock)
	b = binary.AppendVarint(b, m.Position.Wall)
	return binary.AppendVarint(b, m.WallOffset)
}

func (m *Meta) decode(b []byte) error {
	d := stored.Decoder{Rest: b}
	m.Position.Index, m.Position.Term = d.Uvarint(), d.Uvarint()
	m.Index, m.Clock = d.Uvarint(), d.Varint()
	m.Position.Wall, m.WallOffset = m.Clock, 0 // in format 1 the record ends here, and the clock is the wall clock
	if !d.Done() {
		m.Position.Wall, m.WallOffset = d.Varint(), d.Varint()
	}
	m.Position.Stamp = m.Clock
	if !d.Done() {
		return errors.New("malformed position record")
	}
	return nil
}

// progress names the first commands of an entry after Meta.Position, which the database has already. Apply
// skips them when the entry comes again. The zero value means none.
type progress struct {
	entry    uint64
	stamp    int64 // tells the entry from one at the same index in a restored cluster
	commands int
}

func (p progress) has(c *raftstore.Command) bool {
	return c.Index == p.entry && c.Stamp == p.stamp && c.Seq < p.commands
}

func (p progress) write(b *pebble.Batch) error {
	if p == (progress{}) {
		return b.Delete(metaProgress, nil)
	}
	record := binary.AppendVarint(binary.AppendUvarint(nil, p.entry), p.stamp)
	return b.Set(metaProgress, binary.AppendUvarint(record, uint64(p.commands)), nil)
}

func readProgress(r pebble.Reader) (progress, error) {
	record, err := stored.Get(r, metaProgress)
	if record == nil {
		return progress{}, err
	}
	d := stored.Decoder{Rest: record}
	p := progress{entry: d.Uvarint(), stamp: d.Varint(), commands: int(d.Uvarint())}
	if !d.Done() {
		return p, errors.New("malformed record of a partly applied entry")
	}
	return p, err
}
