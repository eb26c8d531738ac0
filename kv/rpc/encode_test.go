package rpc

import (
	"math/rand/v2"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

func TestAClientDecodesEachListAsItWasSent(t *testing.T) {
	r := rand.New(rand.NewPCG(0, 0))
	number := func() int64 { return int64(r.Uint64() >> r.IntN(70)) }
	keyValue := func() *mvccpb.KeyValue {
		return &mvccpb.KeyValue{
			Key: make([]byte, 1+r.IntN(200)), Value: make([]byte, r.IntN(1<<r.IntN(16))),
			CreateRevision: number(), ModRevision: number(), Version: number(), Lease: number(),
		}
	}
	for range 300 {
		keys := &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: number()}, Count: number()}
		events := &pb.WatchResponse{Header: keys.Header, WatchId: number(), Fragment: true}
		for range r.IntN(4) {
			keys.Kvs = append(keys.Kvs, keyValue())
			events.Events = append(events.Events, &mvccpb.Event{Kv: keyValue()})
			events.Events = append(events.Events, &mvccpb.Event{Type: mvccpb.Event_DELETE, Kv: keyValue(), PrevKv: keyValue()})
		}
		for _, want := range []proto.Message{keys, events} {
			var c codec
			encoded, err := c.Marshal(proto.Clone(want))
			if err != nil {
				t.Fatal(err)
			}
			got := want.ProtoReflect().New().Interface()
			if err := c.Unmarshal(encoded, got); err != nil || !proto.Equal(got, want) {
				t.Fatalf("got %v and the error %v, want %v", got, err, want)
			}
			if encoded.Len() != proto.Size(want) {
				t.Fatalf("got %d bytes, want %d for %v", encoded.Len(), proto.Size(want), want)
			}
		}
	}
}
