//go:build linux

package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/raftstore"
)

// catchUpTime is how long a new member may stay a learner before other machines stop waiting for it.
const catchUpTime = 30 * time.Second

// Remove removes a machine from the members of the store, and revokes its key. A machine may remove
// itself. A retry is safe. Remove has these steps:
//
//  1. If the machine has a working member and a spare is in reach, wait until the spare votes.
//  2. Ask the remaining voters. Unless a majority of them answers, fail with ErrWouldLoseQuorum.
//  3. Record the removal. From now on the machine does not become a member again, and the members complete
//     the removal if the caller fails.
//  4. Remove the member, and then revoke the key. The other order could take a vote that is still needed.
func (n *Node) Remove(ctx context.Context, machine trust.Machine) error {
	s, err := n.Status(ctx)
	if err != nil {
		return err
	}
	if m, ok := s.On(machine); ok && !m.Learner && n.hasSpare(ctx, s) && n.answers(ctx, machine) {
		key := kv.Join(leavingKey, machine.KeyHash)
		if _, err := n.client.Set(ctx, key, "", kv.SetOptions{TTL: 2 * catchUpTime}); err != nil {
			return err
		}
		defer func() { _, _ = n.client.Delete(ctx, key, kv.DeleteOptions{}) }() // or it expires
		n.awaitVoters(ctx, min(len(s.voters(m.ID))+1, s.Size))
	}
	return n.change(ctx, func(ctx context.Context, s Status) error {
		if err := n.checkRemoval(ctx, s, machine); err != nil {
			return err
		}
		if _, err := n.client.Set(ctx, kv.Join(removalsKey, machine.KeyHash), "", kv.SetOptions{}); err != nil {
			return err
		}
		if err := n.completeRemoval(ctx, s, machine); err != nil {
			return fmt.Errorf("the removal is recorded, and the members complete it when they can: %w", err)
		}
		return nil
	})
}

// voters returns the members that vote, except the one with the given ID.
func (s Status) voters(except uint64) []Member {
	return slices.DeleteFunc(slices.Clone(s.Members), func(m Member) bool { return m.Learner || m.ID == except })
}

func (s Status) stayingVoters() []Member {
	return slices.DeleteFunc(s.voters(0), func(m Member) bool { return m.Leaving })
}

func (n *Node) hasSpare(ctx context.Context, s Status) bool {
	return len(firstOf(ctx, 1, n.id.Machines(), func(ctx context.Context, machine trust.Machine) bool {
		m, listed := s.On(machine)
		return (!listed || m.Learner) && friend.Of(n).CheckPorts(ctx, machine) == nil
	})) > 0
}

// awaitVoters gives spares time to catch up. It leaves half of the caller's time for the removal.
func (n *Node) awaitVoters(ctx context.Context, want int) {
	limit := catchUpTime
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	_ = wait.Until(ctx, func() error { // checkRemoval decides whether the store can do without a successor
		s, err := n.Status(ctx)
		if len(s.stayingVoters()) < want {
			return raftstore.ErrNotCaughtUp
		}
		return err
	})
}

// checkRemoval returns ErrWouldLoseQuorum unless a majority of the other voters answers now. A heartbeat
// would not do: it outlives its member by seconds.
func (n *Node) checkRemoval(ctx context.Context, s Status, machine trust.Machine) error {
	m, listed := s.On(machine)
	if !listed || m.Learner {
		return nil
	}
	others := s.voters(m.ID)
	if len(others) == 0 {
		return fmt.Errorf("%w: %s is its only member, and no spare has taken over", ErrWouldLoseQuorum, machine.Name)
	}
	majority := len(others)/2 + 1
	if up := len(n.answering(ctx, majority, others)); up < majority {
		return fmt.Errorf("%w without %s: %d of the other %d members are healthy", ErrWouldLoseQuorum, machine.Name, up, len(others))
	}
	return nil
}

func (n *Node) completeRemoval(ctx context.Context, s Status, machine trust.Machine) error {
	if m, ok := s.On(machine); ok {
		if err := n.removeMember(ctx, m); err != nil {
			return err
		}
	}
	return n.id.Revoke(ctx, n.client, machine)
}

func (n *Node) removeMember(ctx context.Context, m Member) error {
	err := n.client.RemoveMember(ctx, m.ID)
	if err == nil {
		return nil
	}
	// A member that removes itself may stop before it responds.
	if s, unknown := n.Status(ctx); unknown == nil && !slices.ContainsFunc(s.Members, func(other Member) bool { return other.ID == m.ID }) {
		return nil
	}
	return fmt.Errorf("remove the member at %s: %w", m.PeerURLs[0], err)
}

