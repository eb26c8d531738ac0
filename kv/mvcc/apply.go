package mvcc

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"math"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/leases"
	"github.com/strakeproject/strake/kv/internal/rbac"
	"github.com/strakeproject/strake/kv/internal/state"
	"github.com/strakeproject/strake/kv/internal/stored"
	"github.com/strakeproject/strake/raftstore"
)

// An applier applies the commands of one batch. Each command sees the changes of earlier ones. A command
// makes all its checks before its first write, so a refusal leaves nothing to undo.
//
// Results are not encoded. The member that has proposed a command finds the waiting call by the request ID,
// and gives it the Go value. All other members skip the reads of a transaction.
type applier struct {
	view
	store  *core
	before head
	locked bool // it holds store.mu

	entry, term uint64 // of the current command
	level       int    // likewise
	caller      caller
	wanted      bool // a call on this member waits for the result

	// Once the events have reached maxEventBytes, the applier keeps no further values: it drops the events,
	// reads its own writes from the batch, and writes undo records ahead.
	eventBytes int
	events     []Event
	leases     map[kv.LeaseID]*leases.Record // the changed leases; nil for one that has ended
	outcomes   []outcome
	key        []byte
	record     []byte
	logRecord  []byte // of the revision that is being written, or empty
}

type outcome struct {
	to chan<- outcome
	Result
	err error
}

// section has the methods of a Store that only its state.Machine may call.
type section struct{ *core }

func (section) Owns(cmd []byte) bool { return isCommand(cmd) }

func (s section) Load(db *state.DB, _ state.Meta) error {
	h, err := readHead(db)
	if err != nil {
		return err
	}
	all, err := readLeases(db)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.head = h
	s.cache.clear()
	s.db.Set(db)
	s.leases.Reset(all)
	s.hub.skipTo(h.revision)
	wait.Notify(s.dirty)
	return nil
}

func (s section) Shrink() { s.cache.clear() }

func (s section) Unload() {
	s.db.Set(nil)
	s.hub.close()
}

func (s section) Begin(b *state.Batch) state.Txn {
	x := &s.applier
	x.store, x.before = s.core, s.head
	x.view = view{head: s.head, ctx: context.Background(), reader: b.DB, cache: &s.cache, batch: b, changed: x.changed}
	return x
}

// Apply implements state.Txn.
func (x *applier) Apply(c *raftstore.Command, results []byte) ([]byte, error) {
	d := stored.Decoder{Rest: c.Data}
	code, waiting := d.Byte(), x.store.takeCall(d.Int64())
	x.caller = caller{checked: d.Byte() != 0, user: d.Text()}
	x.entry, x.term, x.wanted = c.Index, c.Term, waiting != nil
	x.level = c.Level
	res, err := x.command(code, &d)
	if _, refused := err.(Error); err != nil && !refused { // a joined error may have a failure of the disk
		return nil, err
	}
	if res.Revision = x.revision; waiting != nil {
		x.outcomes = append(x.outcomes, outcome{waiting, res, err})
	}
	return results, nil
}

func (x *applier) command(code byte, d *stored.Decoder) (res Result, err error) {
	if code != codeAlarm && x.hasAlarm(AlarmCorrupt) && code != codeClean && code != codeSecret && code != codeExpire {
		return res, ErrCorrupt
	}
	var run func() error
	switch code {
	case codeOp:
		o := decodeOp(d, 0)
		if !d.Done() {
			return res, errMalformed
		}
		return x.do(o)
	case codeCompact:
		revision := d.Varint()
		run = func() error { return x.compact(revision) }
	case codeClean:
		run = x.clean
	case codeGrant:
		id, seconds := kv.LeaseID(d.Int64()), d.Varint()
		run = func() error { return x.grant(id, seconds) }
	case codeRevoke:
		id := kv.LeaseID(d.Int64())
		run = func() error { return x.revoke(id) }
	case codeExpire:
		term, granted, ids := d.Uvarint(), d.Uvarint(), decodeLeases(d)
		run = func() error { return x.expire(term, granted, ids) }
	case codeAlarm:
		alarm, active := Alarm{Member: d.Uvarint(), Type: AlarmType(d.Byte())}, d.Byte() != 0
		run = func() (err error) { res.Succeeded, err = x.setAlarm(alarm, active); return err }
	case codeAccess:
		var change rbac.Change
		decodeJSON(d, &change)
		run = func() error { return x.changeAccess(change) }
	case codeSecret:
		secret := d.Bytes()
		run = func() error { x.setSecret(secret); return nil }
	case codeImport:
		var access rbac.Access
		revision := d.Varint()
		decodeJSON(d, &access)
		run = func() error { return x.beginImport(revision, access) }
	case codeImported:
		all := decodeImported(d)
		run = func() error { return x.importKeys(all) }
	}
	if run == nil || !d.Done() {
		return res, errMalformed
	}
	err = run()
	return res, err
}

