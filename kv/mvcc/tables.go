package mvcc

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/rbac"
	"github.com/strakeproject/strake/kv/internal/stored"
)

// The tables. The first byte of a database key is its table, and numbers in keys have 8 bytes.
//
//	'K' key                   the record of the current version
//	'H' escaped key, revision an undo record: the version that this revision has replaced or deleted
//	'I' revision, key         a large value, see maxInlineValue
//	'W' revision              the log: the time and the changed keys of the revision
//	'L' lease                 the TTL of a lease, and the log index of its grant
//	'A' lease, key            the keys of each lease
//	'M', 'S'                  the head and the settings
//
// The version of a key at revision R is its first undo record after R, or else its current record. If that
// version was written after R, the key did not exist at R. This one rule serves old reads, former versions
// and watches of the past. The log has no values, and names the undo records that a compaction deletes.
//
// One table of all versions would make a write cheaper, but each read would have to skip old versions.
const (
	tableCurrent  = 'K'
	tableUndo     = 'H'
	tableValue    = 'I'
	tableLog      = 'W'
	tableLease    = 'L'
	tableAttached = 'A'
)

var (
	headKey     = []byte{'M'}
	settingsKey = []byte{'S'}
)

// A head describes the store after a batch. Readers get a copy.
type head struct {
	revision  int64
	compacted int64 // the oldest readable revision; -1 before the first compaction, as in etcd
	cleaned   int64 // the undo records up to this revision are deleted
	size      int64 // bytes of all keys and records, current and undo
	keys      int64
	*settings
}

// settings is the part of the state that changes rarely. It is immutable, and stored as JSON.
type settings struct {
	Access rbac.Access
	Alarms []Alarm `json:",omitempty"`
	Secret []byte  `json:",omitempty"`
}

func (h *head) numbers() [5]*int64 {
	return [...]*int64{&h.revision, &h.compacted, &h.cleaned, &h.size, &h.keys}
}

func (h *head) append(b []byte) []byte {
	for _, n := range h.numbers() {
		b = binary.AppendVarint(b, *n)
	}
	return b
}

func emptyHead() head {
	return head{revision: 1, compacted: -1, cleaned: -1, settings: &settings{Access: rbac.Access{Revision: 1}}}
}

func readHead(r pebble.Reader) (head, error) {
	h := emptyHead()
	b, err := stored.Get(r, headKey)
	if b != nil {
		d := stored.Decoder{Rest: b}
		for _, n := range h.numbers() {
			*n = d.Varint()
		}
		if !d.Done() {
			return h, errors.New("malformed head of the v3 key space")
		}
	}
	if err == nil {
		b, err = stored.Get(r, settingsKey)
	}
	if err == nil && b != nil {
		err = json.Unmarshal(b, h.settings)
	}
	return h, err
}

// appendRecord encodes a version without its key.
func appendRecord(b []byte, v *KeyValue) []byte {
	b = binary.AppendUvarint(b, uint64(v.CreateRevision))
	b = binary.AppendUvarint(b, uint64(v.ModRevision-v.CreateRevision))
	b = binary.AppendUvarint(b, uint64(v.Version))
	b = binary.AppendUvarint(b, uint64(v.Lease))
	return append(b, v.Value...)
}

// setRecord writes a version under a database key, and returns the length of its record with the value. It copies
// the value only once.
func setRecord(to *pebble.Batch, at []byte, v *KeyValue) (int, error) {
	numbers := *v
	numbers.Value = nil
	start := appendRecord(make([]byte, 0, 4*binary.MaxVarintLen64), &numbers)
	size := len(start) + len(v.Value)
	if v.isSeparate {
		return size, to.Set(at, slices.Concat(separateMark, start), nil)
	}
	op := to.SetDeferred(len(at), size)
	copy(op.Key, at)
	copy(op.Value, start)
	copy(op.Value[len(start):], v.Value)
	return size, op.Finish()
}

// decodeRecord returns a version that shares the memory of the arguments.
func decodeRecord(key, record []byte) (KeyValue, error) {
	d := stored.Decoder{Rest: record}
	v := KeyValue{Key: key, CreateRevision: int64(d.Uvarint())}
	v.ModRevision = v.CreateRevision + int64(d.Uvarint())
	v.Version, v.Lease = int64(d.Uvarint()), kv.LeaseID(d.Uvarint())
	if v.Value = d.Rest; d.Failed {
		return v, fmt.Errorf("malformed record of %q", key)
	}
	return v, nil
}

// readRecord returns a copy of the version under a database key, or nil.
func readRecord(r pebble.Reader, at, key []byte) (*KeyValue, error) {
	record, closer, err := r.Get(at)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	b := append(slices.Clip(key), record...) // copies both; make would first clear the memory
	v, err := decodeStored(b[:len(key):len(key)], b[len(key):])
	if err == nil {
		err = v.loadValue(r)
	}
	return &v, errors.Join(err, closer.Close())
}

// A change is one key in a record of the log.
type change struct {
	key      []byte
	deleted  bool
	undoSize int64 // what the undo record adds to head.size; 0 if there is none
}

func appendChange(b []byte, c change) []byte {
	return appendBytes(binary.AppendUvarint(appendBool(b, c.deleted), uint64(c.undoSize)), c.key)
}

// eachChange decodes a record of the log: the cluster's clock, and then the changes.
func eachChange(record []byte, visit func(change) error) error {
	d := stored.Decoder{Rest: record}
	for d.Varint(); !d.Done(); {
		c := change{deleted: d.Byte() != 0, undoSize: int64(d.Uvarint()), key: d.Bytes()}
		if d.Failed {
			return errors.New("malformed record in the log of revisions")
		}
		if err := visit(c); err != nil {
			return err
		}
	}
	return nil
}

func currentKey(b, key []byte) []byte { return append(append(b, tableCurrent), key...) }

// undoPrefix escapes each zero byte as 00 FF, and ends with 00 01. So the undo records have the order of
// their keys, even if one key is a prefix of another.
func undoPrefix(b, key []byte) []byte {
	b = append(b, tableUndo)
	for {
		before, after, found := bytes.Cut(key, []byte{0})
		if b = append(b, before...); !found {
			return append(b, 0, 1)
		}
		b, key = append(b, 0, 0xff), after
	}
}

func undoKey(b, key []byte, revision int64) []byte { return appendNumber(undoPrefix(b, key), revision) }

// keyOfUndo appends the key that an undo record belongs to.
func keyOfUndo(b, undo []byte) []byte {
	for rest := undo[1:]; ; {
		before, after, _ := bytes.Cut(rest, []byte{0})
		if b = append(b, before...); len(after) == 0 || after[0] != 0xff {
			return b
		}
		b, rest = append(b, 0), after[1:]
	}
}

func logKey(b []byte, revision int64) []byte { return appendNumber(append(b, tableLog), revision) }

func leaseKey(table byte, id kv.LeaseID) []byte { return appendNumber([]byte{table}, int64(id)) }

func tableEnd(table byte) []byte { return []byte{table + 1} }

func appendNumber(b []byte, n int64) []byte { return binary.BigEndian.AppendUint64(b, uint64(n)) }

// lastNumber returns the number at the end of a database key.
func lastNumber(key []byte) int64 { return int64(binary.BigEndian.Uint64(key[len(key)-8:])) }

func appendBytes(b, s []byte) []byte { return append(binary.AppendUvarint(b, uint64(len(s))), s...) }

func appendBool(b []byte, flags ...bool) []byte {
	for _, set := range flags {
		if b = append(b, 0); set {
			b[len(b)-1] = 1
		}
	}
	return b
}
