package tree

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/stored"
)

// readRecord returns the record of a key, or nil if the key does not exist.
func readRecord(r pebble.Reader, key string) (*record, error) {
	b, closer, err := r.Get(nodeKey(key))
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read %q: %w", key, err)
	}
	rec, err := decodeRecord(b)
	if err = errors.Join(err, closer.Close()); err != nil {
		return nil, fmt.Errorf("%w of %q", err, key)
	}
	return &rec, nil
}

// notFoundError returns the error for a key that does not exist. It names the point where the
// path breaks: for /a/b/c, "key not found: /a" if /a is missing, and "not a directory: /a" if
// /a is a file.
func notFoundError(read func(key string) (*record, error), key string, index uint64) error {
	for {
		parent := kv.Parent(key)
		if parent != "/" {
			rec, err := read(parent)
			if err != nil {
				return err
			}
			if rec == nil {
				key = parent
				continue
			}
			if !rec.dir {
				return &kv.Error{Code: kv.CodeNotDir, Cause: parent, Index: index}
			}
		}
		return &kv.Error{Code: kv.CodeKeyNotFound, Cause: key, Index: index}
	}
}

// record returns the record of a key, or nil if the key does not exist.
func (x *txn) record(key string) (*record, error) {
	if r, ok := x.t.cache.get(key); ok {
		return r, nil
	}
	var from pebble.Reader = x.t.db
	if x.b.Indexed() {
		from = x.b
	}
	r, err := readRecord(from, key)
	if err == nil {
		x.t.cache.put(key, r, x.b.Indexed()) // a record read from the batch is not committed yet
		err = x.limitCache()
	}
	return r, err
}

// limitCache evicts records if the cache grows to twice its maximum size during a txn.
// It makes the batch readable first, because later commands must read evicted changes
// from the batch.
func (x *txn) limitCache() error {
	if x.t.cache.bytes <= 2*x.t.cache.maxBytes {
		return nil
	}
	_, err := x.b.Readable()
	x.t.cache.evict()
	return err
}

// notFound is like notFoundError, but also sees the txn's uncommitted writes.
func (x *txn) notFound(key string) error { return notFoundError(x.record, key, x.state.Index) }

// existing returns the record of a key, or an error if the key does not exist.
func (x *txn) existing(key string) (*record, error) {
	r, err := x.record(key)
	if err == nil && r == nil {
		err = x.notFound(key)
	}
	return r, err
}

// makeParents creates the missing directories above key, like mkdir -p. They share the store
// index of the current write and cause no events.
func (x *txn) makeParents(key string) error {
	var missing []string
	for dir := kv.Parent(key); dir != "/"; dir = kv.Parent(dir) {
		r, err := x.record(dir)
		if err != nil {
			return err
		}
		if r != nil && !r.dir {
			return x.kvError(kv.CodeNotDir, dir)
		}
		if r != nil {
			break
		}
		missing = append(missing, dir)
	}
	index := x.state.Index + 1
	for _, dir := range missing {
		if err := x.writeRecord(dir, &record{dir: true, created: index, modified: index, version: 1}); err != nil {
			return err
		}
	}
	return nil
}

// writeNode replaces the record of a key and its entries in the tables of expiries and attachments.
func (x *txn) writeNode(key string, old, r *record) error {
	if old != nil && old.expires != 0 && old.expires != r.expires {
		if err := x.deleteExpiry(key, old); err != nil {
			return err
		}
	}
	var from kv.LeaseID
	if old != nil {
		from = old.lease
	}
	if err := x.reattach(key, from, r.lease); err != nil {
		return err
	}
	if r.expires != 0 {
		s := &x.t.scratch
		s.key = appendExpiryKey(s.key[:0], r.expires, key)
		if err := x.b.Set(s.key, nil, nil); err != nil {
			return err
		}
		x.next = min(x.next, r.expires)
	}
	return x.writeRecord(key, r)
}