// guardedMember applies checkRemoval to the clients of the v2 and v3 APIs.
type guardedMember struct {
	*member.Member
	node *Node
}

func (g guardedMember) RemoveMember(ctx context.Context, id uint64) error {
	s, err := g.node.localStatus(ctx, g.Member)
	if i := slices.IndexFunc(s.Members, func(m Member) bool { return m.ID == id }); i >= 0 {
		err = g.node.checkRemoval(ctx, s, s.Members[i].Machine)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", member.ErrUnhealthy, err)
	}
	return g.Member.RemoveMember(ctx, id)
}

// maintain runs beside each member until ctx ends. It writes only if there is something to change.
func (n *Node) maintain(ctx context.Context, local *member.Member) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-wait.Beat(n.interval()):
		}
		step, cancel := context.WithTimeout(ctx, 30*time.Second)
		s, err := n.localStatus(step, local)
		if err == nil && !n.cutOff.Load() {
			err = errors.Join(n.passLeadership(step, s, local), n.completeRemovals(step, s), n.removeSurplus(step, s))
		}
		if cancel(); err != nil {
			n.cfg.Logger.Debug("failed to change the members, retrying", "err", err)
		}
	}
}

// passLeadership keeps a witness from leading: its disk and its link may be slow.
func (n *Node) passLeadership(ctx context.Context, s Status, local *member.Member) error {
	if !n.id.Self().Witness || local.Leader() != local.ID() {
		return nil
	}
	if up := n.answering(ctx, 1, slices.DeleteFunc(s.stayingVoters(), func(m Member) bool { return m.Machine.Witness })); len(up) > 0 {
		return local.TransferLeadership(ctx, up[0].ID)
	}
	return nil
}

// completeRemovals continues the calls of Remove that have ended after step 3, and deletes old records.
func (n *Node) completeRemovals(ctx context.Context, s Status) (failures error) {
	for _, hash := range s.removals {
		if err := n.id.Refresh(ctx, n.client); err != nil {
			return err
		}
		all := n.id.Machines()
		if i := slices.IndexFunc(all, func(m trust.Machine) bool { return m.KeyHash == hash }); i < 0 {
			_, err := n.client.Delete(ctx, kv.Join(removalsKey, hash), kv.DeleteOptions{})
			failures = errors.Join(failures, err)
		} else if all[i] != n.id.Self() && n.checkRemoval(ctx, s, all[i]) == nil {
			failures = errors.Join(failures, n.change(ctx, func(ctx context.Context, s Status) error {
				if err := n.checkRemoval(ctx, s, all[i]); err != nil {
					return err
				}
				return n.completeRemoval(ctx, s, all[i])
			}))
		}
	}
	return failures
}

// removeSurplus is the last step of a replacement.
func (n *Node) removeSurplus(ctx context.Context, s Status) error {
	if _, ok := n.surplus(ctx, s); !ok {
		return nil
	}
	return n.change(ctx, func(ctx context.Context, s Status) error {
		m, ok := n.surplus(ctx, s)
		if !ok {
			return nil // another member was faster
		}
		n.cfg.Logger.Warn("removing a member that the store no longer needs", "machine", m.Machine.Name)
		return n.removeMember(ctx, m)
	})
}

// surplus returns a member on another machine that the store does not need. With too many voters, this is
// one that is down, or else the one that has joined last. With enough working voters, it is a learner.
func (n *Node) surplus(ctx context.Context, s Status) (m Member, ok bool) {
	voters, learner := s.stayingVoters(), slices.IndexFunc(s.Members, func(m Member) bool { return m.Learner })
	if s.Size < 1 || len(voters) < s.Size || len(voters) == s.Size && learner < 0 {
		return m, false
	}
	up := n.answering(ctx, len(voters), voters)
	if len(voters) == s.Size {
		return s.Members[learner], len(up) == s.Size && s.Members[learner].Machine != n.id.Self()
	}
	machines := n.id.Machines()
	rank := func(m Member) int {
		switch {
		case slices.ContainsFunc(up, func(u Member) bool { return u.ID == m.ID }):
			return slices.Index(machines, m.Machine)
		case m.Healthy:
			return len(machines)
		}
		return len(machines) + 1
	}
	m = slices.MaxFunc(voters, func(a, b Member) int { return cmp.Compare(rank(a), rank(b)) })
	return m, m.Machine != n.id.Self() && n.checkRemoval(ctx, s, m.Machine) == nil
}
