package rpc

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/auth"
	"github.com/strakeproject/strake/kv/internal/stored"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/raftstore"
)

// causes maps the errors that are no mvcc.Error. The first match counts.
var causes = []struct{ from, to error }{
	{kv.ErrMemberExists, rpctypes.ErrGRPCPeerURLExist},
	{kv.ErrMemberNotFound, rpctypes.ErrGRPCMemberNotFound},
	{kv.ErrMemberRemoved, rpctypes.ErrGRPCMemberNotFound},
	{member.ErrUnhealthy, rpctypes.ErrGRPCUnhealthy},
	{auth.ErrBusy, rpctypes.ErrGRPCRequestTooManyRequests},
	{errors.ErrUnsupported, rpctypes.ErrGRPCNotCapable},
	{raftstore.ErrTooLarge, rpctypes.ErrGRPCRequestTooLarge},
	{raftstore.ErrOverloaded, rpctypes.ErrGRPCRequestTooManyRequests},
	{raftstore.ErrStopped, rpctypes.ErrGRPCStopped},
	{mvcc.ErrClosed, rpctypes.ErrGRPCStopped},
	{context.DeadlineExceeded, rpctypes.ErrGRPCTimeout},
	{kv.ErrOutcomeUnknown, rpctypes.ErrGRPCTimeoutDueToLeaderFail},
	{kv.ErrNotApplied, rpctypes.ErrGRPCLeaderChanged},
}

// toStatus converts an error to that of etcd. Clients compare its text, and decide on a retry by its code.
func (s *Server) toStatus(ctx context.Context, err error) error {
	if _, isStatus := err.(interface{ GRPCStatus() *status.Status }); err == nil || isStatus {
		return err
	}
	if refusal, ok := errors.AsType[mvcc.Error](err); ok {
		// rpctypes knows the code of each text.
		text := "etcdserver: " + string(refusal)
		if known, ok := errors.AsType[rpctypes.EtcdError](rpctypes.Error(status.Error(codes.Unknown, text))); ok {
			return status.Error(known.Code(), text)
		}
		return status.Error(codes.InvalidArgument, text)
	}
	if ctx.Err() != nil {
		return status.FromContextError(ctx.Err()).Err()
	}
	if stored.IsDamage(err) { // the member is about to end, and the client should try another one
		return rpctypes.ErrGRPCStopped
	}
	for _, c := range causes {
		if errors.Is(err, c.from) {
			return c.to
		}
	}
	s.cfg.Logger.Warn("v3 request failed", "err", err)
	return status.Error(codes.Unknown, err.Error())
}
