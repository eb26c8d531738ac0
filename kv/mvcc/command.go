package mvcc

import (
	"encoding/binary"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/stored"
)

// A command in the raft log is
//
//	code(1) request ID(8) checked(1) user(length and bytes) arguments
//
// The codes of kv/internal/tree are below these. A later version must use a new code for new arguments.
const (
	codeOp      = 0x80 + iota // Op
	codeCompact               // revision
	codeClean
	codeGrant    // lease, TTL in seconds
	codeRevoke   // lease
	codeExpire   // term, last log index that has granted one of the leases, leases
	codeAlarm    // member, type, active
	codeAccess   // rbac.Change as JSON
	codeSecret   // bytes
	codeImport   // revision, rbac.Access as JSON
	codeImported // pairs of key and record
	endOfCodes
)

func isCommand(cmd []byte) bool { return len(cmd) > 0 && cmd[0] >= codeOp && cmd[0] < endOfCodes }

// The kinds of an encoded Op.
const (
	kindRange = 1 + iota
	kindPut
	kindDelete
	kindTxn
)

func appendSpan(b []byte, s Span) []byte { return appendBytes(appendBytes(b, s.Key), s.End) }

func decodeSpan(d *stored.Decoder) Span { return Span{Key: d.Bytes(), End: d.Bytes()} }

func (r *Range) numbers() [6]*int64 {
	return [...]*int64{&r.Revision, &r.Limit, &r.MinModRevision, &r.MaxModRevision, &r.MinCreateRevision, &r.MaxCreateRevision}
}

// appendOp encodes a valid Op.
func appendOp(b []byte, o Op) []byte {
	switch r, p := o.Range, o.Put; {
	case r != nil:
		b = appendSpan(append(b, kindRange), r.Span)
		b = appendBool(append(b, byte(r.SortBy)), r.Descending, r.KeysOnly, r.CountOnly)
		for _, n := range r.numbers() {
			b = binary.AppendVarint(b, *n)
		}
		return b
	case p != nil:
		b = appendBytes(appendBytes(append(b, kindPut), p.Key), p.Value)
		return appendBool(binary.AppendUvarint(b, uint64(p.Lease)), p.Previous, p.KeepValue, p.KeepLease)
	case o.Delete != nil:
		return appendBool(appendSpan(append(b, kindDelete), o.Delete.Span), o.Delete.Previous)
	}
	b = binary.AppendUvarint(append(b, kindTxn), uint64(len(o.Txn.If)))
	for _, c := range o.Txn.If {
		b = append(appendSpan(b, c.Span), byte(c.Field), byte(c.Is))
		b = appendBytes(binary.AppendVarint(b, c.Number), c.Value)
	}
	for _, branch := range [][]Op{o.Txn.Then, o.Txn.Else} {
		b = binary.AppendUvarint(b, uint64(len(branch)))
		for _, inner := range branch {
			b = appendOp(b, inner)
		}
	}
	return b
}

// maxDepth limits the nesting of transactions, and so the stack.
const maxDepth = 1000

// decodeOp returns an Op that shares the memory of the command.
func decodeOp(d *stored.Decoder, depth int) Op {
	switch kind := d.Byte(); {
	case kind == kindRange:
		r := &Range{Span: decodeSpan(d), SortBy: Field(d.Byte()), Descending: d.Byte() != 0, KeysOnly: d.Byte() != 0, CountOnly: d.Byte() != 0}
		for _, n := range r.numbers() {
			*n = d.Varint()
		}
		return Op{Range: r}
	case kind == kindPut:
		return Op{Put: &Put{
			Key: d.Bytes(), Value: d.Bytes(), Lease: kv.LeaseID(d.Uvarint()),
			Previous: d.Byte() != 0, KeepValue: d.Byte() != 0, KeepLease: d.Byte() != 0,
		}}
	case kind == kindDelete:
		return Op{Delete: &Delete{Span: decodeSpan(d), Previous: d.Byte() != 0}}
	case kind != kindTxn || depth == maxDepth:
		d.Fail()
		return Op{}
	}
	t := &Txn{}
	for n := d.Uvarint(); n > 0 && !d.Failed; n-- {
		t.If = append(t.If, Compare{Span: decodeSpan(d), Field: Field(d.Byte()), Is: Relation(d.Byte()), Number: d.Varint(), Value: d.Bytes()})
	}
	for _, branch := range []*[]Op{&t.Then, &t.Else} {
		for n := d.Uvarint(); n > 0 && !d.Failed; n-- {
			*branch = append(*branch, decodeOp(d, depth+1))
		}
	}
	return Op{Txn: t}
}
