//go:build linux

package store_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
)

// stranger sends messages to the members' peer ports, but is not a member of their cluster.
type stranger struct {
	raftstore.Handler // nil: only the methods below are called
	transport         *httppeer.Transport
}

func (stranger) Contact(raftstore.Member) error { return nil }
func (stranger) Refused(error)                  {}
func (stranger) Unreachable(uint64)             {}

const (
	strangersID   = 0xdead
	strangersTerm = 1 << 40
)

// startStranger starts a stranger that knows the cluster ID and the members.
func (c *cluster) startStranger() {
	c.t.Helper()
	s := &stranger{transport: httppeer.New(httppeer.Config{DialContext: c.clients.DialContext})}
	var known raftstore.Cluster
	c.retry(func() (err error) {
		known, err = httppeer.Discover(c.t.Context(), c.http, c.machines[0].peerURL)
		return err
	})
	for _, m := range known.Members {
		s.transport.SetPeer(m)
	}
	self := raftstore.Member{ID: strangersID, Name: "stranger", PeerURLs: []string{"http://" + c.clients.Addr().String() + ":2380"}}
	if err := s.transport.Start(self, known.ID, s); err != nil {
		c.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(c.t.Context())
	var shouting sync.WaitGroup
	shouting.Go(func() { s.claimToLead(ctx, known.Members) })
	c.t.Cleanup(func() {
		cancel()
		shouting.Wait()
		s.transport.Close()
	})
}

// claimToLead sends heartbeats and log entries like a leader with a much higher term.
func (s *stranger) claimToLead(ctx context.Context, members []raftstore.Member) {
	for ctx.Err() == nil {
		for _, m := range members {
			claim := raftpb.Message{To: &m.ID, From: new(uint64(strangersID)), Term: new(uint64(strangersTerm)), Type: raftpb.MsgHeartbeat.Enum()}
			s.send(&claim)
			claim.Type, claim.Entries = raftpb.MsgApp.Enum(), []*raftpb.Entry{{Term: claim.Term, Index: new(uint64(1))}}
			s.send(&claim)
		}
		time.Sleep(10 * pause)
	}
}

func (s *stranger) send(m *raftpb.Message) {
	data, err := proto.Marshal(m)
	if err != nil {
		panic(err) // cannot happen with a constant message
	}
	s.transport.Send(raftstore.Message{To: m.GetTo(), Bulk: len(m.GetEntries()) > 0, Data: data})
}

func TestTheKeySpaceIgnoresStrangers(t *testing.T) {
	scenario(t)
	c := newKeyCluster(t)
	w := c.startKeys(0)
	w.progress(50, c.machines...)
	c.startStranger()
	w.progress(300, c.machines...)
	for _, m := range c.machines {
		w.progress(3, m)
		var st status
		c.retry(func() (err error) {
			st, err = c.status(m)
			return err
		})
		if st.Term >= strangersTerm {
			t.Errorf("%s is in term %d, which a stranger began", m.name, st.Term)
		}
	}
	w.check()
}
