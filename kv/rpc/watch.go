package rpc

import (
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv/mvcc"
)

type watchService struct {
	pb.UnimplementedWatchServer
	*Server
}

// A watchStream serves one call of Watch. One goroutine handles the requests and sends all responses. So
// no event precedes the creation of its watch, and no progress notification overtakes an event. While the
// client does not read, that goroutine blocks and nothing is queued.
type watchStream struct {
	*Server
	ctx     context.Context
	client  pb.Watch_WatchServer
	events  eventStream
	watches map[int64]*watchState
	isKnown bool // a watch has begun with a user
	// progressWanted is set from a request for progress until all watches have caught up.
	progressWanted bool
}

// eventStream is the stream of package mvcc, which serves many watches with one goroutine.
type eventStream interface {
	As(user string)
	Watch(wantedID int64, spec mvcc.Watch) (id, revision int64, err error)
	Cancel(id int64) bool
	Ready() <-chan struct{}
	Poll(ctx context.Context) (id int64, c mvcc.Changes, err error)
	Progress(ids ...int64) (revision int64, ok bool)
	Close()
}

type watchState struct {
	notify, fragment bool
	busy             bool // it had an event since the last tick
}

// noWatch is the ID in a response that is not for one watch.
const noWatch = -1

func (s watchService) Watch(client pb.Watch_WatchServer) (err error) {
	w := &watchStream{Server: s.Server, ctx: client.Context(), client: client, events: friend.Of(s.stranger).NewStream(), watches: map[int64]*watchState{}}
	defer w.events.Close()
	requests, ended := receive(w.ctx, client.Recv, 0)
	for tick := time.Tick(s.cfg.ProgressInterval); err == nil; {
		select {
		case <-w.ctx.Done():
			return w.ctx.Err()
		case r, ok := <-requests:
			if ok {
				err = w.handle(r)
			} else if requests = nil; !errors.Is(ended(), io.EOF) { // the watches outlive the requests
				return ended()
			}
		case <-w.events.Ready():
			err = w.sendEvents()
		case <-tick:
			err = w.notifyIdle()
		}
		if err == nil && w.progressWanted && len(w.watches) > 0 {
			if revision, ok := w.events.Progress(slices.Collect(maps.Keys(w.watches))...); ok {
				w.progressWanted, err = false, client.Send(&pb.WatchResponse{Header: s.header(revision), WatchId: noWatch})
			}
		}
	}
	return err
}

func (w *watchStream) handle(r *pb.WatchRequest) error {
	switch cancel := r.GetCancelRequest(); {
	case r.GetCreateRequest() != nil:
		return w.create(r.GetCreateRequest())
	case r.GetProgressRequest() != nil:
		w.progressWanted = len(w.watches) > 0
	case cancel != nil && w.watches[cancel.WatchId] != nil:
		w.events.Cancel(cancel.WatchId)
		delete(w.watches, cancel.WatchId)
		return w.client.Send(&pb.WatchResponse{Header: w.now(), WatchId: cancel.WatchId, Canceled: true})
	}
	return nil
}

func (w *watchStream) create(r *pb.WatchCreateRequest) error {
	var id, revision int64
	err := w.logIn()
	if err == nil {
		id, revision, err = w.events.Watch(r.WatchId, mvcc.Watch{
			Span: mvcc.Span{Key: r.Key, End: r.RangeEnd}, From: r.StartRevision, Previous: r.PrevKv,
			NoPuts:    slices.Contains(r.Filters, pb.WatchCreateRequest_NOPUT),
			NoDeletes: slices.Contains(r.Filters, pb.WatchCreateRequest_NODELETE),
		})
	}
	refusal := &pb.WatchResponse{Header: w.now(), WatchId: noWatch, Created: true, Canceled: true}
	switch {
	case err == nil:
		w.watches[id] = &watchState{notify: r.ProgressNotify, fragment: r.Fragment}
		return w.client.Send(&pb.WatchResponse{Header: w.header(revision), WatchId: id, Created: true})
	case errors.Is(err, mvcc.ErrClosed):
		return err
	case errors.Is(err, mvcc.ErrCompacted):
		refusal.CancelReason = "etcdserver: " + err.Error()
	case errors.Is(err, mvcc.ErrEmptyWatch), errors.Is(err, mvcc.ErrDuplicateWatch):
		refusal.CancelReason = err.Error()
	default:
		refusal.CancelReason = w.toStatus(w.ctx, err).Error()
	}
	return w.client.Send(refusal)
}

// logIn finds the user of a new watch: the password or the access control may have changed since the last one.
// Only the age of the token counts no more, because a client cannot renew the token of a stream.
func (w *watchStream) logIn() error {
	user, err := w.identify(w.ctx, w.isKnown)
	if err != nil {
		return err
	}
	name := friend.Of(user).User()
	w.isKnown = w.isKnown || name != ""
	w.events.As(name)
	return nil
}

func (w *watchStream) sendEvents() error {
	id, c, err := w.events.Poll(w.ctx)
	switch {
	case c.Compacted != 0:
		delete(w.watches, id)
		return w.client.Send(&pb.WatchResponse{Header: w.header(0), WatchId: id, Canceled: true, CompactRevision: c.Compacted})
	case err != nil || len(c.Events) == 0:
		return err
	}
	state := w.watches[id]
	state.busy = true
	resp, size := &pb.WatchResponse{Header: w.header(c.Revision), WatchId: id}, 0
	resp.Events = make([]*mvccpb.Event, 0, len(c.Events))
	messages := make([]eventMessage, len(c.Events))
	for i, e := range c.Events {
		event := messages[i].fill(e)
		if state.fragment {
			if size += proto.Size(event); size > chunkBytes && len(resp.Events) > 0 {
				resp.Fragment = true
				if err := w.client.Send(resp); err != nil {
					return err
				}
				resp, size = &pb.WatchResponse{Header: w.header(c.Revision), WatchId: id}, proto.Size(event)
			}
		}
		resp.Events = append(resp.Events, event)
	}
	return w.client.Send(resp)
}

// An eventMessage has the memory of an event, so that all events of a response need one allocation.
type eventMessage struct {
	event    mvccpb.Event
	keyValue mvccpb.KeyValue
}

func (m *eventMessage) fill(e mvcc.Event) *mvccpb.Event {
	m.event.Kv = fill(&m.keyValue, e.KeyValue)
	m.event.PrevKv = fromKeyValue(e.Previous)
	if e.Deleted {
		m.event.Type = mvccpb.Event_DELETE
	}
	return &m.event
}

func (w *watchStream) notifyIdle() error {
	for id, state := range w.watches {
		if revision, ok := w.events.Progress(id); ok && state.notify && !state.busy {
			if err := w.client.Send(&pb.WatchResponse{Header: w.header(revision), WatchId: id}); err != nil {
				return err
			}
		}
		state.busy = false
	}
	return nil
}