// writeRecord replaces the record of a key.
func (x *txn) writeRecord(key string, r *record) error {
	n := r.encodedLen()
	op := x.b.SetDeferred(1+len(key), n)
	appendNodeKey(op.Key[:0], key)
	if v := r.append(op.Value[:0]); len(v) != n {
		return fmt.Errorf("record of %q takes %d bytes, not %d", key, len(v), n)
	}
	if err := op.Finish(); err != nil {
		return err
	}
	x.t.cache.put(key, r, true)
	return x.limitCache()
}

// deleteExpiry deletes the entry of a node in the expiry table.
func (x *txn) deleteExpiry(key string, r *record) error {
	s := &x.t.scratch
	s.key = appendExpiryKey(s.key[:0], r.expires, key)
	return x.b.Delete(s.key, nil)
}

// removeNode removes a node and everything below it.
func (x *txn) removeNode(action kv.Action, key string, old *record) (kv.Event, error) {
	if old.expires != 0 {
		if err := x.deleteExpiry(key, old); err != nil {
			return kv.Event{}, err
		}
	}
	if err := x.reattach(key, old.lease, 0); err != nil {
		return kv.Event{}, err
	}
	s := &x.t.scratch
	s.key = appendNodeKey(s.key[:0], key)
	if err := x.b.Delete(s.key, nil); err != nil {
		return kv.Event{}, err
	}
	x.t.cache.put(key, nil, true)
	x.b.Freed += int64(len(key) + len(old.value))
	if old.dir {
		if err := x.removeBelow(key); err != nil {
			return kv.Event{}, err
		}
	}
	node := kv.Node{Key: key, Dir: old.dir, CreatedIndex: old.created, ModifiedIndex: x.state.Index + 1}
	return x.emit(action, node, x.prevNode(key, old), false)
}

// maxPointDeletes is the default of Config.maxPointDeletes. A directory with more nodes
// is removed by one range deletion. This is a single write, but it slows down reads until
// the next compaction.
const maxPointDeletes = 1024

// removeBelow removes all nodes below a directory. Their entries stay in the expiry table and
// are skipped when they become due.
func (x *txn) removeBelow(dir string) error {
	if !x.hubLocked {
		x.t.hub.mu.Lock()
		x.hubLocked = true
	}
	err := x.t.hub.markRemovedBelow(dir, x.state.Index+1, func(key string) (bool, error) {
		r, err := x.record(key)
		return r != nil, err
	})
	if err != nil {
		return err
	}
	b, err := x.b.Readable() // the cache drops the records below dir, so reads need the batch
	if err != nil {
		return err
	}
	lower, upper := subtreeBounds(dir)
	var keys [][]byte
	var attached []attachment
	err = stored.Scan(b, lower, upper, func(k, v []byte) (bool, error) {
		keys = append(keys, append([]byte{}, k...))
		x.b.Freed += int64(len(k) + len(v))
		if len(v) > 0 && v[0]&recordLease != 0 {
			r, err := decodeRecord(v)
			if attached = append(attached, attachment{r.lease, string(k[1:])}); err != nil {
				return false, err
			}
		}
		return len(keys) <= x.t.cfg.maxPointDeletes, nil
	})
	if err != nil {
		return err
	}
	if len(keys) > x.t.cfg.maxPointDeletes {
		x.ranges++
		x.t.cache.clear()
		size, err := x.b.DB.EstimateDiskUsage(lower, upper)
		x.b.Freed += int64(size)
		return errors.Join(err, x.detachBelow(dir), x.b.DeleteRange(lower, upper, nil))
	}
	for _, a := range attached {
		if err := x.reattach(a.key, a.lease, 0); err != nil {
			return err
		}
	}
	for _, k := range keys {
		if err := x.b.Delete(k, nil); err != nil {
			return err
		}
		x.t.cache.remove(string(k[1:]))
	}
	return nil
}

// hasChildren reports whether a directory has children, including hidden ones.
func (x *txn) hasChildren(dir string) (bool, error) {
	b, err := x.b.Readable()
	if err != nil {
		return false, err
	}
	lower, upper := subtreeBounds(dir)
	full := false
	err = stored.Scan(b, lower, upper, func(_, _ []byte) (bool, error) {
		full = true
		return false, nil
	})
	return full, err
}

