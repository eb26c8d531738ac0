package memory

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/leases"
)

var _ kv.Leaser = (*Store)(nil)

type lease struct {
	kv.Lease
	deadline time.Time
	timer    *time.Timer
	files    map[string]*node // by key
}

// Grant implements kv.Leaser.
func (s *Store) Grant(ctx context.Context, ttl time.Duration) (granted kv.Lease, err error) {
	_, err = s.do(ctx, func() (kv.Event, error) {
		s.lastLease++
		granted = kv.Lease{ID: s.lastLease, TTL: min(max(ttl, kv.MinLeaseTTL), leases.MaxTTL)}
		l := &lease{Lease: granted, deadline: time.Now().Add(granted.TTL), files: map[string]*node{}}
		l.timer = time.AfterFunc(l.TTL, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			for _, id := range slices.Sorted(maps.Keys(s.leases)) { // leases of the same deadline end together
				if !s.closed && !time.Now().Before(s.leases[id].deadline) {
					s.revoke(s.leases[id])
				}
			}
		})
		s.leases[l.ID] = l
		return kv.Event{}, nil
	})
	return granted, err
}

// KeepAlive implements kv.Leaser.
func (s *Store) KeepAlive(ctx context.Context, id kv.LeaseID) (renewed kv.Lease, err error) {
	err = s.withLease(ctx, id, func(l *lease) {
		renewed, l.deadline = l.Lease, time.Now().Add(l.TTL)
		l.timer.Reset(l.TTL)
	})
	return renewed, err
}

// Revoke implements kv.Leaser.
func (s *Store) Revoke(ctx context.Context, id kv.LeaseID) error {
	return s.withLease(ctx, id, s.revoke)
}

func (s *Store) withLease(ctx context.Context, id kv.LeaseID, use func(*lease)) error {
	_, err := s.do(ctx, func() (kv.Event, error) {
		if s.leases[id] == nil {
			return kv.Event{}, s.fail(kv.CodeLeaseNotFound, id.String())
		}
		use(s.leases[id])
		return kv.Event{}, nil
	})
	return err
}

// The caller of the methods below must hold mu.

func (s *Store) revoke(l *lease) {
	for _, key := range slices.Sorted(maps.Keys(l.files)) {
		s.remove(kv.ActionExpire, l.files[key])
	}
	l.timer.Stop()
	delete(s.leases, l.ID)
}

// findLease returns the lease for a write, or nil if the ID is 0.
func (s *Store) findLease(id kv.LeaseID, key string, isDir bool) (*lease, error) {
	switch {
	case id != 0 && isDir:
		return nil, s.fail(kv.CodeNotFile, key)
	case id != 0 && s.leases[id] == nil:
		return nil, s.fail(kv.CodeLeaseNotFound, id.String())
	}
	return s.leases[id], nil
}

func checkLease(id kv.LeaseID, ttl time.Duration) error {
	if id != 0 && ttl != 0 {
		return &kv.Error{Code: kv.CodeInvalidField, Cause: `"ttl" cannot be used with "lease"`}
	}
	return nil
}

// attach moves a file from its lease to another one. Each may be nil.
func (n *node) attach(to *lease) {
	if from := n.lease; from != nil && from != to {
		from.Detached++
		delete(from.files, n.Key)
	}
	if n.lease = to; to != nil {
		to.files[n.Key] = n
	}
}

// detachAll detaches a node and all nodes below it.
func (n *node) detachAll() {
	n.attach(nil)
	for _, child := range n.children {
		child.detachAll()
	}
}

// shown returns the node as clients see it.
func (n *node) shown() kv.Node {
	shown := n.Node
	if n.lease != nil {
		shown.Expiration = now().Add(n.lease.TTL)
	}
	return shown
}
