package mvcc

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/kv/internal/stored"
	"github.com/strakeproject/strake/raftstore"
)

// A value in a record reaches the disk in the current record, in each compaction of that table, and in an undo
// record. So a large value is separate:
//
//  1. The put writes the value once to tableValue, whose keys grow with the revision.
//  2. The current record, and later the undo record, has separateMark and then the version without its value.
//  3. The value is deleted together with the undo record.
//
// Members may reach separateLevel at different commands. So sizes and hashes count each value as part of its record.
//
// Pebble's blob files are no replacement: they save only the compactions, and one live value keeps a whole file.
const (
	maxInlineValue = 16 << 10
	separateLevel  = 7
)

// separateMark cannot begin another record, because no key is created in revision 0.
var separateMark = []byte{0}

func valueKey(b []byte, v *KeyValue) []byte {
	return append(appendNumber(append(b, tableValue), v.ModRevision), v.Key...)
}

// decodeStored is decodeRecord for a record of the database. A separate value is nil until loadValue.
func decodeStored(key, record []byte) (KeyValue, error) {
	record, isSeparate := bytes.CutPrefix(record, separateMark)
	v, err := decodeRecord(key, record)
	if isSeparate {
		v.Value = nil
		v.isSeparate = true
	}
	return v, err
}

var errValueLost = fmt.Errorf("%w: a large value is missing", raftstore.ErrCorrupt)

func (v *KeyValue) lacksValue() bool { return v.isSeparate && v.Value == nil }

// loadValue gives a version a copy of its separate value. The reader must be the one that has the record.
func (v *KeyValue) loadValue(r pebble.Reader) (err error) {
	if !v.lacksValue() {
		return nil
	}
	v.Value, err = stored.Get(r, valueKey(nil, v))
	if v.Value == nil && err == nil {
		return fmt.Errorf("%w: revision %d of %q", errValueLost, v.ModRevision, v.Key)
	}
	return err
}

// inlineRecord returns a record of the database with its value.
func inlineRecord(r pebble.Reader, at, record []byte) ([]byte, error) {
	if !bytes.HasPrefix(record, separateMark) {
		return record, nil
	}
	key := at[1:]
	if at[0] == tableUndo {
		key = keyOfUndo(nil, at)
	}
	v, err := decodeStored(key, record)
	if err == nil {
		err = v.loadValue(r)
	}
	return appendRecord(nil, &v), err
}

// separateValue writes the value of a new version to tableValue, if it belongs there.
func (x *applier) separateValue(v *KeyValue) error {
	v.isSeparate = x.level >= separateLevel && len(v.Value) > maxInlineValue
	if !v.isSeparate {
		return nil
	}
	x.key = valueKey(x.key[:0], v)
	return x.batch.Set(x.key, v.Value, nil)
}

// deleteUndo deletes the undo record of a change, and its separate value.
func (x *applier) deleteUndo(r pebble.Reader, c change, revision int64) error {
	x.key = undoKey(x.key[:0], c.key, revision)
	if c.undoSize <= maxInlineValue {
		return x.batch.Delete(x.key, nil)
	}
	record, err := stored.Get(r, x.key)
	if bytes.HasPrefix(record, separateMark) {
		old, malformed := decodeStored(c.key, record)
		err = errors.Join(err, malformed, x.batch.Delete(valueKey(nil, &old), nil))
	}
	return errors.Join(err, x.batch.Delete(x.key, nil))
}

// deleteUnusedValues deletes the separate values of all versions but the current ones.
func deleteUnusedValues(db *pebble.DB) error {
	return stored.Scan(db, []byte{tableValue}, tableEnd(tableValue), func(at, _ []byte) (bool, error) {
		key := at[1+8:]
		record, err := stored.Get(db, currentKey(nil, key))
		if err != nil {
			return false, err
		}
		v, _ := decodeStored(key, record) // a missing record has no value
		if v.isSeparate && bytes.Equal(at, valueKey(nil, &v)) {
			return true, nil
		}
		return true, db.Delete(at, pebble.NoSync)
	})
}
