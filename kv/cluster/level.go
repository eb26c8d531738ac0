//go:build linux

package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/trust"
)

// Level describes the level of the cluster, see [kv.MaxLevel]. It rises in these steps:
//
//  1. Each machine that supports a higher level, spares included, writes an offer to the store. The
//     offer has a short TTL, so it ends if the machine goes back to an older version.
//  2. When all machines have an offer without a hold, one of them writes the new level to the list of
//     machines. A join changes the same key, so no older machine can enter meanwhile.
//  3. The members then raise the level of the store, see [raftstore.Levels].
type Level struct {
	Current int
	// Next is the highest level that a machine offers, or else Current.
	Next int
	// Holds lists the machines that keep the level from rising.
	Holds []Hold
}

// Hold is the reason why a machine keeps the level from rising.
type Hold struct {
	Machine trust.Machine
	Reason  string
}

// offer is the value of a key in offersKey.
type offer struct {
	Level int
	Hold  string `json:",omitempty"`
}

func offerKey(m trust.Machine) string { return kv.Join(offersKey, m.KeyHash) }

// Level reads the level, and what holds it back. It needs a quorum.
func (n *Node) Level(ctx context.Context) (Level, error) {
	l, _, err := n.readLevel(ctx)
	return l, err
}

// readLevel also returns the machines that are ready for the level after the current one.
func (n *Node) readLevel(ctx context.Context) (l Level, ready []trust.Machine, err error) {
	dir, err := n.remote().Get(ctx, offersKey, kv.GetOptions{})
	if err == nil || errors.Is(err, kv.ErrKeyNotFound) {
		err = n.id.Refresh(ctx, n.remote())
	}
	if err != nil {
		return l, nil, err
	}
	l.Current = n.id.Level()
	l.Next = l.Current
	for _, m := range n.id.Machines() {
		var o offer
		if i := slices.IndexFunc(dir.Node.Nodes, func(n kv.Node) bool { return n.Key == offerKey(m) }); i >= 0 {
			_ = json.Unmarshal([]byte(dir.Node.Nodes[i].Value), &o) // an invalid offer counts as none
		}
		switch l.Next = max(l.Next, o.Level); {
		case o.Level <= l.Current:
			l.Holds = append(l.Holds, Hold{m, "it runs an older version, or is out of reach"})
		case o.Hold != "":
			l.Holds = append(l.Holds, Hold{m, o.Hold})
		default:
			ready = append(ready, m)
		}
	}
	if l.Next == l.Current {
		l.Holds = nil
	}
	return l, ready, nil
}

// offerLevel renews this machine's offer until the cluster has its level, or ctx ends.
func (n *Node) offerLevel(ctx context.Context) {
	for tick := time.Tick(n.interval()); n.id.Level() < kv.MaxLevel; {
		if err := n.tryLevel(ctx); err != nil {
			n.cfg.Logger.Debug("failed to raise the cluster level, retrying", "err", err)
		}
		select {
		case <-ctx.Done():
			leaving, cancel := context.WithTimeout(context.WithoutCancel(ctx), n.interval())
			defer cancel()
			_, _ = n.client.Delete(leaving, offerKey(n.id.Self()), kv.DeleteOptions{}) // or it expires
			return
		case <-tick:
		}
	}
}

func (n *Node) tryLevel(ctx context.Context) error {
	ttl := 5 * n.interval()
	ctx, cancel := context.WithTimeout(ctx, ttl)
	defer cancel()
	o := offer{Level: kv.MaxLevel}
	if n.cfg.HoldLevel != nil {
		if err := n.cfg.HoldLevel(); err != nil {
			o.Hold = err.Error()
		}
	}
	value, _ := json.Marshal(o) // cannot fail for this type
	if _, err := n.client.Set(ctx, offerKey(n.id.Self()), string(value), kv.SetOptions{TTL: ttl}); err != nil {
		return err
	}
	l, ready, err := n.readLevel(ctx)
	if err != nil || l.Next == l.Current || len(l.Holds) > 0 {
		return err
	}
	return friend.Of(n.id).RaiseLevel(ctx, n.client, l.Current+1, ready)
}

// holdStoreLevel makes the level of the store wait for the spares.
func (n *Node) holdStoreLevel() error {
	if n.id.Level() < kv.MaxLevel {
		return errors.New("not all machines are upgraded")
	}
	return nil
}
