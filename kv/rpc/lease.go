package rpc

import (
	"context"
	"errors"
	"io"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/mvcc"
)

type leaseService struct {
	pb.UnimplementedLeaseServer
	*Server
}

func seconds(d time.Duration) int64 { return int64(d / time.Second) }

func (s leaseService) LeaseGrant(ctx context.Context, r *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	ttl := time.Duration(min(max(r.TTL, 0), seconds(mvcc.MaxLeaseTTL)+1)) * time.Second
	l, err := storeOf(ctx).Grant(ctx, mvcc.Lease{ID: kv.LeaseID(r.ID), TTL: ttl})
	return &pb.LeaseGrantResponse{Header: s.now(), ID: int64(l.ID), TTL: seconds(l.TTL)}, err
}

func (s leaseService) LeaseRevoke(ctx context.Context, r *pb.LeaseRevokeRequest) (*pb.LeaseRevokeResponse, error) {
	revision, err := storeOf(ctx).Revoke(ctx, kv.LeaseID(r.ID))
	return &pb.LeaseRevokeResponse{Header: s.header(revision)}, err
}

// LeaseKeepAlive renews all leases that wait in the stream with one request to the leader.
func (s leaseService) LeaseKeepAlive(stream pb.Lease_LeaseKeepAliveServer) error {
	ctx := stream.Context()
	requests, ended := receive(ctx, stream.Recv, 256)
	for {
		var ids []kv.LeaseID
		select {
		case <-ctx.Done():
			return ctx.Err()
		case r, ok := <-requests:
			if !ok && errors.Is(ended(), io.EOF) {
				return nil
			} else if !ok {
				return ended()
			}
			ids = append(ids, kv.LeaseID(r.ID))
		}
		for range len(requests) {
			ids = append(ids, kv.LeaseID((<-requests).ID))
		}
		header := s.now() // the leases exist at this revision
		renewed, err := storeOf(ctx).KeepAlive(ctx, ids...)
		for i := 0; i < len(renewed) && err == nil; i++ {
			err = stream.Send(&pb.LeaseKeepAliveResponse{Header: header, ID: int64(renewed[i].ID), TTL: seconds(renewed[i].TTL)})
		}
		if err != nil {
			return err
		}
	}
}

func (s leaseService) LeaseTimeToLive(ctx context.Context, r *pb.LeaseTimeToLiveRequest) (*pb.LeaseTimeToLiveResponse, error) {
	l, err := storeOf(ctx).TimeToLive(ctx, kv.LeaseID(r.ID), r.Keys)
	if errors.Is(err, mvcc.ErrLeaseNotFound) {
		l.Remaining, err = -time.Second, nil
	}
	return &pb.LeaseTimeToLiveResponse{Header: s.now(), ID: r.ID, TTL: seconds(l.Remaining), GrantedTTL: seconds(l.TTL), Keys: l.Keys}, err
}

func (s leaseService) LeaseLeases(ctx context.Context, _ *pb.LeaseLeasesRequest) (*pb.LeaseLeasesResponse, error) {
	all, err := storeOf(ctx).Leases(ctx)
	resp := &pb.LeaseLeasesResponse{Header: s.now()}
	for _, l := range all {
		resp.Leases = append(resp.Leases, &pb.LeaseStatus{ID: int64(l.ID)})
	}
	return resp, err
}
