package rpc

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/mvcc"
)

// The services Lock and Election use the keys of etcd's package concurrency, so both kinds of clients
// exclude each other. Each candidate has the key NAME/LEASE, and the oldest key below NAME/ wins.

var (
	errNoLeader      = status.Error(codes.Unknown, "election: no leader")
	errNotLeader     = status.Error(codes.Unknown, "election: not leader")
	errMissingLeader = status.Error(codes.Unknown, `"leader" field must be provided`)
	errExpired       = status.Error(codes.Unknown, "mutex: session is expired")
)

// A candidate holds a lock or leads an election, or waits for that.
type candidate struct {
	key     []byte
	created int64
	lease   kv.LeaseID
}

func candidates(name []byte) mvcc.Span { return mvcc.Prefix(string(name) + "/") }

// ifPresent runs an Op while the key of the candidate is the one that it has created.
func (c candidate) ifPresent(ctx context.Context, then ...mvcc.Op) (mvcc.Result, error) {
	same := mvcc.Compare{Span: mvcc.Span{Key: c.key}, Field: mvcc.FieldCreateRevision, Number: c.created}
	return storeOf(ctx).Txn(ctx, mvcc.Txn{If: []mvcc.Compare{same}, Then: then})
}

func (c candidate) put(value []byte) mvcc.Op {
	return mvcc.Op{Put: &mvcc.Put{Key: c.key, Value: value, Lease: c.lease}}
}

func (c candidate) resign(ctx context.Context) (mvcc.Result, error) {
	return c.ifPresent(ctx, mvcc.Op{Delete: &mvcc.Delete{Span: mvcc.Span{Key: c.key}}})
}

// campaign returns when the candidate has won. If it fails, it withdraws the candidate.
func (s *Server) campaign(ctx context.Context, name, value []byte, lease kv.LeaseID) (c candidate, err error) {
	if len(name)+len(value) > s.cfg.MaxRequestBytes {
		return c, mvcc.ErrTooLarge
	}
	if lease == 0 {
		l, err := storeOf(ctx).Grant(ctx, mvcc.Lease{TTL: time.Minute})
		if lease = l.ID; err != nil {
			return c, err
		}
	}
	c.lease = lease
	err = s.untilStopped(ctx, func(ctx context.Context) (err error) {
		c.key, c.created, err = friend.Of(storeOf(ctx)).Campaign(ctx, name, value, lease)
		return err
	})
	if errors.Is(err, kv.ErrLockLost) {
		return c, errExpired
	}
	return c, err
}

// leaderAt returns the winner at a revision that this member has applied, or with 0 the latest one.
func leaderAt(ctx context.Context, name []byte, revision int64) (mvcc.Result, error) {
	return storeOf(ctx).Range(ctx, mvcc.Range{
		Span: candidates(name), SortBy: mvcc.FieldCreateRevision, Limit: 1, Revision: revision, Serializable: revision != 0,
	})
}

func (s *Server) lock(ctx context.Context, r, resp message) error {
	c, err := s.campaign(ctx, r.bytes("name"), nil, kv.LeaseID(r.number("lease")))
	resp.set("key", c.key)
	return err
}

func (s *Server) unlock(ctx context.Context, r, _ message) error {
	_, err := storeOf(ctx).Delete(ctx, mvcc.Delete{Span: mvcc.Span{Key: r.bytes("key")}})
	return err
}

func (s *Server) elect(ctx context.Context, r, resp message) error {
	c, err := s.campaign(ctx, r.bytes("name"), r.bytes("value"), kv.LeaseID(r.number("lease")))
	leader := resp.child("leader")
	leader.set("name", r.bytes("name"))
	leader.set("key", c.key)
	leader.set("rev", c.created)
	leader.set("lease", int64(c.lease))
	return err
}

func candidateOf(r message) (candidate, error) {
	if !r.Has(r.field("leader")) {
		return candidate{}, errMissingLeader
	}
	leader := r.child("leader")
	return candidate{leader.bytes("key"), leader.number("rev"), kv.LeaseID(leader.number("lease"))}, nil
}

func (s *Server) proclaim(ctx context.Context, r, _ message) error {
	c, err := candidateOf(r)
	if err != nil {
		return err
	}
	if res, err := c.ifPresent(ctx, c.put(r.bytes("value"))); err != nil || !res.Succeeded {
		return cmp.Or(err, errNotLeader)
	}
	return nil
}

func (s *Server) resign(ctx context.Context, r, _ message) error {
	c, err := candidateOf(r)
	if err == nil {
		_, err = c.resign(ctx)
	}
	return err
}

func (s *Server) leader(ctx context.Context, r, resp message) error {
	res, err := leaderAt(ctx, r.bytes("name"), 0)
	if err != nil || len(res.KeyValues) == 0 {
		return cmp.Or(err, errNoLeader)
	}
	resp.set("kv", fromKeyValue(&res.KeyValues[0]).ProtoReflect())
	return nil
}

// observe sends the leader, and then each new leader or value.
func observe(ctx context.Context, name []byte, send func(*mvcc.KeyValue) error) error {
	var last mvcc.KeyValue
	report := func(revision int64) (int64, error) {
		res, err := leaderAt(ctx, name, revision)
		if err == nil && len(res.KeyValues) > 0 {
			if v := res.KeyValues[0]; v.ModRevision != last.ModRevision || !bytes.Equal(v.Key, last.Key) {
				last, err = v, send(&v)
			}
		}
		return res.Revision, err
	}
	for {
		revision, err := report(0)
		if err != nil {
			return err
		}
		for changes, ended := range storeOf(ctx).Watch(ctx, mvcc.Watch{Span: candidates(name), From: revision + 1}) {
			err = ended
			for i := 0; i < len(changes.Events) && err == nil; i++ {
				_, err = report(changes.Events[i].KeyValue.ModRevision)
			}
			if err != nil {
				break
			}
		}
		if !errors.Is(err, mvcc.ErrCompacted) {
			return err
		}
	}
}
