package member

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/raftstore"
)

// Ready returns a channel that is closed when the cluster has stored this member's name and client URLs,
// which takes a quorum. A new cluster has its level by then.
func (m *Member) Ready() <-chan struct{} { return m.ready }

// WaitReady waits for [Member.Ready], and until this member has its vote. If ctx ends first, the error has the reason, such
// as a certificate that a peer refuses. If the member ends, WaitReady returns [Member.Err].
func (m *Member) WaitReady(ctx context.Context) error {
	var err error
	select {
	case <-m.ready:
		err = removedError(friend.Of(m.node).WaitVoter(ctx))
	case <-m.done:
		err = cmp.Or(m.Err(), raftstore.ErrStopped)
	case <-ctx.Done():
		err = friend.Of(m.node).Explain(ctx.Err())
	}
	if err != nil {
		return fmt.Errorf("member %s is not ready: %w", m.cfg.Name, err)
	}
	return nil
}

// CaughtUp returns a channel that is closed when this member has once had all writes of its cluster. A restarted
// member has it closed from the start. Until then reads and watches wait, because the member would answer from
// an empty store.
func (m *Member) CaughtUp() <-chan struct{} { return m.caughtUp }

// hasRunBefore reports whether the state has this member's attributes. The member has stored them itself, so the
// state has all writes from before its first start.
func (m *Member) hasRunBefore() bool {
	published, _ := m.tree.Members() // after an error, the member waits for its quorum
	return slices.ContainsFunc(published, func(p kv.Member) bool { return p.ID == m.ID() })
}

// awaitCaughtUp waits for CaughtUp, for at most the request timeout.
func (m *Member) awaitCaughtUp(ctx context.Context) error {
	select {
	case <-m.caughtUp:
		return nil
	default:
	}
	ctx, cancel := m.withTimeout(ctx)
	defer cancel()
	select {
	case <-m.caughtUp:
		return nil
	case <-m.node.Done():
		return storeError(raftstore.ErrStopped)
	case <-ctx.Done():
		return storeError(friend.Of(m.node).Explain(ctx.Err()))
	}
}

// awaitFirstLevel waits until a new cluster has taken its level. The leader records the disk of a member only
// after that, or when the level is held back.
func (m *Member) awaitFirstLevel(ctx context.Context) error {
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	isSettled := func() bool {
		hasDisk := func(other raftstore.Member) bool { return other.Storage != 0 }
		return m.Level() > 0 || slices.ContainsFunc(m.node.Members(), hasDisk)
	}
	changes := m.node.Events(waiting)
	if isSettled() {
		cancel()
	}
	for range changes {
		if isSettled() {
			break
		}
	}
	if !isSettled() {
		return raftstore.ErrStopped
	}
	return nil
}
