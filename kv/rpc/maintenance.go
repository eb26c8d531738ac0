package rpc

import (
	"context"
	"fmt"
	"io"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/kv/snapfile"
)

type maintenanceService struct {
	pb.UnimplementedMaintenanceServer
	*Server
}

func (s maintenanceService) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	raft, store := s.cfg.Member.Status(), s.store.Status()
	self, _ := s.member(raft.ID)
	size := max(store.Bytes, 1) // etcdctl divides by it
	resp := &pb.StatusResponse{
		Header: s.header(store.Revision), Version: Version, StorageVersion: Version, DowngradeInfo: &pb.DowngradeInfo{},
		DbSize: size, DbSizeInUse: size, DbSizeQuota: max(store.QuotaBytes, 0),
		Leader: raft.Leader, RaftIndex: raft.Commit, RaftTerm: raft.Term, RaftAppliedIndex: raft.Applied, IsLearner: self.Learner,
	}
	if raft.Leader == 0 {
		resp.Errors = append(resp.Errors, rpctypes.ErrNoLeader.Error())
	}
	for _, a := range store.Alarms {
		resp.Errors = append(resp.Errors, fmt.Sprintf("memberID:%d alarm:%v", a.Member, pb.AlarmType(a.Type)))
	}
	return resp, nil
}

func (s maintenanceService) Alarm(ctx context.Context, r *pb.AlarmRequest) (*pb.AlarmResponse, error) {
	resp := &pb.AlarmResponse{}
	switch r.Action {
	case pb.AlarmRequest_GET:
		if err := s.store.Sync(ctx); err != nil {
			return nil, err
		}
		for _, a := range s.store.Status().Alarms {
			if r.Alarm == pb.AlarmType_NONE || r.Alarm == pb.AlarmType(a.Type) {
				resp.Alarms = append(resp.Alarms, &pb.AlarmMember{MemberID: a.Member, Alarm: pb.AlarmType(a.Type)})
			}
		}
	case pb.AlarmRequest_ACTIVATE, pb.AlarmRequest_DEACTIVATE:
		known, active := r.Alarm == pb.AlarmType_NOSPACE || r.Alarm == pb.AlarmType_CORRUPT, r.Action == pb.AlarmRequest_ACTIVATE
		if !known {
			break
		}
		changed, err := storeOf(ctx).SetAlarm(ctx, mvcc.Alarm{Member: r.MemberID, Type: mvcc.AlarmType(r.Alarm)}, active)
		if err != nil {
			return nil, err
		}
		if changed || active {
			resp.Alarms = []*pb.AlarmMember{{MemberID: r.MemberID, Alarm: r.Alarm}}
		}
	}
	resp.Header = s.now()
	return resp, nil
}

func (s maintenanceService) Defragment(ctx context.Context, _ *pb.DefragmentRequest) (*pb.DefragmentResponse, error) {
	err := storeOf(ctx).Defragment(ctx)
	if m, ok := s.cfg.Member.(interface{ ShrinkLog(context.Context) error }); ok && err == nil {
		err = m.ShrinkLog(ctx)
	}
	return &pb.DefragmentResponse{}, err
}

func (s maintenanceService) Hash(ctx context.Context, _ *pb.HashRequest) (*pb.HashResponse, error) {
	resp, err := s.HashKV(ctx, &pb.HashKVRequest{})
	return &pb.HashResponse{Header: resp.Header, Hash: resp.Hash}, err
}

func (s maintenanceService) HashKV(ctx context.Context, r *pb.HashKVRequest) (*pb.HashKVResponse, error) {
	st, revision := s.store.Status(), r.Revision
	if revision <= 0 {
		revision = st.Revision
	}
	sum, err := friend.Of(storeOf(ctx)).Hash(ctx, revision)
	return &pb.HashKVResponse{Header: s.header(max(st.Revision, revision)), Hash: sum, CompactRevision: st.Compacted, HashRevision: revision}, err
}

// Snapshot needs no quorum, so that it can save the data of a broken cluster.
func (s maintenanceService) Snapshot(_ *pb.SnapshotRequest, stream pb.Maintenance_SnapshotServer) error {
	ctx := stream.Context()
	if s.cfg.Member.Status().Leader != 0 {
		waiting, cancel := context.WithTimeout(ctx, 2*s.electionTimeout())
		defer cancel()
		_ = s.store.Sync(waiting)
	}
	var file *snapfile.File
	header := s.now()
	err := storeOf(ctx).Export(ctx, func(d mvcc.Dump) (err error) {
		header.Revision = d.Revision
		file, err = snapfile.Create(s.cfg.TempDir, d)
		return err
	})
	if err != nil {
		return err
	}
	defer file.Close()
	for left := file.Size(); left > 0; {
		blob := make([]byte, min(left, 32<<10))
		if _, err := io.ReadFull(file, blob); err != nil {
			return fmt.Errorf("read the snapshot: %w", err)
		}
		left -= int64(len(blob))
		if err := stream.Send(&pb.SnapshotResponse{Header: header, RemainingBytes: uint64(left), Blob: blob, Version: Version}); err != nil {
			return err
		}
	}
	return nil
}

func (s maintenanceService) MoveLeader(ctx context.Context, r *pb.MoveLeaderRequest) (*pb.MoveLeaderResponse, error) {
	st := s.cfg.Member.Status()
	target, found := s.member(r.TargetID)
	err := friend.Of(storeOf(ctx)).CheckRoot()
	switch {
	case err != nil:
	case st.Leader != st.ID:
		err = rpctypes.ErrGRPCNotLeader
	case !found || target.Learner:
		err = rpctypes.ErrGRPCBadLeaderTransferee
	case target.ID != st.ID:
		err = s.cfg.Member.TransferLeadership(ctx, target.ID)
	}
	return &pb.MoveLeaderResponse{}, err
}

// Downgrade always fails: the level of the cluster never falls.
func (s maintenanceService) Downgrade(ctx context.Context, r *pb.DowngradeRequest) (*pb.DowngradeResponse, error) {
	switch err := friend.Of(storeOf(ctx)).CheckRoot(); {
	case err != nil:
		return nil, err
	case r.Action == pb.DowngradeRequest_CANCEL:
		return nil, rpctypes.ErrGRPCNoInflightDowngrade
	}
	return nil, rpctypes.ErrGRPCInvalidDowngradeTargetVersion
}

// Alarmed returns the name of an active alarm that is not excluded, or "".
func (s *Server) Alarmed(excluded ...string) string {
	for _, a := range s.store.Status().Alarms {
		if name := pb.AlarmType(a.Type).String(); !slices.Contains(excluded, name) {
			return name
		}
	}
	return ""
}
