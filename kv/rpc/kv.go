package rpc

import (
	"context"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/mvcc"
)

type kvService struct {
	pb.UnimplementedKVServer
	*Server
}

func (s kvService) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	res, err := storeOf(ctx).Do(ctx, mvcc.Op{Range: toRange(r)})
	return rangeResponse(s.header(res.Revision), &res), err
}

// RangeStream reads one page after the other, at the revision of the first. So a slow client holds no
// snapshot of the database.
func (s kvService) RangeStream(r *pb.RangeRequest, stream pb.KV_RangeStreamServer) error {
	ctx, page := stream.Context(), toRange(r)
	switch {
	case len(r.Key) == 0 || page.SortBy > mvcc.FieldValue: // Do has the error
	case page.SortBy != mvcc.FieldKey || page.Descending:
		return status.Error(codes.Unimplemented, "RangeStream does not support custom sort orders")
	case r.MinModRevision|r.MaxModRevision|r.MinCreateRevision|r.MaxCreateRevision != 0:
		return status.Error(codes.Unimplemented, "RangeStream does not support revision filters")
	}
	var first mvcc.Result
	for size, sent := int64(10), int64(0); ; {
		if page.Limit = size; r.Limit > 0 {
			page.Limit = min(size, r.Limit-sent)
		}
		res, err := storeOf(ctx).Do(ctx, mvcc.Op{Range: page})
		if err != nil {
			return err
		}
		if sent == 0 {
			first = res
		}
		chunk := &pb.RangeResponse{Kvs: fromKeyValues(res.KeyValues)}
		if sent += int64(len(res.KeyValues)); !res.More || sent == r.Limit {
			chunk.Header, chunk.More, chunk.Count = s.header(first.Revision), res.More, first.Count
			return stream.Send(&pb.RangeStreamResponse{RangeResponse: chunk})
		}
		size = max(min(2*size, size*chunkBytes/int64(proto.Size(chunk))), 1)
		if err := stream.Send(&pb.RangeStreamResponse{RangeResponse: chunk}); err != nil {
			return err
		}
		if page.Revision <= 0 {
			page.Revision = first.Revision
		}
		page.Key, page.Serializable = slices.Concat(res.KeyValues[len(res.KeyValues)-1].Key, []byte{0}), true
	}
}

func (s kvService) Put(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
	res, err := s.do(ctx, len(r.Key)+len(r.Value), mvcc.Op{Put: toPut(r)})
	return putResponse(s.header(res.Revision), &res), err
}

func (s kvService) DeleteRange(ctx context.Context, r *pb.DeleteRangeRequest) (*pb.DeleteRangeResponse, error) {
	res, err := s.do(ctx, len(r.Key)+len(r.RangeEnd), mvcc.Op{Delete: toDelete(r)})
	return deleteResponse(s.header(res.Revision), &res), err
}

func (s kvService) Txn(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	res, err := s.do(ctx, proto.Size(r), mvcc.Op{Txn: toTxn(r)})
	if err != nil {
		return nil, err
	}
	return txnResponse(s.header(res.Revision), r, &res), nil
}

func (s *Server) do(ctx context.Context, size int, o mvcc.Op) (mvcc.Result, error) {
	if size > s.cfg.MaxRequestBytes {
		return mvcc.Result{}, mvcc.ErrTooLarge
	}
	return storeOf(ctx).Do(ctx, o)
}

func (s kvService) Compact(ctx context.Context, r *pb.CompactionRequest) (*pb.CompactionResponse, error) {
	err := storeOf(ctx).Compact(ctx, r.Revision)
	if err == nil && r.Physical {
		err = friend.Of(s.store).Clean(ctx)
	}
	return &pb.CompactionResponse{Header: s.now()}, err
}

func toRange(r *pb.RangeRequest) *mvcc.Range {
	sortBy := mvcc.Field(r.GetSortTarget()) // the numbers are the same
	if uint32(r.GetSortTarget()) > uint32(pb.RangeRequest_VALUE) || uint32(r.GetSortOrder()) > uint32(pb.RangeRequest_DESCEND) {
		sortBy = mvcc.FieldLease // the store refuses it, in the order of etcd's checks
	}
	return &mvcc.Range{
		Span: mvcc.Span{Key: r.Key, End: r.RangeEnd}, Revision: r.Revision, Limit: r.Limit,
		Serializable: r.Serializable, KeysOnly: r.KeysOnly, CountOnly: r.CountOnly,
		SortBy: sortBy, Descending: r.SortOrder == pb.RangeRequest_DESCEND,
		MinModRevision: r.MinModRevision, MaxModRevision: r.MaxModRevision,
		MinCreateRevision: r.MinCreateRevision, MaxCreateRevision: r.MaxCreateRevision,
	}
}

func toPut(r *pb.PutRequest) *mvcc.Put {
	return &mvcc.Put{Key: r.Key, Value: r.Value, Lease: kv.LeaseID(r.Lease), Previous: r.PrevKv, KeepValue: r.IgnoreValue, KeepLease: r.IgnoreLease}
}

