package etcdv3

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/strakeproject/strake/kv"
)

// content is what a write stores.
type content struct {
	value   string
	ttl     time.Duration
	lease   kv.LeaseID
	dir     bool
	refresh bool
}

func (c content) check(st state) error {
	switch {
	case st.key == "/":
		return st.fail(kv.CodeRootReadOnly, "/")
	case c.refresh && c.value != "":
		return st.fail(kv.CodeRefreshValue, "A value was provided on a refresh")
	case c.refresh && c.ttl == 0:
		return st.fail(kv.CodeRefreshTTLRequired, "No TTL value set")
	case c.lease != 0:
		return st.fail(kv.CodeLeaseNotFound, c.lease.String())
	case c.dir && c.ttl != 0:
		return errDirWithTTL
	}
	return nil
}

var errDirWithTTL = &kv.Error{Code: kv.CodeInvalidField, Cause: "a directory has no TTL in the v3 API", Err: errors.ErrUnsupported}

// Set implements [kv.Store].
func (s *Store) Set(ctx context.Context, key, value string, o kv.SetOptions) (kv.Event, error) {
	c := content{value: value, ttl: o.TTL, lease: o.Lease, dir: o.Dir, refresh: o.Refresh}
	return s.change(ctx, "set", key, func(ctx context.Context, st state) (kv.Event, error) {
		switch err := c.check(st); {
		case err != nil:
			return kv.Event{}, err
		case st.fileAbove != "", c.refresh && !st.exists():
			return kv.Event{}, st.missing()
		case st.isDir():
			return kv.Event{}, st.fail(kv.CodeNotFile, st.key)
		}
		return s.put(ctx, kv.ActionSet, st, c)
	})
}

// Create implements [kv.Store].
func (s *Store) Create(ctx context.Context, key, value string, o kv.CreateOptions) (kv.Event, error) {
	c := content{value: value, ttl: o.TTL, lease: o.Lease, dir: o.Dir}
	return s.change(ctx, "create", key, func(ctx context.Context, st state) (kv.Event, error) {
		switch err := c.check(st); {
		case err != nil:
			return kv.Event{}, err
		case st.fileAbove != "":
			return kv.Event{}, st.missing()
		case st.exists():
			return kv.Event{}, st.fail(kv.CodeKeyExists, st.key)
		}
		return s.put(ctx, kv.ActionCreate, st, c)
	})
}

// CreateInOrder implements [kv.Store].
func (s *Store) CreateInOrder(ctx context.Context, dir, value string, o kv.CreateOptions) (kv.Event, error) {
	c := content{value: value, ttl: o.TTL, lease: o.Lease, dir: o.Dir}
	return s.change(ctx, "create in order", dir, func(ctx context.Context, st state) (kv.Event, error) {
		// The state of the directory ends with each new key in it, so no later name can come first.
		next := state{key: kv.Join(st.key, fmt.Sprintf("%020d", st.revision+1)), revision: st.revision}
		next.unchanged = append(st.unchanged, clientv3.Compare(clientv3.CreateRevision(next.key), "=", 0))
		switch err := c.check(next); {
		case err != nil:
			return kv.Event{}, err
		case st.file != nil:
			return kv.Event{}, st.fail(kv.CodeNotDir, st.key)
		case st.fileAbove != "":
			return kv.Event{}, st.missing()
		}
		return s.put(ctx, kv.ActionCreate, next, c)
	})
}

// Update implements [kv.Store].
func (s *Store) Update(ctx context.Context, key, value string, o kv.UpdateOptions) (kv.Event, error) {
	c := content{value: value, ttl: o.TTL, lease: o.Lease, refresh: o.Refresh}
	return s.change(ctx, "update", key, func(ctx context.Context, st state) (kv.Event, error) {
		switch err := c.check(st); {
		case err != nil:
			return kv.Event{}, err
		case !st.exists():
			return kv.Event{}, st.missing()
		case st.isDir() && value != "":
			return kv.Event{}, st.fail(kv.CodeNotFile, st.key)
		case st.isDir() && c.ttl != 0:
			return kv.Event{}, errDirWithTTL
		case st.isDir():
			dir := kv.Node{Key: st.key, Dir: true}
			return kv.Event{Action: kv.ActionUpdate, Node: dir, PrevNode: &dir, Index: uint64(st.revision)}, nil
		}
		return s.put(ctx, kv.ActionUpdate, st, c)
	})
}

// CompareAndSwap implements [kv.Store].
func (s *Store) CompareAndSwap(ctx context.Context, key, value string, cond kv.Condition, o kv.UpdateOptions) (kv.Event, error) {
	c := content{value: value, ttl: o.TTL, lease: o.Lease, refresh: o.Refresh}
	return s.change(ctx, "compare and swap", key, func(ctx context.Context, st state) (kv.Event, error) {
		if err := cmp.Or(c.check(st), st.compare(cond)); err != nil {
			return kv.Event{}, err
		}
		return s.put(ctx, kv.ActionCompareAndSwap, st, c)
	})
}

// CompareAndDelete implements [kv.Store].
func (s *Store) CompareAndDelete(ctx context.Context, key string, cond kv.Condition) (kv.Event, error) {
	return s.change(ctx, "compare and delete", key, func(ctx context.Context, st state) (kv.Event, error) {
		if err := st.compare(cond); err != nil {
			return kv.Event{}, err
		}
		return s.remove(ctx, kv.ActionCompareAndDelete, st)
	})
}

