package etcdv3

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/hidden"
)

// Get implements [kv.Store]. It always sorts. For a directory it reads all keys below it, also without Recursive.
func (s *Store) Get(ctx context.Context, key string, o kv.GetOptions) (kv.Event, error) {
	ctx, cancel := withTimeout(ctx)
	defer cancel()
	ev, err := s.get(ctx, kv.Clean(key), o)
	if err != nil {
		return kv.Event{}, fmt.Errorf("get %s: %w", key, err)
	}
	return ev, nil
}

func (s *Store) get(ctx context.Context, key string, o kv.GetOptions) (kv.Event, error) {
	var consistency []clientv3.OpOption
	if !o.Quorum {
		consistency = append(consistency, clientv3.WithSerializable())
	}
	st, err := s.read(ctx, key, consistency)
	ev := kv.Event{Action: kv.ActionGet, Index: uint64(st.revision)}
	switch {
	case err != nil:
		return ev, err
	case !st.exists():
		return ev, st.missing()
	case !st.isDir():
		l, err := s.readLease(ctx, st.file)
		ev.Node = nodeOf(st.file, l)
		return ev, err
	}
	below := slices.DeleteFunc(st.below, func(e *mvccpb.KeyValue) bool { return !isPath(e) })
	leases, err := s.readLeases(ctx, below)
	ev.Node = listing{o, leases}.directory(key, below, true)
	return ev, err
}

// pathOf returns the path of a file, or of an empty directory.
func pathOf(e *mvccpb.KeyValue) (path string, isDir bool) {
	return strings.CutSuffix(string(e.Key), "/")
}

func isPath(e *mvccpb.KeyValue) bool {
	path, _ := pathOf(e)
	return path == kv.Clean(path) && path != "/"
}

func nodeOf(e *mvccpb.KeyValue, l lease) kv.Node {
	n := kv.Node{Value: string(e.Value), CreatedIndex: uint64(e.CreateRevision), ModifiedIndex: uint64(e.ModRevision), Expiration: l.end}
	n.Key, n.Dir = pathOf(e)
	return n
}

// listing turns keys into nodes.
type listing struct {
	kv.GetOptions
	leases map[int64]lease
}

// directory returns the node for the keys with the prefix of a directory.
func (l listing) directory(key string, below []*mvccpb.KeyValue, withChildren bool) kv.Node {
	dir := kv.Node{Key: key, Dir: true}
	children := map[string][]*mvccpb.KeyValue{}
	for _, e := range below {
		name, _, _ := strings.Cut(string(e.Key)[len(prefixOf(key)):], "/")
		if name == "" {
			dir = nodeOf(e, lease{})
		} else if child := prefixOf(key) + name; withChildren && !hidden.Omits(key, child, l.Hidden) {
			children[child] = append(children[child], e)
		}
	}
	for _, child := range slices.Sorted(maps.Keys(children)) {
		if first := children[child][0]; string(first.Key) == child {
			dir.Nodes = append(dir.Nodes, nodeOf(first, l.leases[first.Lease]))
		} else {
			dir.Nodes = append(dir.Nodes, l.directory(child, children[child], l.Recursive))
		}
	}
	return dir
}

// lease is the state of the lease of a key. It is zero for a key without one.
type lease struct {
	end      time.Time
	granted  int64 // in seconds
	hasEnded bool
}

func (s *Store) readLease(ctx context.Context, e *mvccpb.KeyValue) (lease, error) {
	if e.GetLease() == 0 {
		return lease{}, nil
	}
	asked := time.Now()
	resp, err := s.client.TimeToLive(ctx, clientv3.LeaseID(e.Lease))
	if err != nil {
		return lease{}, failure(ctx, string(e.Key), err, kv.ErrNotApplied)
	}
	return lease{end: asked.Add(time.Duration(max(resp.TTL, 0)) * time.Second), granted: resp.GrantedTTL, hasEnded: resp.TTL < 0}, nil
}

// readLeases returns the leases of some keys by ID. etcd needs a request for each.
func (s *Store) readLeases(ctx context.Context, all []*mvccpb.KeyValue) (map[int64]lease, error) {
	oneOfEach := map[int64]*mvccpb.KeyValue{}
	for _, e := range all {
		oneOfEach[e.Lease] = e
	}
	var mu sync.Mutex
	leases := map[int64]lease{}
	requests, ctx := errgroup.WithContext(ctx)
	requests.SetLimit(32)
	for id, e := range oneOfEach {
		requests.Go(func() error {
			l, err := s.readLease(ctx, e)
			mu.Lock()
			defer mu.Unlock()
			leases[id] = l
			return err
		})
	}
	err := requests.Wait()
	return leases, err
}
