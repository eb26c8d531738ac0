// Package rpc serves the etcd v3 API for a member: the gRPC services KV, Watch, Lease, Cluster,
// Maintenance, Auth, Lock, Election and Health, and the JSON gateway below /v3. It shares the client port
// with the v2 API:
//
//	v3 := rpc.New(rpc.Config{Member: m})
//	defer v3.Close()
//	err := httpapi.Serve(ctx, httpapi.Config{Store: m, V3: v3}, listener)
//
// If the v2 API has users, also set Config.V2Auth. Package kv/server does all this.
//
// The API turns on when the cluster reaches [kv.V3Level]. Errors have the codes and the texts of etcd 3.7.
package rpc

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/auth"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/raftstore"
)

// Version is the release of etcd whose v3 API this package serves. Clients choose features by it.
const Version = "3.7.0"

// Member is a member of a cluster. *member.Member implements it. Defragment also calls its ShrinkLog, if it has one.
// Calls wait for its CaughtUp, if it has one.
type Member interface {
	V3() *mvcc.Store
	Level() int
	WaitLevel(ctx context.Context, level int) error
	Status() raftstore.Status
	Members() []kv.Member
	AddMember(ctx context.Context, peerURLs []string) (kv.Member, error)
	UpdateMember(ctx context.Context, id uint64, peerURLs []string) error
	RemoveMember(ctx context.Context, id uint64) error
	TransferLeadership(ctx context.Context, to uint64) error
}

// Config configures a Server. Member is required.
type Config struct {
	Member Member
	// ElectionTimeout is that of a Member without a method of this name. Default 1 s.
	ElectionTimeout time.Duration

	// V2Auth keeps the v3 API from being a way around the users of the v2 API. While those are enabled and
	// the users of v3 are not, only a v2 user with the role root may use v3. Default: no such check.
	V2Auth *auth.Authority
	// ClientCertAuth makes the common name of a verified certificate the user of a gRPC call without a token.
	ClientCertAuth bool
	// TokenTTL is how long a token stays valid after its last use. Default 5 min.
	TokenTTL time.Duration
	// BcryptCost is the cost of new passwords. Default 10.
	BcryptCost int

	// MaxRequestBytes limits a write. Default 1.5 MiB.
	MaxRequestBytes int
	// MaxStreams limits the concurrent calls of one connection. Default: no limit.
	MaxStreams uint32
	// ProgressInterval is the time between two progress notifications of an idle watch. Default 10 min.
	ProgressInterval time.Duration
	// KeepaliveMinTime is the shortest time between two pings of a client. Default 5 s.
	KeepaliveMinTime time.Duration
	// KeepaliveInterval is the time after which the server pings a silent client, and KeepaliveTimeout is how
	// long it then waits. Defaults: 2 h and 20 s.
	KeepaliveInterval, KeepaliveTimeout time.Duration
	// NoGateway turns the JSON gateway off.
	NoGateway bool
	// TempDir holds a snapshot while a client downloads it. Default: the system's.
	TempDir string
	// Logger receives unexpected errors. Default: none.
	Logger *slog.Logger
}

// Server serves the v3 API. It implements httpapi.V3, and is safe for concurrent use.
//
//	ServeConn --> grpc-go -----+
//	                           +--> interceptor: level, leader, user --> service --> mvcc.Store
//	ServeHTTP --> JSON routes -+
type Server struct {
	cfg      Config
	store    *mvcc.Store
	stranger *mvcc.Store
	caughtUp <-chan struct{} // nil if the member does not tell
	grpc     *grpc.Server
	routes   map[string]route // by path below /v3; immutable after New
	tokens   tokens
	metrics  *metrics
	bcrypts  chan struct{} // has an element for each running bcrypt

	stopping context.Context // ends the calls that may wait for ever
	stop     context.CancelFunc
	closed   sync.Once
}

const (
	// transportSlack lets a request slightly beyond the limit reach the service, which has a clearer error.
	transportSlack = 512 << 10
	// chunkBytes is the size at which the server splits a response, where the protocol allows that.
	chunkBytes = 3 << 19
	// grace is how long running calls may continue after Close.
	grace = 2 * time.Second
)