// Delete implements [kv.Store].
func (s *Store) Delete(ctx context.Context, key string, o kv.DeleteOptions) (kv.Event, error) {
	return s.change(ctx, "delete", key, func(ctx context.Context, st state) (kv.Event, error) {
		switch {
		case st.key == "/":
			return kv.Event{}, st.fail(kv.CodeRootReadOnly, "/")
		case !st.exists():
			return kv.Event{}, st.missing()
		case st.isDir() && !o.Dir && !o.Recursive:
			return kv.Event{}, st.fail(kv.CodeNotFile, st.key)
		case st.isDir() && st.hasChildren() && !o.Recursive:
			return kv.Event{}, st.fail(kv.CodeDirNotEmpty, st.key)
		}
		return s.remove(ctx, kv.ActionDelete, st)
	})
}

// compare returns an error unless the key is a file that meets a condition.
func (st state) compare(cond kv.Condition) error {
	switch {
	case cond == kv.Condition{}:
		return kv.ErrPrevValueRequired
	case st.isDir():
		return st.fail(kv.CodeNotFile, st.key)
	case !st.exists():
		return st.missing()
	case cond.PrevValue != "" && cond.PrevValue != string(st.file.Value):
		return st.fail(kv.CodeCompareFailed, fmt.Sprintf("[%s != %s]", cond.PrevValue, st.file.Value))
	case cond.PrevIndex != 0 && cond.PrevIndex != uint64(st.file.ModRevision):
		return st.fail(kv.CodeCompareFailed, fmt.Sprintf("[%d != %d]", cond.PrevIndex, st.file.ModRevision))
	}
	return nil
}

// put writes a file or an empty directory.
func (s *Store) put(ctx context.Context, action kv.Action, st state, c content) (kv.Event, error) {
	ev := kv.Event{Action: action, Node: kv.Node{Key: st.key, Value: c.value, Dir: c.dir}}
	old, err := s.previous(ctx, st)
	if err != nil {
		return ev, err
	}
	ev.PrevNode = old.node
	if c.refresh {
		ev.Node.Value = old.node.Value
		if old.ttl == wholeSeconds(c.ttl) {
			return s.renew(ctx, ev, st)
		}
	}
	lease := clientv3.NoLease
	if c.ttl != 0 {
		ev.Node.Expiration = time.Now().Add(c.ttl)
		granted, err := s.client.Grant(ctx, wholeSeconds(c.ttl))
		if err != nil {
			return ev, failure(ctx, st.key, err, kv.ErrNotApplied)
		}
		lease = granted.ID
	}
	writes := []clientv3.Op{clientv3.OpPut(st.key, ev.Node.Value, clientv3.WithLease(lease))}
	if c.dir {
		ev.Node.Value = ""
		writes = []clientv3.Op{clientv3.OpDelete(st.key), clientv3.OpPut(prefixOf(st.key), "")}
	}
	if ev.Index, err = s.commit(ctx, st, writes...); err != nil {
		return ev, err // an unused lease expires
	}
	ev.Node.ModifiedIndex = ev.Index
	ev.Node.CreatedIndex = ev.Index
	if st.file != nil && !c.dir {
		ev.Node.CreatedIndex = uint64(st.file.CreateRevision)
	}
	return ev, nil
}

// renew is a refresh with the TTL that the file has.
func (s *Store) renew(ctx context.Context, ev kv.Event, st state) (kv.Event, error) {
	asked := time.Now()
	renewed, err := s.client.KeepAliveOnce(ctx, clientv3.LeaseID(st.file.Lease))
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return ev, st.missing()
	}
	if err != nil {
		return ev, failure(ctx, st.key, err, kv.ErrOutcomeUnknown)
	}
	ev.Node = *ev.PrevNode
	ev.Node.Expiration = asked.Add(time.Duration(renewed.TTL) * time.Second)
	now, err := s.inspect(ctx, st.key) // another client may have taken the file from its lease
	if err == nil && now.file.GetModRevision() != st.file.ModRevision {
		err = errOvertaken
	}
	ev.Index = uint64(now.revision)
	return ev, err
}

func (s *Store) remove(ctx context.Context, action kv.Action, st state) (kv.Event, error) {
	old, err := s.previous(ctx, st)
	if err != nil {
		return kv.Event{}, err
	}
	removal := clientv3.OpDelete(st.key)
	if st.isDir() {
		removal = clientv3.OpDelete(prefixOf(st.key), clientv3.WithPrefix())
	}
	index, err := s.commit(ctx, st, removal)
	gone := kv.Node{Key: st.key, Dir: st.isDir(), CreatedIndex: old.node.CreatedIndex, ModifiedIndex: index}
	return kv.Event{Action: action, Node: gone, PrevNode: old.node, Index: index}, err
}

// previousNode is a node before a write.
type previousNode struct {
	node *kv.Node // nil if there is none
	ttl  int64    // of its lease, in seconds
}

func (s *Store) previous(ctx context.Context, st state) (previousNode, error) {
	switch {
	case st.isDir():
		return previousNode{node: &kv.Node{Key: st.key, Dir: true}}, nil
	case st.file == nil:
		return previousNode{}, nil
	}
	l, err := s.readLease(ctx, st.file)
	return previousNode{new(nodeOf(st.file, l)), l.granted}, err
}

func wholeSeconds(d time.Duration) int64 {
	return int64(max(d+time.Second-1, time.Second) / time.Second)
}
