//go:build linux

package cluster

import (
	"cmp"
	"context"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/raft/election"
)

func (n *Node) electionTimeout() time.Duration {
	return election.Timeout(n.cfg.ElectionTimeout, friend.Of(n.id).Timing())
}

func (n *Node) scale(d time.Duration) time.Duration {
	return election.Scale(n.electionTimeout(), d)
}

func (n *Node) interval() time.Duration { return cmp.Or(n.cfg.Interval, n.scale(time.Second)) }

// followTiming applies each change of the timing until ctx ends.
func (n *Node) followTiming(ctx context.Context) {
	for {
		changed := n.id.Changed()
		n.applyTiming()
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// applyTiming updates the client and the member. All other timers call scale each time.
func (n *Node) applyTiming() {
	n.retiming.Lock()
	defer n.retiming.Unlock()
	friend.Of(n.client).SetTimeouts(n.scale(requestTimeout), n.scale(5*time.Second))
	if m := n.Member(); m != nil {
		friend.Of(m).SetElectionTimeout(n.electionTimeout())
	}
}
