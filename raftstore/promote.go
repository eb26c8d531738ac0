package raftstore

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/strakeproject/strake/internal/wait"
)

// PromoteLearners gives each learner its vote when it has caught up, until ctx ends. Call it in Config.Lead.
func (n plumbing) PromoteLearners(ctx context.Context) {
	for {
		pause := wait.UntilBeat(n.electionTimeout())
		for _, m := range n.Members() {
			if m.Learner {
				pause = n.tickInterval()
			}
			isActive := func(p PeerStatus) bool { return p.ID == m.ID && p.Active }
			// The ID of the disk reveals a voter that comes back with an empty disk, and has forgotten its votes.
			if m.Learner && m.Storage != 0 && slices.ContainsFunc(n.Status().Peers, isActive) {
				n.tryPromotion(ctx, m.ID)
			}
		}
		if wait.Sleep(ctx, pause) != nil {
			return
		}
	}
}

func (n *Node) tryPromotion(ctx context.Context, id uint64) {
	attempt, cancel := context.WithTimeout(ctx, 7*n.electionTimeout())
	defer cancel()
	switch err := n.Promote(attempt, id); {
	case err == nil:
		n.log.Info("new member has caught up and is now a voter", "member", fmt.Sprintf("%x", id))
	case errors.Is(err, ErrNotCaughtUp), errors.Is(err, ErrWouldLoseQuorum): // too early
	case errors.Is(err, ErrMemberExists), errors.Is(err, ErrUnknownMember): // another call has promoted or removed it
	case ctx.Err() == nil:
		n.log.Warn("failed to promote a new member, retrying", "err", err)
	}
}

// WaitVoter returns when this member has a vote, as far as it has applied the log. If ctx ends first, the error says
// what is missing.
func (n plumbing) WaitVoter(ctx context.Context) error {
	for !isVoter(n.membership(), n.id) {
		if err := n.Err(); err != nil {
			return err
		}
		if n.ctx.Err() != nil {
			return ErrStopped
		}
		if err := wait.Sleep(ctx, n.tickInterval()/10); err != nil {
			return n.Explain(fmt.Errorf("%w: %w", ErrNotCaughtUp, err))
		}
	}
	return nil
}

// Explain returns the error of a wait that has ended. While there is no leader, it adds ErrNoLeader with its reasons.
func (n plumbing) Explain(ended error) error {
	if leader, _ := n.leader.get(); leader == 0 {
		return n.noLeader(ended)
	}
	return ended
}
