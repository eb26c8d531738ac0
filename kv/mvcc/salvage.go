package mvcc

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/kv/internal/salvage"
	"github.com/strakeproject/strake/kv/internal/state"
	"github.com/strakeproject/strake/kv/internal/stored"
)

// Affected names the keys and the settings in a range of the database.
func (section) Affected(from, to []byte) (content []string) {
	if first, last, ok := salvage.Overlap(from, to, tableCurrent); ok {
		content = append(content, salvage.Describe("v3 keys", first, last))
	}
	if _, _, ok := salvage.Overlap(from, to, settingsKey[0]); ok {
		content = append(content, "the users and roles of v3")
	}
	return content
}

// Repair counts the keys again, and attaches each to its lease. It drops the keys whose lease or value is lost.
func (section) Repair(db *pebble.DB, _ *state.Meta) (dropped []string, err error) {
	h, err := readHead(db)
	for _, table := range []byte{tableUndo, tableLog, tableAttached} {
		err = errors.Join(err, db.DeleteRange([]byte{table}, tableEnd(table), pebble.NoSync))
	}
	if err != nil {
		return nil, err
	}
	h.size = 0
	h.keys = 0
	orphans := 0
	withoutValue := 0
	err = stored.Scan(db, []byte{tableCurrent}, tableEnd(tableCurrent), func(at, record []byte) (bool, error) {
		v, err := decodeStored(at[1:], record)
		if err != nil {
			return false, err
		}
		h.revision = max(h.revision, v.ModRevision)
		record, err = inlineRecord(db, at, record)
		switch {
		case errors.Is(err, errValueLost):
			withoutValue++
			return true, db.Delete(at, pebble.NoSync)
		case err != nil:
			return false, err
		}
		if v.Lease != 0 {
			lease, err := stored.Get(db, leaseKey(tableLease, v.Lease))
			if lease == nil {
				orphans++
				return true, errors.Join(err, db.Delete(at, pebble.NoSync))
			}
			if err := db.Set(append(leaseKey(tableAttached, v.Lease), v.Key...), nil, pebble.NoSync); err != nil {
				return false, err
			}
		}
		h.keys++
		h.size += int64(len(v.Key) + len(record))
		return true, nil
	})
	if orphans > 0 {
		dropped = []string{fmt.Sprintf("%d v3 keys are dropped, because their lease is lost", orphans)}
	}
	if withoutValue > 0 {
		dropped = append(dropped, fmt.Sprintf("%d v3 keys are dropped, because their value is lost", withoutValue))
	}
	h.compacted = h.revision
	h.cleaned = h.revision
	return dropped, errors.Join(err, deleteUnusedValues(db), db.Set(headKey, h.append(nil), pebble.NoSync))
}
