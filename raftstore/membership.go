package raftstore

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha1"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/strakeproject/strake/internal/wait"
)

// Member is one member of a cluster.
type Member struct {
	ID   uint64
	Name string
	// PeerURLs are the URLs under which the other members reach it.
	PeerURLs []string
	// Learner is true for a member that gets all entries and has no vote.
	Learner bool `json:",omitempty"`
	// Storage is the random id of the member's data directory; 0 until the leader records it.
	// The cluster refuses a member that returns with another id, because it may have forgotten
	// a vote.
	Storage uint64 `json:",omitempty"`
}

// membership lists the members at some index of the log. The state machine stores it as
// Position.Membership, in JSON. Values are immutable.
type membership struct {
	Members []Member // ordered by ID
	// Removed are the sorted ids of former members. They are never used again.
	Removed []uint64 `json:",omitempty"`
	// Level is the level of the cluster, see Levels.
	Level int `json:",omitempty"`
}

// bootstrapMembership computes the ids of the members and of the cluster from the initial
// list, so that all initial members agree on them without a message. As in etcd a member's
// id is the first 8 bytes of the SHA-1 of its sorted URLs and the token. The cluster's id is
// computed from the sorted member ids in the same way.
func bootstrapMembership(initial []InitialMember, token string) (clusterID uint64, ms membership, err error) {
	seen := make(map[string]string)
	for _, im := range initial {
		if len(im.URLs) == 0 {
			return 0, membership{}, fmt.Errorf("raftstore: member %q has no URL in Config.Initial", im.Name)
		}
		urls := slices.Clone(im.URLs)
		slices.Sort(urls)
		h := sha1.New()
		for _, u := range urls {
			if other, ok := seen[u]; ok {
				return 0, membership{}, fmt.Errorf("raftstore: members %q and %q share the URL %s in Config.Initial", other, im.Name, u)
			}
			seen[u] = im.Name
			h.Write([]byte(u))
		}
		h.Write([]byte(token))
		ms.Members = append(ms.Members, Member{ID: binary.BigEndian.Uint64(h.Sum(nil)), Name: im.Name, PeerURLs: urls})
	}
	slices.SortFunc(ms.Members, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	h := sha1.New()
	for _, m := range ms.Members {
		h.Write(binary.BigEndian.AppendUint64(nil, m.ID))
	}
	return binary.BigEndian.Uint64(h.Sum(nil)), ms, nil
}

func (ms membership) named(name string) (Member, bool) {
	i := slices.IndexFunc(ms.Members, func(m Member) bool { return m.Name == name })
	if i < 0 {
		return Member{}, false
	}
	return ms.Members[i], true
}

func (ms membership) find(id uint64) (int, bool) {
	return slices.BinarySearchFunc(ms.Members, id, func(m Member, id uint64) int { return cmp.Compare(m.ID, id) })
}

func (ms membership) member(id uint64) (Member, bool) {
	i, ok := ms.find(id)
	if !ok {
		return Member{}, false
	}
	return ms.Members[i], true
}

func (ms membership) removed(id uint64) bool {
	_, ok := slices.BinarySearch(ms.Removed, id)
	return ok
}

// voters counts the members that vote.
func (ms membership) voters() int {
	n := 0
	for _, m := range ms.Members {
		if !m.Learner {
			n++
		}
	}
	return n
}

func (ms membership) confState() *raftpb.ConfState {
	cs := &raftpb.ConfState{}
	for _, m := range ms.Members {
		if m.Learner {
			cs.Learners = append(cs.Learners, m.ID)
		} else {
			cs.Voters = append(cs.Voters, m.ID)
		}
	}
	return cs
}

func (ms membership) encode() []byte {
	b, err := json.Marshal(ms)
	if err != nil {
		panic(err) // plain structs of strings and integers always marshal
	}
	return b
}

func decodeMembership(b []byte) (membership, error) {
	var ms membership
	if err := json.Unmarshal(b, &ms); err != nil {
		return membership{}, fmt.Errorf("%w: membership in the state machine's position: %v", ErrCorrupt, err)
	}
	return ms, nil
}

// changeOp is the kind of a change of membership.
type changeOp string

const (
	opAdd        changeOp = "add"     // adds a learner
	opPromote    changeOp = "promote" // gives a learner a vote
	opRemove     changeOp = "remove"
	opUpdate     changeOp = "update" // changes a member's URLs
	opRecordDisk changeOp = "attach" // records the id of a member's disk
	opRaiseLevel changeOp = "level"
)

var changeOps = []changeOp{opAdd, opPromote, opRemove, opUpdate, opRecordDisk, opRaiseLevel}

// change is a change of membership in the log.
type change struct {
	Op     changeOp
	Member Member // has the ID and the fields that Op changes
	// For opRaiseLevel: the new level, and the members that have agreed.
	Level int      `json:",omitempty"`
	Asked []uint64 `json:",omitempty"`
}

// apply returns the membership after a change, or an error if the change is refused. The
// result depends on the membership alone, so that it is the same on all members.
func (ms membership) apply(c change) (membership, error) {
	if c.Op == opRaiseLevel {
		return ms.withLevel(c)
	}
	i, exists := ms.find(c.Member.ID)
	if c.Op != opAdd && !exists {
		return ms, fmt.Errorf("%w: %x", ErrUnknownMember, c.Member.ID)
	}
	if c.Op == opAdd || c.Op == opUpdate {
		if err := ms.checkURLs(c.Member); err != nil {
			return ms, err
		}
	}
	next := membership{Members: slices.Clone(ms.Members), Removed: slices.Clone(ms.Removed), Level: ms.Level}
	switch c.Op {
	case opAdd:
		if exists || ms.removed(c.Member.ID) {
			return ms, fmt.Errorf("%w: id %x", ErrMemberExists, c.Member.ID)
		}
		m := c.Member
		m.Learner = true
		next.Members = slices.Insert(next.Members, i, m)
	case opPromote:
		if !next.Members[i].Learner {
			return ms, fmt.Errorf("%w: %x is a voter", ErrMemberExists, c.Member.ID)
		}
		next.Members[i].Learner = false
	case opRemove:
		if !next.Members[i].Learner && ms.voters() == 1 {
			return ms, fmt.Errorf("%w: %x is the last voter", ErrWouldLoseQuorum, c.Member.ID)
		}
		next.Members = slices.Delete(next.Members, i, i+1)
		at, _ := slices.BinarySearch(next.Removed, c.Member.ID)
		next.Removed = slices.Insert(next.Removed, at, c.Member.ID)
	case opUpdate:
		next.Members[i].PeerURLs = slices.Sorted(slices.Values(c.Member.PeerURLs))
	case opRecordDisk:
		if old := next.Members[i].Storage; old != 0 && old != c.Member.Storage {
			return ms, fmt.Errorf("%w: member %x", ErrOtherStorage, c.Member.ID)
		}
		next.Members[i].Storage = c.Member.Storage
	default:
		return ms, fmt.Errorf("unknown change %q", c.Op)
	}
	return next, nil
}

func (ms membership) checkURLs(m Member) error {
	if len(m.PeerURLs) == 0 {
		return fmt.Errorf("member %q has no URL", m.Name)
	}
	for _, other := range ms.Members {
		for _, u := range m.PeerURLs {
			if other.ID != m.ID && slices.Contains(other.PeerURLs, u) {
				return fmt.Errorf("%w: %s belongs to member %x", ErrMemberExists, u, other.ID)
			}
		}
	}
	return nil
}

// confChange converts c to raft's type. A change of URLs, of a disk id or of the level becomes a
// ConfChangeUpdateNode, which raft replicates but does not act on.
func (c change) confChange(context []byte) *raftpb.ConfChangeV2 {
	kind := raftpb.ConfChangeUpdateNode
	switch c.Op {
	case opAdd:
		kind = raftpb.ConfChangeAddLearnerNode
	case opPromote:
		kind = raftpb.ConfChangeAddNode
	case opRemove:
		kind = raftpb.ConfChangeRemoveNode
	}
	return &raftpb.ConfChangeV2{
		Changes: []*raftpb.ConfChangeSingle{{Type: kind.Enum(), NodeId: new(c.Member.ID)}},
		Context: context,
	}
}

// maxPromoteLag is how many log entries a learner may lag behind when it is promoted.
const maxPromoteLag = 1000

// AddLearner adds a member without a vote and returns it, with a random id. Open the
// member with Config.Join. Errors: ErrMemberExists if a member has one of the URLs, and
// those of Propose.
func (n *Node) AddLearner(ctx context.Context, name string, urls []string) (Member, error) {
	m := Member{Name: name, PeerURLs: slices.Sorted(slices.Values(urls)), Learner: true}
	return n.changeMembership(ctx, change{Op: opAdd, Member: m})
}

// Promote gives a learner a vote. Errors: ErrUnknownMember, ErrMemberExists if the member is
// a voter already, ErrNotCaughtUp, ErrWouldLoseQuorum, and those of Propose.
func (n *Node) Promote(ctx context.Context, id uint64) error {
	if m, _ := n.membership().member(id); m.Learner && n.Level() > 0 && n.askLevel(ctx, id).Max < n.Level() {
		return fmt.Errorf("%w: member %x is down, or does not support level %d", ErrNotCaughtUp, id, n.Level())
	}
	_, err := n.changeMembership(ctx, change{Op: opPromote, Member: Member{ID: id}})
	return err
}

// Remove removes a member. Its node stops when it learns of the removal, and its id is never
// used again. Errors: ErrUnknownMember, ErrRemoved if the member was removed before,
// ErrWouldLoseQuorum, and those of Propose.
func (n *Node) Remove(ctx context.Context, id uint64) error {
	if n.membership().removed(id) {
		return fmt.Errorf("%w: %x", ErrRemoved, id)
	}
	_, err := n.changeMembership(ctx, change{Op: opRemove, Member: Member{ID: id}})
	return err
}

// UpdatePeer changes the URLs of a member. Errors: ErrUnknownMember,
// ErrMemberExists if another member has one of the URLs, and those of Propose.
func (n *Node) UpdatePeer(ctx context.Context, id uint64, urls []string) error {
	_, err := n.changeMembership(ctx, change{Op: opUpdate, Member: Member{ID: id, PeerURLs: urls}})
	return err
}

func (n *Node) changeMembership(ctx context.Context, c change) (Member, error) {
	data, err := json.Marshal(c)
	if err != nil {
		return Member{}, err
	}
	out := n.route(ctx, callChange, data)
	if out.Err != nil {
		return Member{}, fmt.Errorf("%s member: %w", c.Op, out.Err)
	}
	var r changeResult
	if err := json.Unmarshal(out.Result, &r); err != nil {
		return Member{}, fmt.Errorf("%w: answer to a change of membership: %v", ErrCorrupt, err)
	}
	if err := r.err(); err != nil {
		return Member{}, fmt.Errorf("%s member: %w", c.Op, err)
	}
	return r.Member, nil
}

// changeResult is the result of a change of membership.
type changeResult struct {
	Member Member
	Error  string `json:",omitempty"` // the text of one of changeErrors, or "refused"
	Detail string `json:",omitempty"`
}

var changeErrors = []error{
	ErrMemberExists, ErrUnknownMember, ErrNotCaughtUp, ErrWouldLoseQuorum, ErrOtherStorage,
}

func refusal(err error) changeResult {
	r := changeResult{Error: "refused", Detail: err.Error()}
	for _, e := range changeErrors {
		if errors.Is(err, e) {
			r.Error = e.Error()
		}
	}
	return r
}

func (r changeResult) encode() []byte {
	b, err := json.Marshal(r)
	if err != nil {
		panic(err) // plain structs of strings and integers always marshal
	}
	return b
}

func (r changeResult) err() error {
	if r.Error == "" {
		return nil
	}
	for _, e := range changeErrors {
		if e.Error() == r.Error {
			return detailed{e, r.Detail}
		}
	}
	return errors.New(r.Detail)
}

// detailed is an error from another member. It has that member's text and wraps a sentinel such
// as ErrMemberExists.
type detailed struct {
	error
	text string
}

func (d detailed) Error() string { return d.text }

func (d detailed) Unwrap() error { return d.error }

// proposeChange puts the next change of membership into the log, if this member leads. It
// puts in only one, because raft refuses a change until the previous one is applied. It
// reports whether it has given raft an entry.
func (n *Node) proposeChange(st *loopState) bool {
	if n.changes.empty() {
		return false
	}
	if st.role != raft.StateLeader {
		n.changes.refuse(ErrDropped)
		return false
	}
	if n.lead.ready.Load() != st.term {
		return false // changes of earlier leaders may not be applied yet
	}
	var c change
	waiting := n.changes.peek()
	err := json.Unmarshal(waiting, &c)
	if err == nil {
		err = n.admitChange(&c)
	}
	if maybeOutdated(err) && st.ticks-st.ledSince < uint64(n.cfg.ElectionTicks) {
		return false // a new leader has not yet heard from all members
	}
	calls := n.changes.takeOne()
	if len(calls) == 0 {
		return false
	}
	if !bytes.Equal(calls[0].cmd, waiting) {
		complete(calls, Outcome{Err: ErrDropped}) // the first caller gave up meanwhile; the next one tries again
		return false
	}
	if c.Op == opRemove && c.Member.ID == n.id && n.membership().voters() > 1 {
		// A leader does not remove itself. It transfers leadership, and the caller asks the new
		// leader.
		n.transfer(0)
		complete(calls, Outcome{Err: ErrDropped})
		return false
	}
	if err != nil {
		complete(calls, Outcome{Index: n.Status().Applied, Result: refusal(err).encode()})
		return false
	}
	return n.stepChange(st, calls, c)
}

// maybeOutdated reports whether a membership change may have been refused only because a new
// leader has not yet heard from all members.
func maybeOutdated(err error) bool {
	return errors.Is(err, ErrNotCaughtUp) || errors.Is(err, ErrWouldLoseQuorum)
}

// admitChange returns an error if a change would harm the cluster in its current state, as the
// leader knows it. It also chooses the id of a new member.
func (n *Node) admitChange(c *change) error {
	if c.Op == opAdd {
		id, err := n.cfg.randomID()
		if err != nil {
			return err
		}
		c.Member.ID = id >> 1 // fits into a signed integer
	}
	next, err := n.membership().apply(*c)
	if err != nil {
		return err
	}
	if c.Op != opPromote && c.Op != opRemove {
		return nil
	}
	// Without a recorded disk id the member could lose its disk and vote twice in a term.
	if m, _ := next.member(c.Member.ID); c.Op == opPromote && m.Storage == 0 {
		return fmt.Errorf("%w: the disk of member %x is not on record yet", ErrNotCaughtUp, c.Member.ID)
	}
	st := n.raft.Status()
	if pr := st.Progress[c.Member.ID]; c.Op == opPromote &&
		(!n.isActive(c.Member.ID, pr) || pr.State != tracker.StateReplicate || pr.Match+maxPromoteLag < st.GetCommit()) {
		return fmt.Errorf("%w: member %x is at index %d of %d", ErrNotCaughtUp, c.Member.ID, pr.Match, st.GetCommit())
	}
	active := 0
	for _, m := range next.Members {
		if !m.Learner && n.isActive(m.ID, st.Progress[m.ID]) {
			active++
		}
	}
	if active <= next.voters()/2 {
		return fmt.Errorf("%w: %d of %d voters would be reachable", ErrWouldLoseQuorum, active, next.voters())
	}
	return nil
}

func (n *Node) stepChange(st *loopState, calls []*call, c change) bool {
	data, err := json.Marshal(c)
	if err != nil {
		complete(calls, Outcome{Err: fmt.Errorf("%w: %w", ErrDropped, err)})
		return false
	}
	f := n.newEntryData(st, [][]byte{data})
	f.level = max(f.level, c.Level)
	_, data, err = raftpb.MarshalConfChange(c.confChange(f.encode()))
	if err != nil {
		complete(calls, Outcome{Err: fmt.Errorf("%w: %w", ErrDropped, err)})
		return false
	}
	m := &raftpb.Message{
		Type:    raftpb.MsgProp.Enum(),
		From:    new(n.id),
		Entries: []*raftpb.Entry{{Type: raftpb.EntryConfChangeV2.Enum(), Data: data}},
	}
	n.inDoubt.add(proposedEntry{seq: f.seq, term: st.term, size: int64(len(data)), proposed: time.Now(), calls: calls})
	err = n.raft.Step(m)
	// Raft replaces a change that it refuses by an empty entry.
	if err != nil || m.GetEntries()[0].GetType() != raftpb.EntryConfChangeV2 {
		n.inDoubt.refused(f.seq)
		return err == nil
	}
	return true
}

// recordDisks adds missing disk ids to the membership, one at a time, if this member leads.
// Every tick calls it.
func (n *Node) recordDisks(st *loopState) {
	if st.role != raft.StateLeader || n.lead.ready.Load() != st.term || !n.changes.empty() {
		return
	}
	if n.awaitsFirstLevel() {
		wait.Notify(n.levelDue)
		return
	}
	n.unrecorded[n.id] = n.storage
	for _, m := range n.membership().Members {
		storage, seen := n.unrecorded[m.ID]
		if !seen || m.Storage != 0 {
			delete(n.unrecorded, m.ID)
			continue
		}
		data, err := json.Marshal(change{Op: opRecordDisk, Member: Member{ID: m.ID, Storage: storage}})
		if err == nil {
			// No caller waits for the result. If the change is dropped the next tick tries again.
			_ = n.changes.push(newCall(callChange, data))
		}
		return
	}
}
