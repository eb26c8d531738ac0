package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/seglog"
)

// wire is a transport that sends nothing. The test calls the Handler in place of the peers.
type wire struct {
	h raftstore.Handler

	mu    sync.Mutex
	peers map[uint64]string // URLs by member id
}

func (w *wire) Start(_ raftstore.Member, _ uint64, h raftstore.Handler) error {
	w.h = h
	return nil
}

func (w *wire) SetPeer(m raftstore.Member) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.peers[m.ID] = strings.Join(m.PeerURLs, ",")
}

func (w *wire) RemovePeer(id uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.peers, id)
}

func (w *wire) urls() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Sorted(maps.Values(w.peers))
}

func (w *wire) Send(raftstore.Message) {}
func (w *wire) Close()                 {}

func (w *wire) Forward(context.Context, uint64, [][]byte) ([]raftstore.Outcome, error) {
	return nil, raftstore.ErrDropped
}

func (w *wire) SendSnapshot(context.Context, uint64, []byte, string) error {
	return raftstore.ErrDropped
}

// wired starts a cluster with one member, whose transport is a wire.
func wired(t *testing.T) (*raftstore.Node, *wire) {
	t.Helper()
	dir := t.TempDir()
	log, err := seglog.Open(t.Context(), seglog.Config{Dir: filepath.Join(dir, "log")})
	if err != nil {
		t.Fatal(err)
	}
	w := &wire{peers: make(map[uint64]string)}
	n, err := raftstore.Open(t.Context(), raftstore.Config{
		Dir: dir, Name: "a", Initial: []raftstore.InitialMember{{Name: "a", URLs: []string{"http://a"}}},
		StateMachine: &archive{}, Log: log, Transport: w,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = n.Close(context.Background()) }) // returns an error if a test made the node fail
	awaitStorage(t, n, n.Status().ID)
	return n, w
}

// awaitStorage waits until the disk id of a member is recorded. After that the
// membership changes only if a test changes it.
func awaitStorage(t *testing.T, n *raftstore.Node, id uint64) {
	t.Helper()
	waitFor(t, func() bool {
		return slices.ContainsFunc(n.Cluster().Members, func(m raftstore.Member) bool { return m.ID == id && m.Storage != 0 })
	})
}

