package mvcc

import (
	"bytes"
	"slices"

	"github.com/strakeproject/strake/kv"
)

// KeyValue is one version of a key.
type KeyValue struct {
	Key, Value []byte
	// CreateRevision is the revision that has created the key, and ModRevision the one that has written
	// this version.
	CreateRevision, ModRevision int64
	Version                     int64 // 1 for a new key
	Lease                       kv.LeaseID

	isSeparate bool // the database has the value in tableValue
}

// A Span is the keys from Key up to, but not including, End. With an empty End it is the one key. An End
// of one zero byte means no end.
type Span struct{ Key, End []byte }

// Key returns the span of one key.
func Key(key string) Span { return Span{Key: []byte(key)} }

// Prefix returns the span of all keys that begin with a prefix.
func Prefix(prefix string) Span {
	if prefix == "" {
		return Span{Key: []byte{0}, End: []byte{0}}
	}
	end := []byte(prefix)
	for len(end) > 0 && end[len(end)-1] == 0xff {
		end = end[:len(end)-1]
	}
	if len(end) == 0 {
		return Span{Key: []byte(prefix), End: []byte{0}}
	}
	end[len(end)-1]++
	return Span{Key: []byte(prefix), End: end}
}

func (s Span) single() bool  { return len(s.End) == 0 }
func (s Span) endless() bool { return len(s.End) == 1 && s.End[0] == 0 }
func (s Span) empty() bool   { return !s.single() && !s.endless() && bytes.Compare(s.Key, s.End) >= 0 }

func (s Span) contains(key []byte) bool {
	if s.single() {
		return bytes.Equal(key, s.Key)
	}
	return bytes.Compare(key, s.Key) >= 0 && (s.endless() || bytes.Compare(key, s.End) < 0)
}

// Range reads keys.
type Range struct {
	Span
	Revision int64 // default: the current one
	Limit    int64 // default: none
	// Serializable reads the state of this member, which needs no quorum but may be stale.
	Serializable        bool
	KeysOnly, CountOnly bool
	// SortBy and Descending apply before the limit. Default: ascending by key.
	SortBy     Field
	Descending bool
	// These filters apply before the limit, and do not affect Result.Count. 0 means none.
	MinModRevision, MaxModRevision, MinCreateRevision, MaxCreateRevision int64
}

// Field names a field of a KeyValue.
type Field uint8

// The fields. The values are stored in the log.
const (
	FieldKey Field = iota
	FieldVersion
	FieldCreateRevision
	FieldModRevision
	FieldValue
	FieldLease
)

// Put writes a key.
type Put struct {
	Key, Value []byte
	Lease      kv.LeaseID // replaces the lease of the key; 0 means none
	Previous   bool       // return the former version
	// KeepValue and KeepLease take the value or the lease from the former version, which must exist.
	KeepValue, KeepLease bool
}

// Delete deletes keys.
type Delete struct {
	Span
	Previous bool // return the deleted keys
}

// Txn runs Then if all conditions hold, and otherwise Else. It takes at most one revision, and may change
// each key once. All conditions, also those of nested transactions, see the state before the Txn.
type Txn struct {
	If         []Compare
	Then, Else []Op
}

// Compare is a condition for all keys of a span. If the span has no key, all numbers are 0, and a condition
// on the value is false.
type Compare struct {
	Span
	Field  Field
	Is     Relation
	Number int64  // the operand for all fields but FieldValue
	Value  []byte // the operand for FieldValue
}

// Relation is the operator of a Compare.
type Relation uint8

// The relations. The values are stored in the log.
const (
	Equal Relation = iota
	Greater
	Less
	NotEqual
)

// Op is one request. Set exactly one field.
type Op struct {
	Range  *Range
	Put    *Put
	Delete *Delete
	Txn    *Txn
}

// Result is the result of an Op.
type Result struct {
	// Revision is the revision of the store after the request.
	Revision int64
	// KeyValues has the keys of a Range, or the former versions that a Put or a Delete has asked for.
	KeyValues []KeyValue
	// Count is the number of keys in the span of a Range, or the number of deleted keys.
	Count int64
	// More is true if the limit of a Range has left keys out.
	More bool
	// Succeeded is true if a Txn has run Then. Results has one element for each Op that it has run.
	Succeeded bool
	Results   []Result
}

