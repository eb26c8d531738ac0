//go:build linux

package cluster

import (
	"cmp"
	"context"
	"time"
)

// electionsPerTiming is the ratio of the cluster's timing to its election timeout.
const electionsPerTiming = 8

// ElectionTimeout returns the value that is in effect now, see Config.ElectionTimeout.
func (n *Node) ElectionTimeout() time.Duration {
	return max(cmp.Or(n.cfg.ElectionTimeout, n.id.Timing()/electionsPerTiming), DefaultElectionTimeout)
}

func (n *Node) scale(d time.Duration) time.Duration {
	return Config{ElectionTimeout: n.ElectionTimeout()}.Scale(d)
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
		m.SetElectionTimeout(n.ElectionTimeout())
	}
}
