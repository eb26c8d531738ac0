//go:build linux

package cluster

import (
	"cmp"
	"context"
	"time"

	"github.com/strakeproject/strake/internal/friend"
)

// electionsPerTiming is the ratio of the cluster's timing to its election timeout. A small ratio does not help: a stall
// then ends in the middle of an election, and two more timeouts without a leader can outlast the lease of a unit.
const electionsPerTiming = 16

// ElectionTimeoutFor returns the election timeout of a machine with this Config, at a timing of the cluster.
func (c Config) ElectionTimeoutFor(timing time.Duration) time.Duration {
	return max(cmp.Or(c.ElectionTimeout, timing/electionsPerTiming), DefaultElectionTimeout)
}

func (n *Node) electionTimeout() time.Duration {
	return n.cfg.ElectionTimeoutFor(friend.Of(n.id).Timing())
}

func (n *Node) scale(d time.Duration) time.Duration {
	return Config{ElectionTimeout: n.electionTimeout()}.Scale(d)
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
	n.client.SetTimeouts(n.scale(requestTimeout), n.scale(5*time.Second))
	if m := n.Member(); m != nil {
		friend.Of(m).SetElectionTimeout(n.electionTimeout())
	}
}