// New returns a Server. The caller must close it.
func New(cfg Config) *Server {
	cfg.ElectionTimeout = cmp.Or(cfg.ElectionTimeout, time.Second)
	cfg.TokenTTL = cmp.Or(cfg.TokenTTL, 5*time.Minute)
	cfg.MaxRequestBytes = cmp.Or(cfg.MaxRequestBytes, 3<<19)
	cfg.ProgressInterval = max(cmp.Or(cfg.ProgressInterval, 10*time.Minute), 100*time.Millisecond)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.BcryptCost < bcrypt.MinCost || cfg.BcryptCost > bcrypt.MaxCost {
		cfg.BcryptCost = bcrypt.DefaultCost
	}
	s := &Server{
		cfg: cfg, store: cfg.Member.V3(), stranger: friend.Of(cfg.Member.V3()).As(""), routes: map[string]route{},
		bcrypts: make(chan struct{}, max(runtime.GOMAXPROCS(0)/2, 1)),
	}
	if member, ok := cfg.Member.(interface{ CaughtUp() <-chan struct{} }); ok {
		s.caughtUp = member.CaughtUp()
	}
	s.stopping, s.stop = context.WithCancel(context.Background())
	s.grpc = grpc.NewServer(
		grpc.UnaryInterceptor(s.unary), grpc.StreamInterceptor(s.stream), grpc.ForceServerCodecV2(&codec{}),
		grpc.MaxRecvMsgSize(cfg.MaxRequestBytes+transportSlack), grpc.MaxConcurrentStreams(cfg.MaxStreams),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: cmp.Or(cfg.KeepaliveMinTime, 5*time.Second)}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: cfg.KeepaliveInterval, Timeout: cfg.KeepaliveTimeout}),
		// Workers keep their grown stacks. Fixed windows save the pings that estimate the bandwidth.
		grpc.NumStreamWorkers(256), grpc.StaticStreamWindowSize(1<<20), grpc.StaticConnWindowSize(4<<20),
		// Several ranges fit one write. An idle connection has no buffer.
		grpc.WriteBufferSize(128<<10),
	)
	services := pb.File_rpc_proto.Services()
	for desc, impl := range map[*grpc.ServiceDesc]any{
		&pb.KV_ServiceDesc:          pb.KVServer(kvService{Server: s}),
		&pb.Watch_ServiceDesc:       pb.WatchServer(watchService{Server: s}),
		&pb.Lease_ServiceDesc:       pb.LeaseServer(leaseService{Server: s}),
		&pb.Cluster_ServiceDesc:     pb.ClusterServer(clusterService{Server: s}),
		&pb.Maintenance_ServiceDesc: pb.MaintenanceServer(maintenanceService{Server: s}),
		&pb.Auth_ServiceDesc:        pb.AuthServer(authService{Server: s}),
	} {
		s.register(desc, impl, annotatedPaths(services, desc.ServiceName))
	}
	s.registerLocks()
	grpc_health_v1.RegisterHealthServer(s.grpc, health.NewServer())
	s.metrics = newMetrics(s.grpc.GetServiceInfo())
	return s
}

// Close ends all streams at once, waits briefly for other calls, and closes the connections.
func (s *Server) Close() {
	s.closed.Do(func() {
		s.stop()
		s.grpc.GracefulStop() // ServeConn ends the grace
	})
}

// Version returns [Version], or "" while the level of the cluster is too low.
func (s *Server) Version() string {
	if s.cfg.Member.Level() < kv.V3Level {
		return ""
	}
	return Version
}

func (s *Server) header(revision int64) *pb.ResponseHeader {
	st := s.cfg.Member.Status()
	return &pb.ResponseHeader{ClusterId: st.ClusterID, MemberId: st.ID, Revision: revision, RaftTerm: st.Term}
}

func (s *Server) now() *pb.ResponseHeader { return s.header(s.store.Revision()) }

type storeKey struct{}

// storeOf returns the store with the permissions of a call's user.
func storeOf(ctx context.Context) *mvcc.Store { return ctx.Value(storeKey{}).(*mvcc.Store) }

