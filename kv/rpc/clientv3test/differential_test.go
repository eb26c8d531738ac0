package clientv3test

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// A generator makes random requests. It avoids the differences that docs/etcd.md lists.
type generator struct {
	*rand.Rand
	revision int64
}

func (g generator) rarely() bool { return g.IntN(8) == 0 }

func (g generator) key() (key []byte) {
	for range 1 + g.IntN(2) {
		key = append(key, "\x00ab\xff"[g.IntN(4)])
	}
	return key
}

func (g generator) end() []byte { return [][]byte{nil, nil, {0}, g.key()}[g.IntN(4)] }

func (g generator) past() int64 { return max(g.revision+1-g.Int64N(30), 0) }

func (g generator) lease() int64 { return max(g.Int64N(8)-4, 0) }

func (g generator) rangeRequest() *pb.RangeRequest {
	r := &pb.RangeRequest{Key: g.key(), RangeEnd: g.end(), Limit: g.Int64N(4), CountOnly: g.rarely()}
	for _, n := range []*int64{&r.Revision, &r.Revision, &r.MinModRevision, &r.MaxModRevision, &r.MinCreateRevision, &r.MaxCreateRevision} {
		if g.rarely() {
			*n = g.past()
		}
	}
	if g.rarely() { // these targets have no ties
		r.SortOrder, r.SortTarget = pb.RangeRequest_SortOrder(1+g.IntN(2)), pb.RangeRequest_SortTarget(4*g.IntN(2))
	}
	return r
}

func (g generator) put() *pb.PutRequest {
	r := &pb.PutRequest{Key: g.key(), Lease: g.lease(), PrevKv: g.IntN(2) == 0, IgnoreLease: g.rarely(), IgnoreValue: g.rarely()}
	if !r.IgnoreValue || g.rarely() {
		r.Value = fmt.Append(nil, g.Uint64())
	}
	return r
}

func (g generator) txn(depth int) *pb.TxnRequest {
	r := &pb.TxnRequest{}
	for range g.IntN(3) {
		c := &pb.Compare{Key: g.key(), RangeEnd: g.end(), Result: pb.Compare_CompareResult(g.IntN(4)), Target: pb.Compare_CompareTarget(g.IntN(5))}
		switch c.Target {
		case pb.Compare_VERSION:
			c.TargetUnion = &pb.Compare_Version{Version: g.Int64N(3)}
		case pb.Compare_MOD:
			c.TargetUnion = &pb.Compare_ModRevision{ModRevision: g.past()}
		case pb.Compare_VALUE:
			c.TargetUnion = &pb.Compare_Value{Value: []byte("5")}
		}
		r.Compare = append(r.Compare, c)
	}
	for _, branch := range []*[]*pb.RequestOp{&r.Success, &r.Failure} {
		for range g.IntN(4) {
			op := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: g.put()}}
			switch n := g.IntN(8); {
			case n < 3:
				op.Request = &pb.RequestOp_RequestRange{RequestRange: g.rangeRequest()}
			case n == 3 && depth == 0:
				op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: g.key(), PrevKv: true}}
			case n == 4 && depth < 2:
				op.Request = &pb.RequestOp_RequestTxn{RequestTxn: g.txn(depth + 1)}
			}
			*branch = append(*branch, op)
		}
	}
	return r
}

func (g generator) call() (method string, request, response proto.Message) {
	switch n := g.IntN(100); {
	case n < 25:
		return pb.KV_Put_FullMethodName, g.put(), &pb.PutResponse{}
	case n < 55:
		return pb.KV_Range_FullMethodName, g.rangeRequest(), &pb.RangeResponse{}
	case n < 85:
		return pb.KV_Txn_FullMethodName, g.txn(0), &pb.TxnResponse{}
	case n < 90:
		return pb.KV_DeleteRange_FullMethodName, &pb.DeleteRangeRequest{Key: g.key(), RangeEnd: g.end(), PrevKv: true}, &pb.DeleteRangeResponse{}
	case n < 96:
		return pb.Lease_LeaseGrant_FullMethodName, &pb.LeaseGrantRequest{ID: 1 + g.Int64N(3), TTL: 3600}, &pb.LeaseGrantResponse{}
	case n < 98:
		return pb.Lease_LeaseRevoke_FullMethodName, &pb.LeaseRevokeRequest{ID: g.lease()}, &pb.LeaseRevokeResponse{}
	}
	return pb.KV_Compact_FullMethodName, &pb.CompactionRequest{Revision: max(g.past()-5, 1), Physical: true}, &pb.CompactionResponse{}
}

