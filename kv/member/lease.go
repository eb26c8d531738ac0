package member

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/raftstore"
)

var _ kv.Leaser = (*Member)(nil)

// Grant implements kv.Leaser.
func (m *Member) Grant(ctx context.Context, ttl time.Duration) (kv.Lease, error) {
	l, err := m.writer.Grant(ctx, ttl)
	if errors.Is(err, raftstore.ErrLevel) {
		err = fmt.Errorf("%w: leases need cluster level %d", errors.ErrUnsupported, kv.LeaseLevel)
	}
	return l, err
}

// KeepAlive implements kv.Leaser. The renewals of one heartbeat interval share a request to the leader.
func (m *Member) KeepAlive(ctx context.Context, id kv.LeaseID) (kv.Lease, error) {
	ctx, cancel := m.withTimeout(ctx)
	defer cancel()
	if m.Level() < kv.LeaseLevel { // the leader may not know the request, or this member lags
		if err := m.CheckHealth(ctx); err != nil {
			return kv.Lease{}, err
		}
		if m.Level() < kv.LeaseLevel {
			return m.tree.Lease(id)
		}
	}
	for {
		round := m.joinRenewal(id)
		select {
		case <-ctx.Done():
			return kv.Lease{}, storeError(ctx.Err())
		case <-round.done:
		}
		if errors.Is(round.err, raftstore.ErrStopped) {
			return kv.Lease{}, storeError(round.err)
		}
		if round.err != nil {
			continue
		}
		// A lease that is ending may still be saved by an election, so wait for the outcome.
		if l, err := m.tree.Lease(id); err != nil || round.renewed[id] {
			return l, err
		}
	}
}

// maxRenewalPause limits the time between two rounds. A short lease cannot wait for a slow heartbeat.
const maxRenewalPause = 250 * time.Millisecond

// renewals collects the calls of KeepAlive. One round runs at a time.
type renewals struct {
	mu   sync.Mutex
	next *renewalRound // nil if no caller waits for it; guarded by mu

	running wait.Mutex
	last    time.Time // begin of the last round; guarded by running
}

type renewalRound struct {
	done    chan struct{} // closed when the fields below have the result
	renewed map[kv.LeaseID]bool
	err     error
}

func (m *Member) joinRenewal(id kv.LeaseID) *renewalRound {
	r := &m.renewals
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.next == nil {
		r.next = &renewalRound{done: make(chan struct{}), renewed: map[kv.LeaseID]bool{}}
		go m.runRenewal()
	}
	r.next.renewed[id] = false
	return r.next
}

// runRenewal sends the IDs to the leader, 8 bytes each. The answer has the IDs that are renewed.
func (m *Member) runRenewal() {
	r := &m.renewals
	r.running.Lock()
	defer r.running.Unlock()
	select {
	case <-time.After(time.Until(r.last.Add(min(m.cfg.HeartbeatInterval, maxRenewalPause)))):
	case <-m.node.Done():
	}
	r.last = time.Now()
	r.mu.Lock()
	round := r.next
	r.next = nil
	r.mu.Unlock()
	defer close(round.done)

	var ids []byte
	for id := range round.renewed {
		ids = binary.BigEndian.AppendUint64(ids, uint64(id))
	}
	// A request may hang in a connection that has lost packets. The callers join the next round.
	ctx, cancel := context.WithTimeout(context.Background(), 2*m.ElectionTimeout())
	defer cancel()
	for ids, round.err = m.node.AskLeader(ctx, ids); len(ids) >= 8; ids = ids[8:] {
		round.renewed[kv.LeaseID(binary.BigEndian.Uint64(ids))] = true
	}
}

// answer is the leader's side of runRenewal, and of the requests of the v3 key space.
func (m *Member) answer(term uint64, ids []byte) (renewed []byte) {
	if len(ids)%8 == 1 {
		return friend.Of(m.v3).Answer(term, ids)
	}
	for ; len(ids) >= 8; ids = ids[8:] {
		if m.tree.RenewLease(term, kv.LeaseID(binary.BigEndian.Uint64(ids))) {
			renewed = append(renewed, ids[:8]...)
		}
	}
	return renewed
}

// expireLeases ends the leases that are not renewed, while this member leads.
func (m *Member) expireLeases(ctx context.Context, term uint64) {
	for ctx.Err() == nil {
		if err := m.tree.ExpireLeases(ctx, term, m.propose); err != nil {
			m.warnUnlessStopped(ctx, "failed to expire leases, retrying", err)
			_ = wait.Sleep(ctx, m.cfg.HeartbeatInterval)
		}
	}
}
