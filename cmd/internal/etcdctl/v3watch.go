package etcdctl

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	grpcstatus "google.golang.org/grpc/status"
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
	w := &pb.WatchCreateRequest{Key: span.Key, RangeEnd: span.End, StartRevision: c.Rev, PrevKv: c.PrevKV}
	for endpoints, begun := a.flags.Endpoints, false; ; endpoints = slices.Concat(endpoints[1:], endpoints[:1]) {
		created := false
		err := a.connected(endpoints, func(ctx context.Context, conn *grpc.ClientConn) error {
			return a.follow(ctx, conn, w, func() { created, begun = true, true })
		})
		// Before the watch has begun, endpoints that do not answer are probably a mistake.
		isTemporary := grpcstatus.Code(err) == codes.Unavailable || begun && errors.Is(err, errNoEndpoint)
		switch {
		case a.ctx.Err() != nil:
			return nil
		case !isTemporary:
			return err
		case created:
			fmt.Fprintf(a.stderr, "The watch is interrupted, and will go on at revision %d: %s\n", w.StartRevision, messageV3(err))
		case !begun:
			fmt.Fprintln(a.stderr, "The watch has not begun yet:", messageV3(err))
		}
		select {
		case <-a.ctx.Done():
			return nil
		case <-time.After(time.Second):
		}
	}
}

// follow prints the events of one stream. It keeps w.StartRevision at the first revision that it has not seen.
func (a *appV3) follow(ctx context.Context, conn *grpc.ClientConn, w *pb.WatchCreateRequest, created func()) error {
	// Without this, a member that is cut off would keep the watch and send nothing.
	ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return err
	}
	_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: w}}) // Recv has the error
	for {
		resp, err := stream.Recv()
		switch {
		case err != nil:
			return err
		case resp.CompactRevision != 0:
			return fmt.Errorf("watch was canceled (%w)", rpctypes.ErrCompacted)
		case resp.Canceled:
			return fmt.Errorf("watch was canceled (%s)", resp.CancelReason)
		case resp.Created:
			if created(); w.StartRevision == 0 {
				w.StartRevision = resp.GetHeader().GetRevision() + 1
			}
		}
		if len(resp.Events) == 0 {
			continue
		}
		w.StartRevision = resp.Events[len(resp.Events)-1].GetKv().GetModRevision() + 1
		err = a.print(resp, func() {
			for _, e := range resp.Events {
				fmt.Fprintln(a.stdout, e.Type)
				a.printPairs(e.PrevKv, e.Kv)
			}
		})
		if err != nil {
			return err
		}
	}
}
