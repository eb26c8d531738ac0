package etcdv3

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/hidden"
)

// Watch implements [kv.Store]. The watch fails if no member can be reached, or if its member loses the leader.
func (s *Store) Watch(ctx context.Context, key string, o kv.WatchOptions) (*kv.Watch, error) {
	w := &watcher{Store: s, WatchOptions: o, key: kv.Clean(key)}
	ctx, cancel := context.WithCancelCause(clientv3.WithRequireLeader(ctx))
	// A stream of its own has the present token of the user. A shared one would keep a token that has expired.
	stream := clientv3.NewWatcher(s.client)
	context.AfterFunc(ctx, func() { _ = stream.Close() })

	limit := time.AfterFunc(timeout, func() { cancel(errTimeout) })
	to := prefixOf(w.key) + "\x00"
	if o.Recursive {
		to = clientv3.GetPrefixRangeEnd(prefixOf(w.key))
	}
	w.responses = stream.Watch(ctx, w.key, clientv3.WithRange(to), clientv3.WithRev(int64(o.From)), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
	created, err := w.receive(ctx)
	limit.Stop()
	if err != nil {
		cancel(nil)
		return nil, fmt.Errorf("watch %s: %w", key, err)
	}
	go func() { // etcd's client would wait in silence
		if awaitOutage(ctx, s.client.ActiveConnection()) {
			cancel(errOutage)
		}
	}()
	began := uint64(created.Header.Revision)
	w.From = cmp.Or(w.From, began+1)
	return &kv.Watch{Index: began, Events: func(yield func(kv.Event, error) bool) {
		defer cancel(nil)
		if err := w.deliver(ctx, yield); err != nil {
			yield(kv.Event{}, &kv.WatchError{Resume: w.From, Err: err})
		}
	}}, nil
}

var errOutage = errors.New("no member of etcd can be reached")

// awaitOutage returns false if ctx ends first.
func awaitOutage(ctx context.Context, conn *grpc.ClientConn) bool {
	for state := conn.GetState(); state != connectivity.TransientFailure; state = conn.GetState() {
		if !conn.WaitForStateChange(ctx, state) {
			return false
		}
	}
	return true
}

// watcher is a running watch. From is the next revision.
type watcher struct {
	*Store
	kv.WatchOptions
	key       string
	responses clientv3.WatchChan
}

func (w *watcher) receive(ctx context.Context) (clientv3.WatchResponse, error) {
	resp, isOpen := <-w.responses
	switch err := resp.Err(); {
	case errors.Is(err, rpctypes.ErrCompacted):
		cause := fmt.Sprintf("the requested history has been cleared [%d/%d]", resp.CompactRevision, w.From)
		return resp, &kv.Error{Code: kv.CodeHistoryCleared, Cause: cause, Index: uint64(resp.Header.GetRevision())}
	case ctx.Err() != nil && !isFaultOfEtcd(context.Cause(ctx)):
		return resp, ctx.Err()
	case err != nil, !isOpen:
		return resp, failure(ctx, w.key, cmp.Or(err, errors.New("the client is closed")), kv.ErrNotApplied)
	}
	return resp, nil
}

// deliver returns nil if the caller stops. A response has whole revisions, and deliver fails only between two responses.
func (w *watcher) deliver(ctx context.Context, yield func(kv.Event, error) bool) error {
	for {
		resp, err := w.receive(ctx)
		if err != nil {
			return err
		}
		events, err := w.translate(ctx, resp.Events)
		if err != nil {
			return err
		}
		for _, ev := range events {
			if !yield(ev, nil) {
				return nil
			}
		}
		for _, e := range resp.Events {
			w.From = uint64(e.Kv.ModRevision) + 1
		}
	}
}

// matches drops the neighbors that the range of the watch includes, such as "/a-b" for "/a".
func (w *watcher) matches(e *clientv3.Event) bool {
	path, _ := pathOf(e.Kv)
	isBelow := w.Recursive && kv.Below(path, w.key) && !hidden.Omits(w.key, path, w.Hidden)
	return isPath(e.Kv) && (path == w.key || isBelow)
}

func (w *watcher) translate(ctx context.Context, changes []*clientv3.Event) (all []kv.Event, _ error) {
	ctx, cancel := withTimeout(ctx)
	defer cancel()
	changes = slices.DeleteFunc(slices.Clone(changes), func(e *clientv3.Event) bool { return !w.matches(e) })
	var keys []*mvccpb.KeyValue
	for _, e := range changes {
		keys = append(keys, e.Kv)
		if e.PrevKv != nil {
			keys = append(keys, e.PrevKv)
		}
	}
	leases, err := w.readLeases(ctx, keys)
	for _, e := range changes {
		ev := kv.Event{Action: kv.ActionSet, Node: nodeOf(e.Kv, leases[e.Kv.Lease]), Index: uint64(e.Kv.ModRevision)}
		if e.PrevKv != nil {
			ev.PrevNode = new(nodeOf(e.PrevKv, leases[e.PrevKv.Lease]))
		}
		if e.Type == clientv3.EventTypeDelete {
			ev.Action = kv.ActionDelete
			ev.Node.CreatedIndex = uint64(e.PrevKv.GetCreateRevision())
			if leases[e.PrevKv.GetLease()].hasEnded {
				ev.Action = kv.ActionExpire
			}
		}
		all = append(all, ev)
	}
	return all, err
}