func toDelete(r *pb.DeleteRangeRequest) *mvcc.Delete {
	return &mvcc.Delete{Span: mvcc.Span{Key: r.Key, End: r.RangeEnd}, Previous: r.PrevKv}
}

func toTxn(r *pb.TxnRequest) *mvcc.Txn {
	t := &mvcc.Txn{If: make([]mvcc.Compare, len(r.Compare)), Then: toOps(r.Success), Else: toOps(r.Failure)}
	for i, from := range r.Compare {
		c := &t.If[i]
		c.Span, c.Is = mvcc.Span{Key: from.Key, End: from.RangeEnd}, mvcc.Relation(min(uint32(from.Result), 255))
		switch from.Target {
		case pb.Compare_VERSION:
			c.Field, c.Number = mvcc.FieldVersion, from.GetVersion()
		case pb.Compare_CREATE:
			c.Field, c.Number = mvcc.FieldCreateRevision, from.GetCreateRevision()
		case pb.Compare_MOD:
			c.Field, c.Number = mvcc.FieldModRevision, from.GetModRevision()
		case pb.Compare_LEASE:
			c.Field, c.Number = mvcc.FieldLease, from.GetLease()
		case pb.Compare_VALUE:
			c.Field, c.Value = mvcc.FieldValue, from.GetValue()
		}
	}
	return t
}

func toOps(all []*pb.RequestOp) []mvcc.Op {
	ops := make([]mvcc.Op, len(all))
	for i, r := range all {
		switch {
		case r.GetRequestRange() != nil:
			ops[i].Range = toRange(r.GetRequestRange())
		case r.GetRequestPut() != nil:
			ops[i].Put = toPut(r.GetRequestPut())
		case r.GetRequestDeleteRange() != nil:
			ops[i].Delete = toDelete(r.GetRequestDeleteRange())
		case r.GetRequestTxn() != nil:
			ops[i].Txn = toTxn(r.GetRequestTxn())
		}
	}
	return ops
}

func rangeResponse(h *pb.ResponseHeader, res *mvcc.Result) *pb.RangeResponse {
	return &pb.RangeResponse{Header: h, Kvs: fromKeyValues(res.KeyValues), More: res.More, Count: res.Count}
}

func putResponse(h *pb.ResponseHeader, res *mvcc.Result) *pb.PutResponse {
	resp := &pb.PutResponse{Header: h}
	if len(res.KeyValues) > 0 {
		resp.PrevKv = fromKeyValue(&res.KeyValues[0])
	}
	return resp
}

func deleteResponse(h *pb.ResponseHeader, res *mvcc.Result) *pb.DeleteRangeResponse {
	return &pb.DeleteRangeResponse{Header: h, Deleted: res.Count, PrevKvs: fromKeyValues(res.KeyValues)}
}

func txnResponse(h *pb.ResponseHeader, r *pb.TxnRequest, res *mvcc.Result) *pb.TxnResponse {
	resp, ops := &pb.TxnResponse{Header: h, Succeeded: res.Succeeded}, r.Failure
	if res.Succeeded {
		ops = r.Success
	}
	for i, op := range ops {
		inner, out := &res.Results[i], &pb.ResponseOp{}
		switch h := (&pb.ResponseHeader{Revision: inner.Revision}); {
		case op.GetRequestRange() != nil:
			out.Response = &pb.ResponseOp_ResponseRange{ResponseRange: rangeResponse(h, inner)}
		case op.GetRequestPut() != nil:
			out.Response = &pb.ResponseOp_ResponsePut{ResponsePut: putResponse(h, inner)}
		case op.GetRequestDeleteRange() != nil:
			out.Response = &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: deleteResponse(h, inner)}
		default:
			out.Response = &pb.ResponseOp_ResponseTxn{ResponseTxn: txnResponse(&pb.ResponseHeader{}, op.GetRequestTxn(), inner)}
		}
		resp.Responses = append(resp.Responses, out)
	}
	return resp
}

// fromKeyValues makes two allocations for all keys together.
func fromKeyValues(all []mvcc.KeyValue) []*mvccpb.KeyValue {
	messages, pointers := make([]mvccpb.KeyValue, len(all)), make([]*mvccpb.KeyValue, len(all))
	for i := range all {
		pointers[i] = fill(&messages[i], &all[i])
	}
	return pointers
}

func fromKeyValue(v *mvcc.KeyValue) *mvccpb.KeyValue {
	if v == nil {
		return nil
	}
	return fill(&mvccpb.KeyValue{}, v)
}

func fill(m *mvccpb.KeyValue, v *mvcc.KeyValue) *mvccpb.KeyValue {
	m.Key, m.Value, m.Lease = v.Key, v.Value, int64(v.Lease)
	m.CreateRevision, m.ModRevision, m.Version = v.CreateRevision, v.ModRevision, v.Version
	return m
}
