package member

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/tree"
	"github.com/strakeproject/strake/raftstore"
)

// expireBatch is the largest number of expired nodes that one command removes. The limit lets
// client writes proceed while many nodes expire.
const expireBatch = 1000

// lead runs the tasks of a leader. raftstore calls it when this member becomes leader and
// cancels ctx when this member is no longer the leader.
func (m *Member) lead(ctx context.Context, term uint64) {
	select {
	case <-ctx.Done():
		return
	case <-m.opened:
	}
	var wg sync.WaitGroup
	wg.Go(func() { m.expireNodes(ctx) })
	wg.Go(func() { m.expireLeases(ctx, term) })
	wg.Go(func() { friend.Of(m.v3).Lead(ctx, term) })
	wg.Go(func() { friend.Of(m.node).PromoteLearners(ctx) })
	wg.Go(func() { m.dropRemovedMembers(ctx) })
	wg.Wait()
}

// expireNodes removes nodes whose TTL has passed on the cluster's clock.
func (m *Member) expireNodes(ctx context.Context) {
	// Clients could not refresh their TTLs while the cluster had no leader. Give them one
	// election timeout to catch up before anything expires.
	if wait.Sleep(ctx, m.ElectionTimeout()) != nil {
		return
	}
	for {
		if err := m.tree.WaitDue(ctx, m.node.Clock); err != nil {
			m.warnUnlessStopped(ctx, "failed to read expiries", err)
			return
		}
		c := tree.Command{Op: tree.OpExpire, Max: expireBatch}
		if _, err := tree.Proposer(m.propose).Do(ctx, c); err != nil {
			m.warnUnlessStopped(ctx, "failed to expire nodes, retrying", err)
			if wait.Sleep(ctx, m.cfg.HeartbeatInterval) != nil {
				return
			}
		}
	}
}

// dropRemovedMembers deletes the stored names and client URLs of removed members.
func (m *Member) dropRemovedMembers(ctx context.Context) {
	changes := m.node.Events(ctx)
	m.dropStaleAttributes(ctx)
	for ev := range changes {
		if ev.Kind == raftstore.EventMembership {
			m.dropStaleAttributes(ctx)
		}
	}
}

// dropStaleAttributes deletes the stored attributes (name and client URLs) of former members. It
// reads the member list last, so that it cannot mistake a newly added member for a former one.
func (m *Member) dropStaleAttributes(ctx context.Context) {
	published, err := m.tree.Members()
	if err != nil {
		m.warnUnlessStopped(ctx, "failed to read the published attributes of members", err)
		return
	}
	members := m.node.Members()
	for _, p := range published {
		if slices.ContainsFunc(members, func(rm raftstore.Member) bool { return rm.ID == p.ID }) {
			continue
		}
		c := tree.Command{Op: tree.OpDropMember, Member: kv.Member{ID: p.ID}}
		if _, err := tree.Proposer(m.propose).Do(ctx, c); err != nil {
			m.warnUnlessStopped(ctx, "failed to drop the attributes of a removed member, retrying at the next membership change", err)
		}
	}
}

// publish stores this member's name and client URLs in the cluster. It retries until
// that succeeds or ctx ends.
func (m *Member) publish(ctx context.Context, isNew bool) {
	c := tree.Command{Op: tree.OpPutMember, Member: kv.Member{
		ID: m.ID(), Name: m.cfg.Name, ClientURLs: m.cfg.AdvertiseClientURLs,
	}}
	for {
		_, err := tree.Proposer(m.propose).Do(ctx, c)
		if err == nil {
			break
		}
		m.warnUnlessStopped(ctx, "failed to publish this member, retrying", err)
		if wait.Sleep(ctx, m.cfg.HeartbeatInterval) != nil {
			return
		}
	}
	if isNew {
		close(m.caughtUp)
	}
	if m.awaitFirstLevel(ctx) == nil {
		close(m.ready)
		m.cfg.Logger.Info("member is part of the cluster", "name", m.cfg.Name, "clientURLs", m.cfg.AdvertiseClientURLs)
	}
}

// warnUnlessStopped logs an error unless the member is stopping.
func (m *Member) warnUnlessStopped(ctx context.Context, msg string, err error) {
	if ctx.Err() == nil && !errors.Is(err, tree.ErrClosed) {
		m.cfg.Logger.Warn(msg, "err", err)
	}
}