// admit makes the checks that all calls share, and prepares the context for storeOf.
func (s *Server) admit(ctx context.Context, method string) (context.Context, error) {
	if strings.HasPrefix(method, "/grpc.health.") {
		return ctx, nil
	}
	if s.cfg.Member.Status().Leader == 0 && requiresLeader(ctx) {
		return nil, rpctypes.ErrGRPCNoLeader
	}
	if err := s.awaitLevel(ctx); err != nil {
		return nil, err
	}
	if method != pb.Maintenance_Status_FullMethodName { // it shows how far the member has come
		if err := s.awaitCaughtUp(ctx); err != nil {
			return nil, err
		}
	}
	switch method {
	case pb.Auth_Authenticate_FullMethodName, pb.Watch_Watch_FullMethodName: // they check users
		return ctx, nil
	case pb.Auth_AuthStatus_FullMethodName: // a script asks it before it has a user
		return ctx, nil
	}
	store, err := s.identify(ctx, false)
	return context.WithValue(ctx, storeKey{}, store), err
}

// awaitCaughtUp holds back a call while a new member lacks the keys, and the users that protect them.
func (s *Server) awaitCaughtUp(ctx context.Context) error {
	if !s.hasCaughtUp() {
		select {
		case <-s.caughtUp:
		case <-s.stopping.Done():
			return rpctypes.ErrGRPCStopped
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if s.cfg.V2Auth == nil {
		return nil
	}
	return s.cfg.V2Auth.Ready(ctx)
}

func (s *Server) hasCaughtUp() bool {
	select {
	case <-s.caughtUp:
		return true
	default:
		return s.caughtUp == nil
	}
}

// awaitLevel fails if the cluster does not serve the API. A new cluster needs a moment.
func (s *Server) awaitLevel(ctx context.Context) error {
	if s.Version() != "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 3*s.electionTimeout())
	defer cancel()
	switch err := s.cfg.Member.WaitLevel(ctx, kv.V3Level); {
	case err == nil:
		return nil
	case s.cfg.Member.Status().Leader == 0:
		return rpctypes.ErrGRPCNoLeader
	}
	return rpctypes.ErrGRPCNotCapable
}

func requiresLeader(ctx context.Context) bool {
	return slices.Contains(metadata.ValueFromIncomingContext(ctx, rpctypes.MetadataRequireLeaderKey), rpctypes.MetadataHasLeader)
}

func (s *Server) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (resp any, err error) {
	call := s.metrics.begin(info.FullMethod)
	admitted, err := s.admit(ctx, info.FullMethod)
	if err == nil {
		resp, err = handler(admitted, req)
	}
	return resp, call.end(s.toStatus(ctx, err))
}

func (s *Server) stream(impl any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	call := s.metrics.begin(info.FullMethod)
	ctx, err := s.admit(stream.Context(), info.FullMethod)
	if err == nil {
		err = s.untilStopped(ctx, func(ctx context.Context) error { return handler(impl, streamWith{stream, ctx}) })
	}
	return call.end(s.toStatus(stream.Context(), err))
}

type streamWith struct {
	grpc.ServerStream
	ctx context.Context
}

func (s streamWith) Context() context.Context { return s.ctx }

// untilStopped runs a call that may wait for ever. It ends the call when the server stops, or when the
// client requires a leader and there has been none for three election timeouts.
func (s *Server) untilStopped(ctx context.Context, call func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(s.stopping, func() { cancel(rpctypes.ErrGRPCStopped) })()
	if requiresLeader(ctx) {
		go func() {
			for missed, tick := 0, time.Tick(s.electionTimeout()); missed < 3; {
				select {
				case <-ctx.Done():
					return
				case <-tick:
				}
				if missed++; s.cfg.Member.Status().Leader != 0 {
					missed = 0
				}
			}
			cancel(rpctypes.ErrGRPCNoLeader)
		}()
	}
	err := call(ctx)
	if errors.Is(err, context.Canceled) && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// receive passes the requests of a stream to a channel, which it closes at their end. Afterwards the
// function returns the reason.
func receive[T any](ctx context.Context, recv func() (T, error), buffer int) (<-chan T, func() error) {
	requests := make(chan T, buffer)
	var err error
	go func() {
		defer close(requests)
		for err == nil {
			var r T
			if r, err = recv(); err == nil {
				select {
				case requests <- r:
				case <-ctx.Done():
					err = ctx.Err()
				}
			}
		}
	}()
	return requests, func() error { return err }
}

func (s *Server) electionTimeout() time.Duration {
	if m, ok := s.cfg.Member.(interface{ ElectionTimeout() time.Duration }); ok {
		return m.ElectionTimeout()
	}
	return s.cfg.ElectionTimeout
}
