package mvcc

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/kv/internal/state"
)

// A view reads one state of the store: a snapshot for a reader, or the batch for Apply.
type view struct {
	head
	ctx    context.Context
	reader pebble.Reader
	counts *countCache // nil in Apply, where a revision is not complete yet
	cache  *writeCache // may be ahead of a snapshot; nil once changed is dropped

	// Only Apply has the fields below. Its reader lacks the batch, unless changed is dropped.
	batch   *state.Batch
	changed map[string]*KeyValue // the keys that the batch has changed; nil for a deleted one
}

// tables returns a reader with all changes. In Apply it slows down the remaining writes of the batch.
func (v *view) tables() (pebble.Reader, error) {
	if v.batch != nil {
		return v.batch.Readable()
	}
	return v.reader, nil
}

// current returns the current version of a key, or nil.
func (v *view) current(key []byte) (*KeyValue, error) {
	if changed, ok := v.changed[string(key)]; ok {
		return changed, nil
	}
	if cached, ok := v.cache.get(key); ok && cached.ModRevision <= v.revision {
		cached.Key = bytes.Clone(key)
		return new(cached), nil
	}
	return readRecord(v.reader, currentKey(make([]byte, 0, 1+len(key)), key), key)
}

// at returns the version of a key at a revision, or nil.
func (v *view) at(key []byte, revision int64) (*KeyValue, error) {
	now, err := v.current(key)
	if err != nil || revision >= v.revision || now != nil && now.ModRevision <= revision {
		return now, err
	}
	r, err := v.tables()
	if err != nil {
		return nil, err
	}
	it, err := r.NewIter(&pebble.IterOptions{LowerBound: undoKey(nil, key, revision+1), UpperBound: undoKey(nil, key, math.MaxInt64)})
	if err != nil {
		return nil, err
	}
	if !it.First() {
		return nil, it.Close()
	}
	old, err := decodeStored(bytes.Clone(key), bytes.Clone(it.Value()))
	if err = errors.Join(err, it.Close()); err != nil || old.ModRevision > revision {
		return nil, err
	}
	return &old, old.loadValue(r)
}

// scan visits the keys of a span as of a revision, in order, until visit returns false. Each KeyValue is
// valid only during the call.
func (v *view) scan(s Span, revision int64, visit func(*KeyValue) bool) error {
	var loadErr error
	err := v.scanRecords(s, revision, func(found *KeyValue) bool {
		loadErr = v.loadValue(found)
		return loadErr == nil && visit(found)
	})
	return errors.Join(err, loadErr)
}

// loadValue completes a version from scanRecords.
func (v *view) loadValue(found *KeyValue) error {
	if !found.lacksValue() {
		return nil
	}
	r, err := v.tables()
	if err != nil {
		return err
	}
	return found.loadValue(r)
}

// scanRecords is like scan, but a version may lack its separate value.
func (v *view) scanRecords(s Span, revision int64, visit func(*KeyValue) bool) (err error) {
	if s.single() {
		found, err := v.at(s.Key, revision)
		if found != nil {
			visit(found)
		}
		return err
	}
	r, err := v.tables()
	if err != nil || s.empty() {
		return err
	}
	current, err := r.NewIter(bounds(s, tableCurrent, currentKey))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, current.Close()) }()
	var past undoCursor
	if revision < v.revision {
		if past.it, err = r.NewIter(bounds(s, tableUndo, undoPrefix)); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, past.it.Close()) }()
		past.arrive(past.it.First())
	}
	var found KeyValue
	for n, more := 1, current.First(); more || past.valid; n++ {
		if n%1024 == 0 && v.ctx.Err() != nil {
			return v.ctx.Err()
		}
		order := -1 // of the current record, compared with the undo record
		if !more {
			order = 1
		} else if past.valid {
			order = bytes.Compare(current.Key()[1:], past.key)
		}
		isReplaced := order >= 0 && past.skipUpTo(revision)
		if isReplaced {
			found, err = decodeStored(past.key, past.it.Value())
		} else if order <= 0 {
			found, err = decodeStored(current.Key()[1:], current.Value())
		}
		if err != nil || (isReplaced || order <= 0) && found.ModRevision <= revision && !visit(&found) {
			return err
		}
		if order <= 0 {
			more = current.NextPrefix() // Next would visit each overwritten record in the memtable
		}
		if isReplaced {
			past.skipUpTo(math.MaxInt64 - 1)
		}
	}
	return nil
}

// bounds returns the part of a table that has the keys of a span with an end.
func bounds(s Span, table byte, encode func(b, key []byte) []byte) *pebble.IterOptions {
	upper := tableEnd(table)
	if !s.endless() {
		upper = encode(nil, s.End)
	}
	return &pebble.IterOptions{LowerBound: encode(nil, s.Key), UpperBound: upper}
}

