package tree

import (
	"context"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/salvage"
	"github.com/strakeproject/strake/kv/internal/state"
	"github.com/strakeproject/strake/kv/internal/stored"
	"github.com/strakeproject/strake/raftstore"
)

// Salvage fills an open, empty Tree from a damaged database, see [state.Machine.Salvage].
func (t *Tree) Salvage(ctx context.Context, from string) (pos raftstore.Position, losses []string, err error) {
	pos, losses, err = t.machine.Salvage(ctx, from)
	return pos, losses, t.wrap(err)
}

// Affected names the keys in a range of the database.
func (section) Affected(from, to []byte) []string {
	first, last, ok := salvage.Overlap(from, to, tableNode)
	if !ok {
		return nil
	}
	return []string{salvage.Describe("v2 keys", first, last)}
}

// Repair gives each node its parents and its entries in the other tables. It drops the nodes below a file, and
// those whose lease is lost.
func (section) Repair(db *pebble.DB, meta *state.Meta) (dropped []string, err error) {
	for _, table := range []byte{tableEvent, tableExpiry, tableAttached} {
		err = errors.Join(err, db.DeleteRange([]byte{table}, tableEnd(table), pebble.NoSync))
	}
	afterSegments := []byte{tableMeta, metaSegment[1] + 1}
	if err = errors.Join(err, db.DeleteRange(metaSegment, afterSegments, pebble.NoSync)); err != nil {
		return nil, err
	}
	orphans := 0
	err = stored.Scan(db, []byte{tableNode}, tableEnd(tableNode), func(k, v []byte) (bool, error) {
		r, err := decodeRecord(v)
		if err != nil {
			return false, err
		}
		meta.Index = max(meta.Index, r.modified)
		isKept, err := repairNode(db, string(k[1:]), &r)
		if err == nil && !isKept {
			orphans++
			err = db.Delete(k, pebble.NoSync)
		}
		return true, err
	})
	if orphans > 0 {
		dropped = []string{fmt.Sprintf("%d v2 keys are dropped, because their lease or directory is lost", orphans)}
	}
	return dropped, err
}

func repairNode(db *pebble.DB, key string, r *record) (isKept bool, err error) {
	if r.lease != 0 {
		if lease, err := stored.Get(db, leaseKey(tableLease, r.lease)); lease == nil {
			return false, err
		}
	}
	if hasParents, err := repairParents(db, key, r.created); !hasParents {
		return false, err
	}
	if r.lease != 0 {
		err = db.Set(append(leaseKey(tableAttached, r.lease), key...), nil, pebble.NoSync)
	}
	if r.expires != 0 {
		err = errors.Join(err, db.Set(appendExpiryKey(nil, r.expires, key), nil, pebble.NoSync))
	}
	return true, err
}

// repairParents creates the missing directories above a key. It returns false if one of them is a file.
func repairParents(db *pebble.DB, key string, index uint64) (ok bool, err error) {
	parent := kv.Parent(key)
	if parent == "/" {
		return true, nil
	}
	r, err := readRecord(db, parent)
	if r != nil || err != nil {
		return err == nil && r.dir, err
	}
	if ok, err := repairParents(db, parent, index); !ok {
		return false, err
	}
	dir := record{dir: true, created: index, modified: index, version: 1}
	return true, db.Set(nodeKey(parent), dir.append(nil), pebble.NoSync)
}
