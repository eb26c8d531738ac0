//go:build linux

package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptrace"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/trust"
)

// barrier is a member that has had all acknowledged writes at one moment.
type barrier struct {
	client  *client.Client // reads the state of that member, without a quorum
	members []kv.Member
}

// barrierKey finds the barrier of one Node in a context.
type barrierKey struct{ node *Node }

// ReadBarrier is like CheckQuorum, and returns a context for many reads. With that context, Status, Level and the
// Get of Store see all writes that were acknowledged before this call, and may miss later ones. They ask one member,
// and no quorum. Each read then saves two to four round trips between the members.
func (n plumbing) ReadBarrier(ctx context.Context) (context.Context, error) {
	limited, cancel := context.WithTimeout(ctx, n.scale(quorumTimeout))
	defer cancel()
	type attempt struct {
		machine trust.Machine
		members []kv.Member
	}
	var attempts []*attempt
	for _, m := range n.id.Machines() {
		attempts = append(attempts, &attempt{machine: m})
	}
	found := firstOf(limited, 1, attempts, func(ctx context.Context, a *attempt) bool {
		url := "https://" + n.cfg.clientAddr(a.machine.Addr)
		status, body, err := n.send(n.openingMore(ctx, url), http.MethodGet, url+membersPath, nil)
		return err == nil && status == http.StatusOK && json.Unmarshal(body, &a.members) == nil
	})
	if len(found) == 0 {
		return ctx, cmp.Or(ctx.Err(), ErrNoQuorum)
	}
	endpoints := n.endpoints(found[0].machine)
	c, err := client.New(client.Config{Endpoints: endpoints[:1], Transport: n.transport, Timeout: n.scale(requestTimeout)})
	if err != nil {
		return ctx, err
	}
	return context.WithValue(ctx, barrierKey{n.Node}, barrier{c, found[0].members}), n.client.SetEndpoints(endpoints)
}

// A spare opens warmConnections to a member if its first one has taken slowConnect.
const (
	warmConnections = 14
	slowConnect     = 100 * time.Millisecond
)

// openingMore returns a context whose request also opens the connections for parallel reads, if the member is far
// away. Their handshakes then overlap with the barrier, which saves two round trips. Only a member completes
// a handshake, and a machine with a member of its own reads there.
func (n *Node) openingMore(ctx context.Context, url string) context.Context {
	begin := time.Now()
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) {
		if time.Since(begin) < slowConnect {
			return
		}
		if isMember, _ := member.Exists(n.cfg.dataDir()); isMember { // after an error, it counts as a spare
			return
		}
		for range warmConnections {
			go func() {
				// The request ends before its handshake. The transport completes that, and keeps the connection.
				brief, cancel := context.WithTimeout(ctx, slowConnect/2)
				defer cancel()
				_, _, _ = n.send(brief, http.MethodGet, url+"/version", nil)
			}()
		}
	}})
}

// quorumTimeout is enough for an election.
const quorumTimeout = 4 * time.Second

func (n *Node) barrierOf(ctx context.Context) (barrier, bool) {
	b, ok := ctx.Value(barrierKey{n}).(barrier)
	return b, ok
}

// getAfterBarrier reads from the member of ReadBarrier. It reports false if ctx has none, or that member fails.
func (n *Node) getAfterBarrier(ctx context.Context, key string, opts kv.GetOptions) (_ kv.Event, answered bool, _ error) {
	b, ok := n.barrierOf(ctx)
	if !ok {
		return kv.Event{}, false, nil
	}
	opts.Quorum = false
	ev, err := b.client.Get(ctx, key, opts)
	return ev, err == nil || errors.Is(err, kv.ErrKeyNotFound), err
}

// remoteStore is the client of a Node. It respects ReadBarrier.
type remoteStore struct {
	*client.Client
	node *Node
}

func (n *Node) remote() kv.Store { return remoteStore{n.client, n} }

func (s remoteStore) Get(ctx context.Context, key string, opts kv.GetOptions) (kv.Event, error) {
	if ev, answered, err := s.node.getAfterBarrier(ctx, key, opts); answered {
		return ev, err
	}
	return s.Client.Get(ctx, key, opts)
}
