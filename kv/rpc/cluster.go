package rpc

import (
	"context"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/member"
)

type clusterService struct {
	pb.UnimplementedClusterServer
	*Server
}

func (s clusterService) MemberList(ctx context.Context, r *pb.MemberListRequest) (_ *pb.MemberListResponse, err error) {
	if r.Linearizable {
		err = s.store.Sync(ctx)
	}
	return &pb.MemberListResponse{Header: s.header(0), Members: s.members()}, err
}

// MemberAdd always adds a learner. The leader promotes it when it has caught up.
func (s clusterService) MemberAdd(ctx context.Context, r *pb.MemberAddRequest) (*pb.MemberAddResponse, error) {
	if err := s.checkChange(ctx, r.PeerURLs); err != nil {
		return nil, err
	}
	added, err := s.cfg.Member.AddMember(ctx, r.PeerURLs)
	added.Learner = r.IsLearner // scripts read the line that etcdctl prints for it
	return &pb.MemberAddResponse{Header: s.header(0), Member: fromMember(added), Members: s.members()}, err
}

func (s clusterService) MemberUpdate(ctx context.Context, r *pb.MemberUpdateRequest) (*pb.MemberUpdateResponse, error) {
	err := s.checkChange(ctx, r.PeerURLs)
	if err == nil {
		err = s.cfg.Member.UpdateMember(ctx, r.ID, r.PeerURLs)
	}
	return &pb.MemberUpdateResponse{Header: s.header(0), Members: s.members()}, err
}

func (s clusterService) MemberRemove(ctx context.Context, r *pb.MemberRemoveRequest) (*pb.MemberRemoveResponse, error) {
	err := s.requireRoot(ctx)
	if all := s.cfg.Member.Members(); err == nil && len(all) == 1 && all[0].ID == r.ID {
		err = rpctypes.ErrGRPCMemberNotEnoughStarted
	}
	if err == nil {
		err = s.cfg.Member.RemoveMember(ctx, r.ID)
	}
	return &pb.MemberRemoveResponse{Header: s.header(0), Members: s.members()}, err
}

// MemberPromote waits a moment for the leader, which promotes each learner that has caught up.
func (s clusterService) MemberPromote(ctx context.Context, r *pb.MemberPromoteRequest) (*pb.MemberPromoteResponse, error) {
	if err := s.requireRoot(ctx); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 3*s.electionTimeout())
	defer cancel()
	err := wait.Until(ctx, func() error {
		if m, _ := s.member(r.ID); m.Learner {
			return rpctypes.ErrGRPCLearnerNotReady
		}
		return nil
	})
	if _, found := s.member(r.ID); !found {
		err = rpctypes.ErrGRPCMemberNotFound
	}
	return &pb.MemberPromoteResponse{Header: s.header(0), Members: s.members()}, err
}

func (s clusterService) checkChange(ctx context.Context, peerURLs []string) error {
	if urls, err := member.ParseURLs(strings.Join(peerURLs, ",")); err != nil || !slices.Equal(urls, peerURLs) {
		return rpctypes.ErrGRPCMemberBadURLs
	}
	return s.requireRoot(ctx)
}

func (s *Server) member(id uint64) (kv.Member, bool) {
	for _, m := range s.cfg.Member.Members() {
		if m.ID == id {
			return m, true
		}
	}
	return kv.Member{}, false
}

func (s *Server) members() (all []*pb.Member) {
	for _, m := range s.cfg.Member.Members() {
		all = append(all, fromMember(m))
	}
	return all
}

func fromMember(m kv.Member) *pb.Member {
	return &pb.Member{ID: m.ID, Name: m.Name, PeerURLs: m.PeerURLs, ClientURLs: m.ClientURLs, IsLearner: m.Learner}
}