func addLearner(t *testing.T, n *raftstore.Node, name string) raftstore.Member {
	t.Helper()
	m, err := n.AddLearner(within(t), name, []string{"http://" + name})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func TestOnlyMembersMayContactAMember(t *testing.T) {
	n, w := wired(t)
	want := func(when string, m raftstore.Member, want error) {
		t.Helper()
		if err := w.h.Contact(m); !errors.Is(err, want) {
			t.Errorf("%s: Contact(%s) = %v, want %v", when, m.Name, err, want)
		}
	}
	dials := func(when string, want ...string) {
		t.Helper()
		if got := w.urls(); !slices.Equal(got, want) {
			t.Errorf("%s: the transport dials %q, want %q", when, got, want)
		}
	}
	stranger := raftstore.Member{ID: 0xdead, Name: "stranger", PeerURLs: []string{"http://stranger"}, Storage: 1}
	want("at first", stranger, raftstore.ErrUnknownMember)
	self := n.Members()[0]
	want("at first", self, raftstore.ErrUnknownMember) // it does not contact itself
	dials("at first")

	b := addLearner(t, n, "b")
	b.Storage = 2
	want("added", b, nil)
	dials("added", "http://b")
	awaitStorage(t, n, b.ID)

	// Peers return member lists, some of them newer than the list of this member.
	now := n.Cluster()
	later := raftstore.Member{ID: 0xc, Name: "c", PeerURLs: []string{"http://c"}, Storage: 3}
	tell := func(id, index uint64, members ...raftstore.Member) {
		w.h.Learn(raftstore.Cluster{ID: id, Index: index, Members: append(slices.Clone(now.Members), members...)})
	}
	tell(now.ID+1, now.Index+1, stranger)
	want("listed by another cluster", stranger, raftstore.ErrUnknownMember)
	tell(now.ID, now.Index, stranger)
	want("listed by old news", stranger, raftstore.ErrUnknownMember)
	tell(now.ID, now.Index+1, later)
	want("listed by a peer", later, nil)
	want("listed by a peer", stranger, raftstore.ErrUnknownMember)
	dials("listed by a peer", "http://b", "http://c")
	later.PeerURLs = []string{"http://moved"}
	tell(now.ID, now.Index+2, later)
	dials("moved", "http://b", "http://moved")

	// A later change of membership in this member's own log replaces the lists of peers.
	for range 3 {
		if _, err := n.Propose(within(t), []byte("x")); err != nil {
			t.Fatal(err)
		}
	}
	if err := n.Remove(within(t), b.ID); err != nil {
		t.Fatal(err)
	}
	want("removed", b, raftstore.ErrRemoved)
	want("not in a later membership", later, raftstore.ErrUnknownMember)
	dials("removed")
	tell(now.ID, n.Cluster().Index+1)
	want("listed by a peer that lags", b, raftstore.ErrRemoved)
	dials("listed by a peer that lags")
}

func encoded(t *testing.T, m *raftpb.Message) []byte {
	t.Helper()
	data, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func TestHeartbeatBeyondTheLogIsDropped(t *testing.T) {
	n, w := wired(t)
	b := addLearner(t, n, "b")
	before := n.Status()
	beat := &raftpb.Message{
		Type: raftpb.MsgHeartbeat.Enum(), From: new(b.ID), To: new(before.ID), Term: new(before.Term + 1), Commit: new(uint64(1 << 40)),
	}
	if err := w.h.Receive(b.ID, encoded(t, beat)); err != nil {
		t.Fatal(err)
	}
	if _, err := n.Propose(within(t), []byte("x")); err != nil {
		t.Fatalf("propose: %v", err)
	}
	if got := n.Status(); got.Term != before.Term || got.Leader != before.ID {
		t.Errorf("member %x leads in term %d, want %x in term %d", got.Leader, got.Term, before.ID, before.Term)
	}
	if got := friend.Of(n).Stats().Implausible; got != 1 {
		t.Errorf("%d heartbeats counted as implausible, want 1", got)
	}
}

func TestAMessageThatContradictsTheLogIsBlamedOnItsSender(t *testing.T) {
	n, w := wired(t)
	b := addLearner(t, n, "b")
	st := n.Status()
	entries := &raftpb.Message{
		Type: raftpb.MsgApp.Enum(), From: new(b.ID), To: new(st.ID), Term: new(st.Term + 1), Index: new(st.Commit), LogTerm: new(st.Term),
		Entries: []*raftpb.Entry{{Index: new(uint64(2)), Term: new(st.Term + 1)}},
	}
	if err := w.h.Receive(b.ID, encoded(t, entries)); err != nil {
		t.Fatal(err)
	}
	select {
	case <-n.Done():
	case <-within(t).Done():
		t.Fatal("a member whose committed entries are to be replaced goes on")
	}
	err := n.Err()
	if err == nil || errors.Is(err, raftstore.ErrCorrupt) || !strings.Contains(err.Error(), "contradicts the log") ||
		!strings.Contains(err.Error(), fmt.Sprintf("%x", b.ID)) {
		t.Errorf("member ended with %q, want an error that names member %x and not ErrCorrupt", err, b.ID)
	}
}

func TestSnapshotOfAnotherSenderIsRefused(t *testing.T) {
	n, w := wired(t)
	b, c := addLearner(t, n, "b"), addLearner(t, n, "c")
	head := encoded(t, &raftpb.Message{
		Type: raftpb.MsgSnap.Enum(), From: new(b.ID), To: new(n.Status().ID), Term: new(uint64(9)),
		Snapshot: &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{Index: new(uint64(1000)), Term: new(uint64(9))}},
	})
	if _, err := w.h.BeginSnapshot(c.ID, head); !errors.Is(err, raftstore.ErrMismatch) {
		t.Errorf("snapshot of b from c: %v, want ErrMismatch", err)
	}
	if _, err := w.h.BeginSnapshot(b.ID, head); err != nil {
		t.Errorf("snapshot of b from b: %v", err)
	}
}