// An undoCursor walks the undo records key by key. It never looks beyond the next key, so a page of a list
// reads only its own keys.
type undoCursor struct {
	it     *pebble.Iterator
	valid  bool
	key    []byte
	prefix []byte // undoPrefix of key
}

// arrive notes that the iterator is at the first undo record of a key, or at the end.
func (c *undoCursor) arrive(valid bool) {
	c.valid = valid
	if valid {
		at := c.it.Key()
		c.key, c.prefix = keyOfUndo(c.key[:0], at), append(c.prefix[:0], at[:len(at)-8]...)
	}
}

// skipUpTo moves to the key's first undo record after a revision. If there is none, it moves to the next key,
// and returns false.
func (c *undoCursor) skipUpTo(revision int64) bool {
	for steps, valid := 0, true; ; steps++ {
		switch {
		case !valid || !bytes.HasPrefix(c.it.Key(), c.prefix):
			c.arrive(valid)
			return false
		case lastNumber(c.it.Key()) > revision:
			return true
		case steps < 4: // cheaper than a seek
			valid = c.it.Next()
		default:
			valid = c.it.SeekGE(appendNumber(c.prefix, revision+1))
		}
	}
}

func (h *head) checkRevision(revision int64) error {
	switch {
	case revision > h.revision:
		return ErrFutureRevision
	case revision > 0 && revision < h.compacted:
		return ErrCompacted
	}
	return nil
}

// read runs a Range whose revision has passed checkRevision.
func (v *view) read(r *Range) (Result, error) {
	res, revision := Result{Revision: v.revision}, r.Revision
	if revision <= 0 {
		revision = v.revision
	}
	sorted := r.SortBy != FieldKey || r.Descending
	var total int64
	var counted bool
	if !r.single() && (r.CountOnly || r.Limit > 0) {
		if total, counted = v.counts.get(r.Span, revision); counted && r.CountOnly {
			res.Count = total
			return res, nil
		}
	}
	var memory arena
	var upToLast int64 // the number of keys up to the last returned one
	var loadErr error
	err := v.scanRecords(r.Span, revision, func(found *KeyValue) bool {
		res.Count++
		switch {
		case r.CountOnly || !r.admits(found):
		case !sorted && r.Limit > 0 && int64(len(res.KeyValues)) == r.Limit:
			res.More = true
			return !counted
		default:
			kept := *found
			needsValue := !r.KeysOnly || r.SortBy == FieldValue
			if !needsValue {
				kept.Value = nil
			}
			if !r.single() {
				kept.Key = memory.copy(kept.Key)
				kept.Value = v.keepValue(&kept, &memory)
				if n := len(res.KeyValues); n == cap(res.KeyValues) && n < 128 { // append alone would copy seven times
					res.KeyValues = slices.Grow(res.KeyValues, max(7*n, 16))
				}
			}
			if needsValue {
				loadErr = v.loadValue(&kept)
			}
			res.KeyValues, upToLast = append(res.KeyValues, kept), res.Count
		}
		return loadErr == nil
	})
	if err = errors.Join(err, loadErr); err != nil {
		return Result{}, err
	}
	if counted {
		res.Count = total
	}
	if !counted && (r.CountOnly || res.More) {
		v.counts.put(r.Span, revision, res.Count)
	}
	if res.More {
		last := res.KeyValues[len(res.KeyValues)-1].Key
		v.counts.put(Span{Key: slices.Concat(last, []byte{0}), End: r.End}, revision, res.Count-upToLast)
	}
	if sorted {
		r.sort(&res)
	}
	return res, nil
}

// maxCopiedValue is the size up to which the copy of a value is cheaper than a lookup in the writeCache.
const maxCopiedValue = 1 << 10

// keepValue returns the value of a scanned version in memory that outlives the scan.
func (v *view) keepValue(found *KeyValue, memory *arena) []byte {
	if len(found.Value) <= maxCopiedValue {
		return memory.copy(found.Value)
	}
	if cached, ok := v.cache.get(found.Key); ok && cached.ModRevision == found.ModRevision {
		return cached.Value
	}
	return slices.Clip(bytes.Clone(found.Value)) // the arena would first clear the memory
}

func (r *Range) admits(v *KeyValue) bool {
	within := func(n, lo, hi int64) bool { return (lo == 0 || n >= lo) && (hi == 0 || n <= hi) }
	return within(v.ModRevision, r.MinModRevision, r.MaxModRevision) && within(v.CreateRevision, r.MinCreateRevision, r.MaxCreateRevision)
}