// A record is a node as it is stored:
//
//	flags(1) created(uvarint) modified minus created(uvarint) version(uvarint)
//	[expires(8 BE)] [lease(8 BE) TTL of the lease(8 BE)] value(rest)
type record struct {
	dir      bool
	created  uint64
	modified uint64
	version  uint64 // 1 for a new node, incremented by each change
	expires  int64  // cluster time; 0 means never
	lease    kv.LeaseID
	leaseTTL time.Duration
	value    string
}

const (
	recordDir = 1 << iota
	recordExpires
	recordLease
)

var errRecord = errors.New("malformed record")

func (r *record) append(b []byte) []byte {
	var flags byte
	if r.dir {
		flags |= recordDir
	}
	if r.expires != 0 {
		flags |= recordExpires
	}
	if r.lease != 0 {
		flags |= recordLease
	}
	b = append(b, flags)
	b = binary.AppendUvarint(b, r.created)
	b = binary.AppendUvarint(b, r.modified-r.created)
	b = binary.AppendUvarint(b, r.version)
	if r.expires != 0 {
		b = binary.BigEndian.AppendUint64(b, uint64(r.expires))
	}
	if r.lease != 0 {
		b = binary.BigEndian.AppendUint64(appendLease(b, r.lease), uint64(r.leaseTTL))
	}
	return append(b, r.value...)
}

// encodedLen returns the number of bytes that append adds.
func (r *record) encodedLen() int {
	n := 1 + uvarintLen(r.created) + uvarintLen(r.modified-r.created) + uvarintLen(r.version) + len(r.value)
	if r.expires != 0 {
		n += 8
	}
	if r.lease != 0 {
		n += 16
	}
	return n
}

func decodeRecord(b []byte) (record, error) {
	d := stored.Decoder{Rest: b}
	flags := d.Byte()
	r := record{dir: flags&recordDir != 0, created: d.Uvarint()}
	r.modified = r.created + d.Uvarint()
	r.version = d.Uvarint()
	if flags&recordExpires != 0 {
		r.expires = d.Int64()
	}
	if flags&recordLease != 0 {
		r.lease, r.leaseTTL = kv.LeaseID(d.Int64()), time.Duration(d.Int64())
	}
	if d.Failed || flags&^(recordDir|recordExpires|recordLease) != 0 {
		return record{}, errRecord
	}
	r.value = string(d.Rest)
	return r, nil
}

// calendar has what a record needs to show its expiration by the wall clock.
type calendar struct {
	offset int64 // state.Meta.WallOffset
	now    int64 // 0 means the time of this process
}

// node returns the record as clients see it.
func (r *record) node(key string, c calendar) kv.Node {
	n := kv.Node{Key: key, Value: r.value, Dir: r.dir, CreatedIndex: r.created, ModifiedIndex: r.modified}
	if r.expires != 0 {
		n.Expiration = unixTime(wallAt(r.expires, c.offset))
	}
	if r.lease != 0 {
		n.Expiration = unixTime(wallAt(cmp.Or(c.now, wallClock()), int64(r.leaseTTL)))
	}
	return n
}

// wallAt converts cluster time to wall time. It never returns 0, which means "no
// time".
func wallAt(at, wallOffset int64) int64 {
	switch wall := at + wallOffset; {
	case wallOffset > 0 && wall < at:
		return math.MaxInt64
	case wall <= 0:
		return 1
	default:
		return wall
	}
}

// unixTime converts stored nanoseconds to a time; 0 is the zero time.
func unixTime(ns int64) time.Time {
	if ns == 0 {
		return time.Time{}
	}
	return time.Unix(0, ns).UTC()
}

// unixNanos is the inverse of unixTime.
func unixNanos(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixNano()
}

