package etcdctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	grpcstatus "google.golang.org/grpc/status"

	"github.com/strakeproject/strake/internal/wait"
)

type watchV3Cmd struct {
	spanArgs
	Rev    int64 `help:"begin at this revision"`
	PrevKV bool  `name:"prev-kv" help:"also print the former key and value"`
}

// Run watches until a signal. After the loss of its member, it goes on at the next endpoint and revision.
func (c *watchV3Cmd) Run(a *appV3) error {
	span, err := c.span()
	if err != nil {
		return err
	}
	w := &watchV3{request: &pb.WatchCreateRequest{Key: span.Key, RangeEnd: span.End, StartRevision: c.Rev, PrevKv: c.PrevKV}}
	for endpoints := a.flags.Endpoints; ; endpoints = slices.Concat(endpoints[1:], endpoints[:1]) {
		created := false
		err := a.connected(endpoints, func(ctx context.Context, conn *grpc.ClientConn) error {
			return a.follow(ctx, conn, w, func() { created = true })
		})
		// Before the watch has begun, endpoints that do not answer are probably a mistake.
		begun := w.cluster != 0
		isTemporary := grpcstatus.Code(err) == codes.Unavailable || begun && errors.Is(err, errNoEndpoint)
		switch {
		case a.ctx.Err() != nil:
			return nil
		case !isTemporary:
			return err
		case created:
			fmt.Fprintf(a.stderr, "The watch is interrupted, and will go on at revision %d: %s\n", w.request.StartRevision, messageV3(err))
		case !begun:
			fmt.Fprintln(a.stderr, "The watch has not begun yet:", messageV3(err))
		}
		if wait.Sleep(a.ctx, time.Second) != nil {
			return nil
		}
	}
}

// watchV3 is a watch that outlives its streams.
type watchV3 struct {
	request *pb.WatchCreateRequest // StartRevision is the first revision that the watch has not seen
	cluster uint64                 // 0 before the first stream
}

// revisionInterval is the time between two requests for the revision. Without them, a compaction would
// overtake the watch of a quiet key, which then could not go on elsewhere.
const revisionInterval = time.Second

// follow prints the events of one stream.
func (a *appV3) follow(ctx context.Context, conn *grpc.ClientConn, w *watchV3, created func()) error {
	// Without this, a member that is cut off would keep the watch and send nothing.
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader))
	var asking sync.WaitGroup
	defer asking.Wait()
	defer cancel()
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return err
	}
	_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: w.request}}) // Recv has the error
	asking.Go(func() {
		progress := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
		for wait.Sleep(ctx, revisionInterval) == nil {
			_ = stream.Send(progress) // likewise
		}
	})
	for {
		resp, err := stream.Recv()
		if err == nil {
			err = w.advance(resp)
		}
		switch {
		case err != nil:
		case resp.Created:
			created()
		case len(resp.Events) > 0:
			err = a.print(resp, func() {
				for _, e := range resp.Events {
					fmt.Fprintln(a.stdout, e.Type)
					a.printPairs(e.PrevKv, e.Kv)
				}
			})
		}
		if err != nil {
			return err
		}
	}
}

// advance records a response. It fails if the watch cannot go on without a gap.
func (w *watchV3) advance(resp *pb.WatchResponse) error {
	cluster, next := resp.GetHeader().GetClusterId(), resp.GetHeader().GetRevision()+1
	switch w.cluster = cmp.Or(w.cluster, cluster); {
	case resp.CompactRevision != 0:
		return fmt.Errorf("watch was canceled (%w)", rpctypes.ErrCompacted)
	case resp.Canceled:
		return fmt.Errorf("watch was canceled (%s)", resp.CancelReason)
	case cluster != w.cluster:
		return errors.New("the endpoint belongs to another cluster, as after a restore: read the keys again, and begin a new watch")
	case resp.Created:
		w.request.StartRevision = cmp.Or(w.request.StartRevision, next)
	case len(resp.Events) == 0:
		w.request.StartRevision = max(w.request.StartRevision, next)
	default:
		w.request.StartRevision = resp.Events[len(resp.Events)-1].GetKv().GetModRevision() + 1
	}
	return nil
}