// sort sorts a result, and then applies the limit.
func (r *Range) sort(res *Result) {
	slices.SortStableFunc(res.KeyValues, func(a, b KeyValue) int {
		if r.Descending {
			return r.SortBy.compare(&b, &a)
		}
		return r.SortBy.compare(&a, &b)
	})
	if res.More = r.Limit > 0 && int64(len(res.KeyValues)) > r.Limit; res.More {
		res.KeyValues = res.KeyValues[:r.Limit]
	}
	if r.KeysOnly {
		for i := range res.KeyValues {
			res.KeyValues[i].Value = nil
		}
	}
}

func (f Field) compare(a, b *KeyValue) int {
	switch f {
	case FieldKey:
		return bytes.Compare(a.Key, b.Key)
	case FieldValue:
		return bytes.Compare(a.Value, b.Value)
	}
	return cmp.Compare(f.number(a), f.number(b))
}

func (f Field) number(v *KeyValue) int64 {
	switch f {
	case FieldVersion:
		return v.Version
	case FieldCreateRevision:
		return v.CreateRevision
	case FieldModRevision:
		return v.ModRevision
	case FieldLease:
		return int64(v.Lease)
	}
	return 0
}

func (c *Compare) holdsFor(v *KeyValue) bool {
	order := cmp.Compare(c.Field.number(v), c.Number)
	if c.Field == FieldValue {
		order = bytes.Compare(v.Value, c.Value)
	}
	return c.Is == Equal && order == 0 || c.Is == NotEqual && order != 0 || c.Is == Greater && order > 0 || c.Is == Less && order < 0
}

// decide evaluates the conditions of a Txn, and of the nested ones on its path. It returns the outline of
// the result: Succeeded and the length of Results are set.
func (v *view) decide(t *Txn) (res Result, err error) {
	res.Succeeded = true
	for i := 0; i < len(t.If) && res.Succeeded; i++ {
		c := &t.If[i]
		res.Succeeded = c.Field != FieldValue && c.holdsFor(&KeyValue{})
		err := v.scan(c.Span, v.revision, func(found *KeyValue) bool {
			res.Succeeded = c.holdsFor(found)
			return res.Succeeded
		})
		if err != nil {
			return res, err
		}
	}
	ops := t.branch(res.Succeeded)
	res.Results = make([]Result, len(ops))
	for i, o := range ops {
		if o.Txn != nil && err == nil {
			res.Results[i], err = v.decide(o.Txn)
		}
	}
	return res, err
}

func (t *Txn) branch(succeeded bool) []Op {
	if succeeded {
		return t.Then
	}
	return t.Else
}

// follow visits each Range, Put and Delete on the path that decide has chosen, with the place of its result.
func (o Op) follow(res *Result, visit func(Op, *Result) error) error {
	if o.Txn == nil {
		return visit(o, res)
	}
	for i, inner := range o.Txn.branch(res.Succeeded) {
		if err := inner.follow(&res.Results[i], visit); err != nil {
			return err
		}
	}
	return nil
}

// query runs an Op that only reads.
func (v *view) query(o Op) (res Result, err error) {
	if o.Txn != nil {
		if res, err = v.decide(o.Txn); err != nil {
			return Result{}, err
		}
	}
	res.Revision = v.revision
	err = o.follow(&res, func(o Op, res *Result) (err error) {
		if err = v.checkRevision(o.Range.Revision); err == nil {
			*res, err = v.read(o.Range)
		}
		return err
	})
	return res, err
}

// An arena copies many small slices to a few large ones.
type arena struct{ free []byte }

func (a *arena) copy(b []byte) []byte {
	if len(b) == 0 {
		return nil
	}
	if len(b) > cap(a.free)-len(a.free) {
		a.free = make([]byte, 0, max(len(b), min(max(2*cap(a.free), 1<<10), 16<<10)))
	}
	start := len(a.free)
	a.free = append(a.free, b...)
	return a.free[start:len(a.free):len(a.free)]
}

// A countCache remembers how many keys some spans had at a revision, which never changes. Each page of a
// list reports the number of all remaining keys. Without the cache, each page would read them all.
// A nil cache knows nothing.
type countCache struct {
	mu      sync.Mutex
	entries [128]countEntry
	next    int
}

type countEntry struct {
	key, end        string
	revision, count int64
}

func (c *countCache) get(s Span, revision int64) (int64, bool) {
	if c == nil {
		return 0, false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range c.entries {
		if e := &c.entries[i]; e.revision == revision && e.key == string(s.Key) && e.end == string(s.End) {
			return e.count, true
		}
	}
	return 0, false
}

func (c *countCache) put(s Span, revision, count int64) {
	if c == nil || len(s.Key)+len(s.End) > 4<<10 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entries[c.next] = countEntry{string(s.Key), string(s.End), revision, count}
	c.next = (c.next + 1) % len(c.entries)
}