func decodeJSON(d *stored.Decoder, to any) {
	if json.Unmarshal(d.Bytes(), to) != nil {
		d.Fail()
	}
}

// do applies an Op: it decides on a path, checks each request on the path, and then runs them.
func (x *applier) do(o Op) (res Result, err error) {
	if err := o.validate(math.MaxInt); err != nil {
		return res, err
	}
	if err := x.checkOp(x.caller, o); err != nil {
		return res, err
	}
	if x.hasAlarm(AlarmNoSpace) && o.putBytes() > 0 {
		return res, ErrNoSpace
	}
	if o.Txn != nil {
		if res, err = x.decide(o.Txn); err != nil {
			return res, err
		}
	}
	deletable := int64(maxDeleteBytes)
	if err := o.follow(&res, func(o Op, _ *Result) error { return x.check(o, &deletable) }); err != nil {
		return Result{}, err
	}
	err = o.follow(&res, func(o Op, res *Result) (err error) {
		switch {
		case o.Put != nil:
			err = x.put(o.Put, res)
		case o.Delete != nil:
			err = x.delete(o.Delete, res)
		case x.wanted:
			*res, err = x.read(o.Range)
		}
		res.Revision = x.revision
		return err
	})
	if err != nil {
		return res, err
	}
	return res, x.endRevision()
}

// maxDeleteBytes limits what one request deletes. All versions must refuse the same requests.
const maxDeleteBytes = 1 << 30

func (x *applier) check(o Op, deletable *int64) error {
	switch p := o.Put; {
	case o.Range != nil:
		return x.checkRevision(o.Range.Revision)
	case p != nil && p.Lease != 0 && x.lease(p.Lease) == nil:
		return ErrLeaseNotFound
	case p != nil && (p.KeepValue || p.KeepLease):
		old, err := x.current(p.Key)
		if old == nil && err == nil {
			return ErrKeyNotFound
		}
		return err
	case o.Delete != nil && x.size > maxDeleteBytes/4:
		err := x.scan(o.Delete.Span, x.revision, func(v *KeyValue) bool {
			*deletable -= int64(4*len(v.Key) + len(v.Value)) // the key is in up to four tables
			return *deletable >= 0
		})
		if *deletable < 0 && err == nil {
			return ErrTooLarge
		}
		return err
	}
	return nil
}

func (x *applier) put(p *Put, res *Result) error {
	old, err := x.current(p.Key)
	if err != nil {
		return err
	}
	x.beginRevision()
	v := &KeyValue{Key: p.Key, Value: p.Value, CreateRevision: x.revision, ModRevision: x.revision, Version: 1, Lease: p.Lease}
	if old != nil {
		v.CreateRevision, v.Version = old.CreateRevision, old.Version+1
		if p.KeepValue {
			v.Value = old.Value
		}
		if p.KeepLease {
			v.Lease = old.Lease
		}
		if p.Previous && x.wanted {
			res.KeyValues = []KeyValue{*old}
		}
	}
	x.store.puts.Add(1)
	return x.change(p.Key, old, v)
}

func (x *applier) delete(d *Delete, res *Result) (err error) {
	isReturned := d.Previous && x.wanted
	scanErr := x.scan(d.Span, x.revision, func(old *KeyValue) bool {
		if !d.single() && (isReturned || !x.isLarge()) {
			old = new(*old)
			old.Key, old.Value = bytes.Clone(old.Key), bytes.Clone(old.Value)
		}
		if isReturned {
			res.KeyValues = append(res.KeyValues, *old)
		}
		res.Count++
		x.store.deletes.Add(1)
		x.beginRevision()
		err = x.change(old.Key, old, nil)
		return err == nil
	})
	return errors.Join(err, scanErr)
}

// beginRevision takes the next revision, unless the command has done so.
func (x *applier) beginRevision() {
	if len(x.logRecord) == 0 {
		x.revision++
		x.logRecord = binary.AppendVarint(x.logRecord, x.batch.Meta.Clock)
	}
}

func (x *applier) endRevision() error {
	if len(x.logRecord) == 0 {
		return nil
	}
	x.key = logKey(x.key[:0], x.revision)
	err := x.batch.Set(x.key, x.logRecord, nil)
	x.logRecord = x.logRecord[:0]
	return err
}