// each calls visit for the Op and all Ops below it, in both branches, until visit fails.
func (o Op) each(visit func(Op) error) error {
	if err := visit(o); err != nil || o.Txn == nil {
		return err
	}
	for _, branch := range [][]Op{o.Txn.Then, o.Txn.Else} {
		for _, inner := range branch {
			if err := inner.each(visit); err != nil {
				return err
			}
		}
	}
	return nil
}

// reads reports whether the Op needs no log entry, and whether it then needs no quorum either.
func (o Op) reads() (readOnly, serializable bool) {
	if o.Txn == nil {
		return o.Range != nil, o.Range != nil && o.Range.Serializable
	}
	// etcd reads a Txn that has only conditions without a quorum. Its answer could be stale.
	serializable = len(o.Txn.Then)+len(o.Txn.Else) > 0
	for _, branch := range [][]Op{o.Txn.Then, o.Txn.Else} {
		for _, inner := range branch {
			if inner.Range == nil {
				return false, false
			}
			serializable = serializable && inner.Range.Serializable
		}
	}
	return true, serializable
}

// putBytes returns how much the Op can add to the store. It is 0 only without a Put.
func (o Op) putBytes() (n int64) {
	_ = o.each(func(o Op) error {
		if o.Put != nil {
			n += int64(len(o.Put.Key) + len(o.Put.Value))
		}
		return nil
	})
	return n
}

// validate makes all checks that need no data, in the order of etcd.
func (o Op) validate(maxOps int) error {
	if err := o.validateFields(maxOps); err != nil || o.Txn == nil {
		return err
	}
	_, _, err := o.writes()
	return err
}

func (o Op) validateFields(maxOps int) error {
	switch r, p := o.Range, o.Put; {
	case r != nil && len(r.Key) == 0, p != nil && len(p.Key) == 0, o.Delete != nil && len(o.Delete.Key) == 0:
		return ErrEmptyKey
	case r != nil && r.SortBy > FieldValue:
		return ErrInvalidSort
	case p != nil && p.KeepValue && len(p.Value) > 0:
		return ErrValueProvided
	case p != nil && p.KeepLease && p.Lease != 0:
		return ErrLeaseProvided
	case o == Op{}:
		return ErrKeyNotFound
	case o != Op{Range: r} && o != Op{Put: p} && o != Op{Delete: o.Delete} && o != Op{Txn: o.Txn}:
		return errAmbiguous
	case o.Txn == nil:
		return nil
	}
	t := o.Txn
	if maxOps -= max(len(t.If), len(t.Then), len(t.Else)); maxOps < 0 {
		return ErrTooManyOps
	}
	if slices.ContainsFunc(t.If, func(c Compare) bool { return len(c.Key) == 0 }) {
		return ErrEmptyKey
	}
	for _, branch := range [][]Op{t.Then, t.Else} {
		for _, inner := range branch {
			if err := inner.validateFields(maxOps); err != nil {
				return err
			}
		}
	}
	return nil
}

// writes returns what the Op may put and delete. It fails if one path through a Txn can put a key that it
// also puts or deletes elsewhere. The tables rely on this: they have one version for each key and revision.
func (o Op) writes() (puts [][]byte, deletes []Span, err error) {
	switch {
	case o.Put != nil:
		return [][]byte{o.Put.Key}, nil, nil
	case o.Delete != nil:
		return nil, []Span{o.Delete.Span}, nil
	case o.Txn == nil:
		return nil, nil, nil
	}
	overlap := func(keys [][]byte, spans []Span) bool {
		return slices.ContainsFunc(spans, func(s Span) bool { return slices.ContainsFunc(keys, s.contains) })
	}
	for _, branch := range [][]Op{o.Txn.Then, o.Txn.Else} {
		firstPut, firstDelete, seen := len(puts), len(deletes), map[string]bool{}
		for _, inner := range branch {
			p, d, err := inner.writes()
			if err != nil {
				return nil, nil, err
			}
			if overlap(p, deletes[firstDelete:]) || overlap(puts[firstPut:], d) || slices.ContainsFunc(p, func(key []byte) bool { return seen[string(key)] }) {
				return nil, nil, ErrDuplicateKey
			}
			for _, key := range p {
				seen[string(key)] = true
			}
			puts, deletes = append(puts, p...), append(deletes, d...)
		}
	}
	return puts, deletes, nil
}