// anonymous removes the IDs and the term from all headers.
func anonymous[M proto.Message](m M) M {
	_ = protorange.Range(m.ProtoReflect(), func(p protopath.Values) error {
		if inner, ok := p.Index(-1).Value.Interface().(protoreflect.Message); ok {
			if h, ok := inner.Interface().(*pb.ResponseHeader); ok {
				h.ClusterId, h.MemberId, h.RaftTerm = 0, 0, 0
			}
		}
		return nil
	})
	return m
}

// history returns all events from a revision up to the key "end".
func history(ctx context.Context, conn *grpc.ClientConn, from int64) (events []*mvccpb.Event) {
	stream := must(pb.NewWatchClient(conn).Watch(ctx))
	create := &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, StartRevision: from, PrevKv: true}
	must(0, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
	for len(events) == 0 || string(events[len(events)-1].Kv.Key) != "end" {
		resp := must(stream.Recv())
		if events = append(events, resp.Events...); resp.Canceled {
			panic(resp)
		}
	}
	return events
}

func streamed(ctx context.Context, conn *grpc.ClientConn, r *pb.RangeRequest) *pb.RangeResponse {
	all, stream := &pb.RangeResponse{}, must(pb.NewKVClient(conn).RangeStream(ctx, r))
	for chunk, err := stream.Recv(); err != io.EOF; chunk, err = stream.Recv() {
		proto.Merge(all, must(chunk, err).RangeResponse)
	}
	return anonymous(all)
}

func TestRandomRequestsGetTheAnswersOfEtcd(t *testing.T) {
	_, a := startCluster(t, "strake", 1)
	_, b := startCluster(t, "etcd", 1)
	ours, etcd, ctx := a.ActiveConnection(), b.ActiveConnection(), t.Context()
	g, compacted := generator{Rand: rand.New(rand.NewPCG(1, 2))}, int64(1)
	for step := range 5000 {
		method, request, got := g.call()
		want := proto.Clone(got)
		gotErr, wantErr := ours.Invoke(ctx, method, request, got), etcd.Invoke(ctx, method, request, want)
		if fmt.Sprint(gotErr) != fmt.Sprint(wantErr) || !proto.Equal(anonymous(got), anonymous(want)) {
			t.Fatalf("step %d, %s %v:\ngot  %v, %v\nwant %v, %v", step, method, request, got, gotErr, want, wantErr)
		}
		g.revision = max(g.revision, want.(interface{ GetHeader() *pb.ResponseHeader }).GetHeader().GetRevision())
		if c, ok := request.(*pb.CompactionRequest); ok && wantErr == nil {
			compacted = c.Revision
		}
		if step%250 != 249 {
			continue
		}
		must(a.Put(ctx, "end", ""))
		must(b.Put(ctx, "end", ""))
		from := max(compacted, g.revision-30)
		if got, want := history(ctx, ours, from), history(ctx, etcd, from); !slices.EqualFunc(got, want, func(a, b *mvccpb.Event) bool { return proto.Equal(a, b) }) {
			t.Fatalf("step %d, events from %d:\ngot  %v\nwant %v", step, from, got, want)
		}
		must(a.Delete(ctx, "end"))
		must(b.Delete(ctx, "end"))
		all := &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Limit: g.Int64N(15)}
		if got, want := streamed(ctx, ours, all), streamed(ctx, etcd, all); !proto.Equal(got, want) {
			t.Fatalf("step %d, stream of %v:\ngot  %v\nwant %v", step, all, got, want)
		}
	}
}
