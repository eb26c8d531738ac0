package rpc

import (
	"encoding/binary"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// A list is the keys of a range or the events of a watch. Package proto needs three times as long to encode them.
// The numbers of the fields are those of etcd's rpc.proto and kv.proto. Each has a tag of one byte.
type list struct {
	keys   []*mvccpb.KeyValue
	events []*mvccpb.Event
}

// cutList takes the list out of a response. The two encodings together, in any order, are that of the whole response.
func cutList(m proto.Message) (l list) {
	switch r := m.(type) {
	case *pb.RangeResponse:
		l.keys, r.Kvs = r.Kvs, nil
	case *pb.WatchResponse:
		l.events, r.Events = r.Events, nil
	}
	return l
}

func (l list) size() (n int) {
	for _, v := range l.keys {
		n += keyValueSize(v)
	}
	for _, e := range l.events {
		n += bytesSize(eventSize(e))
	}
	return n
}

func (l list) append(b []byte) []byte {
	for _, v := range l.keys {
		b = appendKeyValue(b, 2, v)
	}
	for _, e := range l.events {
		b = appendLength(b, 11, eventSize(e))
		b = appendNumber(b, 1, int64(e.Type))
		b = appendKeyValue(b, 2, e.Kv)
		b = appendKeyValue(b, 3, e.PrevKv)
	}
	return b
}

// eventSize returns the size of the fields of an event.
func eventSize(e *mvccpb.Event) int {
	return numberSize(int64(e.Type)) + keyValueSize(e.Kv) + keyValueSize(e.PrevKv)
}

// keyValueSize returns the bytes that appendKeyValue adds.
func keyValueSize(v *mvccpb.KeyValue) int {
	if v == nil {
		return 0
	}
	return bytesSize(keyValueFieldsSize(v))
}

func keyValueFieldsSize(v *mvccpb.KeyValue) int {
	revisions := numberSize(v.CreateRevision) + numberSize(v.ModRevision)
	return bytesSize(len(v.Key)) + revisions + numberSize(v.Version) + bytesSize(len(v.Value)) + numberSize(v.Lease)
}

// appendKeyValue relies on a key that is not empty.
func appendKeyValue(b []byte, field byte, v *mvccpb.KeyValue) []byte {
	if v == nil {
		return b
	}
	b = appendLength(b, field, keyValueFieldsSize(v))
	b = append(appendLength(b, 1, len(v.Key)), v.Key...)
	b = appendNumber(b, 2, v.CreateRevision)
	b = appendNumber(b, 3, v.ModRevision)
	b = appendNumber(b, 4, v.Version)
	b = append(appendLength(b, 5, len(v.Value)), v.Value...)
	return appendNumber(b, 6, v.Lease)
}

// The functions below omit a field that is zero or empty, as proto3 does.

func bytesSize(length int) int { return numberSize(int64(length)) + length }

func numberSize(n int64) int {
	if n == 0 {
		return 0
	}
	return 1 + protowire.SizeVarint(uint64(n))
}

func appendLength(b []byte, field byte, length int) []byte {
	return appendVarint(b, field<<3|byte(protowire.BytesType), uint64(length))
}

func appendNumber(b []byte, field byte, n int64) []byte {
	return appendVarint(b, field<<3|byte(protowire.VarintType), uint64(n))
}

func appendVarint(b []byte, tag byte, n uint64) []byte {
	if n == 0 {
		return b
	}
	return binary.AppendUvarint(append(b, tag), n)
}