// change replaces the version of a key in the revision that has begun. nil means no version. It keeps the
// arguments unless isLarge.
func (x *applier) change(key []byte, old, v *KeyValue) error {
	c := change{key: key, deleted: v == nil}
	if old != nil { // its bytes move to the undo record, so the size stays
		size, err := x.writeUndo(old)
		if err != nil {
			return err
		}
		c.undoSize = int64(len(key) + size)
	}
	x.logRecord = appendChange(x.logRecord, c)
	if err := x.setCurrent(key, old, v); err != nil || x.isLarge() {
		return err
	}
	e := Event{Deleted: v == nil, KeyValue: v, Previous: old}
	if v == nil {
		e.KeyValue = &KeyValue{Key: key, ModRevision: x.revision}
	}
	x.events, x.eventBytes = append(x.events, e), x.eventBytes+e.size()
	if !x.isLarge() {
		return nil
	}
	batch, err := x.tables()
	x.reader, x.events, x.changed = batch, nil, nil
	x.cache = nil
	return err
}

const maxEventBytes = 8 << 20

func (x *applier) isLarge() bool { return x.eventBytes >= maxEventBytes }

// writeUndo returns the length of the record. An undo record of a committed version may go ahead of the batch:
// until the batch follows, it equals the current record, so each read has the same result.
func (x *applier) writeUndo(old *KeyValue) (size int, err error) {
	to := x.batch.Batch
	if x.isLarge() && old.ModRevision <= x.before.revision {
		if to, err = x.batch.Ahead(); err != nil {
			return 0, err
		}
	}
	x.key = undoKey(x.key[:0], old.Key, x.revision)
	return setRecord(to, x.key, old)
}

// setCurrent writes the current record of a key, and moves the key to its new lease.
func (x *applier) setCurrent(key []byte, old, v *KeyValue) (err error) {
	var from, to kv.LeaseID
	if old != nil {
		from = old.Lease
		x.keys--
	}
	if v != nil {
		if err := x.separateValue(v); err != nil {
			return err
		}
	}
	if x.key = currentKey(x.key[:0], key); v == nil {
		err = x.batch.Delete(x.key, nil)
	} else {
		var size int
		size, err = setRecord(x.batch.Batch, x.key, v)
		to = v.Lease
		x.keys++
		x.size += int64(len(key) + size)
	}
	if from != to && from != 0 {
		err = errors.Join(err, x.batch.Delete(append(leaseKey(tableAttached, from), key...), nil))
	}
	if from != to && to != 0 {
		err = errors.Join(err, x.batch.Set(append(leaseKey(tableAttached, to), key...), nil, nil))
	}
	if x.isLarge() {
		return err
	}
	if x.changed == nil {
		x.changed = map[string]*KeyValue{}
	}
	x.changed[string(key)] = v
	return err
}

// changeSettings replaces the settings by a changed copy. The callback must copy what it modifies.
func (x *applier) changeSettings(change func(*settings)) {
	x.settings = new(*x.settings)
	change(x.settings)
}

// Prepare implements state.Txn. A store that was never used has no record in the database.
func (x *applier) Prepare() error {
	if x.head == x.before && x.leases == nil {
		return nil
	}
	if x.settings != x.before.settings {
		b, _ := json.Marshal(x.settings) // cannot fail for this type
		if err := x.batch.Set(settingsKey, b, nil); err != nil {
			return err
		}
	}
	x.store.mu.Lock()
	x.locked = true
	x.record = x.head.append(x.record[:0])
	return x.batch.Set(headKey, x.record, nil)
}

// Publish implements state.Txn.
func (x *applier) Publish() error {
	s := x.store
	if x.locked {
		s.head = x.head
		s.leases.Update(x.leases)
		if x.batch.DB.IsGrown() && !x.isLarge() {
			s.cache.update(x.changed)
		} else {
			s.cache.clear()
		}
		if x.isLarge() {
			s.hub.skipTo(x.revision)
		} else {
			s.hub.publish(x.events, x.revision)
		}
		if x.compacted != x.before.compacted {
			wait.Notify(s.dirty)
		}
		x.locked = false
		s.mu.Unlock()
	}
	for _, o := range x.outcomes {
		o.to <- o
	}
	return nil
}

// Close implements state.Txn. It keeps small buffers for the next batch.
func (x *applier) Close() {
	if x.locked {
		x.store.mu.Unlock()
	}
	if cap(x.events) > 4096 || cap(x.record)+cap(x.logRecord) > 1<<20 {
		*x = applier{}
	}
	clear(x.changed)
	clear(x.events)
	clear(x.outcomes)
	x.locked, x.leases, x.eventBytes = false, nil, 0
	x.events, x.outcomes, x.logRecord = x.events[:0], x.outcomes[:0], x.logRecord[:0]
}