// The tables of the database. The first byte of a key is its table.
//
//	'n' path                      the current record of a node
//	'e' index(8 BE) sub(4 BE)     changelog: a batch of events, by the index of the last one
//	't' expiry(8 BE) 'n' path     nodes with a TTL, earliest first
//	'c' member id(8 BE)           published attributes of a cluster member
//	'l' lease id(8 BE)            TTL of a lease, log index of its grant, count of detached files
//	'a' lease id(8 BE) path       the files of each lease
//	'm' name                      format, state, membership and history segments
//
// Paths are stored as they are, so the subtree below P is the range ["P/", "P0"), and
// listings are in byte order. The root directory has no record.
const (
	tableNode   = 'n'
	tableEvent  = 'e'
	tableExpiry = 't'
	tableMember = 'c'
	tableMeta   = 'm'

	tableLease    = 'l'
	tableAttached = 'a'
)

// expiryNode is the type tag for nodes in keys of the expiry table. It is the only tag so far,
// and leaves room for other things that expire.
const expiryNode = 'n'

var metaSegment = []byte{tableMeta, 's'} // prefix

func nodeKey(path string) []byte { return appendNodeKey(make([]byte, 0, 1+len(path)), path) }

func appendNodeKey(k []byte, path string) []byte { return append(append(k, tableNode), path...) }

const eventKeyLen = 1 + 8 + 4

func eventKey(index uint64) []byte { return appendEventKey(make([]byte, 0, eventKeyLen), index) }

func appendEventKey(k []byte, index uint64) []byte {
	k = binary.BigEndian.AppendUint64(append(k, tableEvent), index)
	return append(k, 0, 0, 0, 0)
}

// appendExpiryKey appends the key of an expiry. Keys sort by time because times before
// 1970 are never stored.
func appendExpiryKey(k []byte, at int64, path string) []byte {
	k = binary.BigEndian.AppendUint64(append(k, tableExpiry), uint64(at))
	return append(append(k, expiryNode), path...)
}

// splitExpiryKey is the inverse of appendExpiryKey.
func splitExpiryKey(k []byte) (at int64, path string, ok bool) {
	if len(k) < 10 || k[0] != tableExpiry || k[9] != expiryNode {
		return 0, "", false
	}
	return int64(binary.BigEndian.Uint64(k[1:9])), string(k[10:]), true
}

func memberKey(id uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{tableMember}, id)
}

func segmentKey(first uint64) []byte { return appendSegmentKey(nil, first) }

func appendSegmentKey(k []byte, first uint64) []byte {
	return binary.BigEndian.AppendUint64(append(k, metaSegment...), first)
}

// dirPrefix returns the prefix of all keys below a directory.
func dirPrefix(dir string) string {
	if dir == "/" {
		return "/"
	}
	return dir + "/"
}

// orderedKey returns the key of a node that CreateInOrder creates in dir.
func orderedKey(dir string, index uint64) string { return dirPrefix(dir) + fmt.Sprintf("%020d", index) }

// clean is kv.Clean without an allocation for keys that are already clean.
func clean(key string) string {
	if isClean(key) {
		return key
	}
	return kv.Clean(key)
}

// isClean reports whether kv.Clean would return the key unchanged.
func isClean(key string) bool {
	if key == "/" {
		return true
	}
	if key == "" || key[0] != '/' {
		return false
	}
	for rest := key[1:]; ; {
		seg, after, more := strings.Cut(rest, "/")
		if seg == "" || seg == "." || seg == ".." {
			return false
		}
		if !more {
			return true
		}
		rest = after
	}
}

// subtreeBounds returns the range of the node keys below a directory.
func subtreeBounds(dir string) (lower, upper []byte) {
	p := dirPrefix(dir)
	return nodeKey(p), nodeKey(p[:len(p)-1] + "0") // '0' follows '/'
}

// tableEnd returns the upper bound of a table.
func tableEnd(table byte) []byte { return []byte{table + 1} }

// segments returns the number of segments of a clean key. lastHidden is the position of
// the last segment that begins with an underscore, or 0. Example: "/a/_b/c" has 3
// segments, and lastHidden is 2.
func segments(key string) (n, lastHidden int) {
	if key == "/" {
		return 0, 0
	}
	for seg := range strings.SplitSeq(key[1:], "/") {
		n++
		if strings.HasPrefix(seg, "_") {
			lastHidden = n
		}
	}
	return n, lastHidden
}
