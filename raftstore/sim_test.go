package raftstore

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"go.etcd.io/raft/v3"
)

// The simulator runs a whole cluster in one goroutine. A random number generator decides which
// member runs next, which message arrives, is lost or is duplicated, which member crashes, and
// which unsynced data it loses. The same seed always gives the same history.

var (
	simSeeds = flag.Int("raftstore.seeds", usualSeeds, "number of simulated histories")
	simFirst = flag.Uint64("raftstore.seed", 1, "first seed")
	simSteps = flag.Int("raftstore.steps", 5000, "steps of a simulated history")
)

// usualSeeds is a number of histories that together have each kind of event ten times.
const usualSeeds = 100

// The test also counts events, so that the histories keep all kinds of faults.
func TestSimulatedHistoriesAreSound(t *testing.T) {
	t.Parallel()
	counts, bad := simulateAll(*simFirst, *simSeeds, "")
	if bad != nil {
		t.Fatalf("%v\nrun again with -raftstore.seed=%d -raftstore.seeds=1", bad, bad.seed)
	}
	t.Log(counts)
	for _, what := range []string{
		"write", "read", "crash", "crash midway", "stop", "deaf", "term", "add", "promote", "remove", "snapshot",
		"given up", "unknown by snapshot", "clock jump",
	} {
		if counts[what] < 10 && *simSeeds >= usualSeeds {
			t.Errorf("%s happened %d times in %d histories", what, counts[what], *simSeeds)
		}
	}
}

// The test breaks one rule at a time. The simulator must find a violation.
func TestSimulatorSeesBrokenRules(t *testing.T) {
	t.Parallel()
	for _, m := range []mutation{skipSync, sendBeforePersist, reuseReadContext, readBeforeFirstCommit, readUnconfirmed, trimUnflushed, tellUnknownAsDropped, imageBehind, imageAhead} {
		_, bad := simulateAll(1, 100, m)
		if bad == nil {
			t.Errorf("%s: not noticed in 100 histories", m)
			continue
		}
		t.Logf("%s: %v", m, bad)
	}
}

func TestSimulatedHistoryDependsOnTheSeedAlone(t *testing.T) {
	for seed := range uint64(5) {
		a, b := newSim(seed, ""), newSim(seed, "")
		if ea, eb := a.run(), b.run(); ea != nil || eb != nil {
			t.Fatal(ea, eb)
		}
		if a.digest() != b.digest() {
			t.Errorf("seed %d gave two histories: %s and %s", seed, a.digest(), b.digest())
		}
	}
}

// lastKey returns the context of the latest request.
func (r *readRounds) lastKey(n *Node) []byte {
	b := binary.BigEndian.AppendUint64(nil, n.id)
	b = binary.BigEndian.AppendUint64(b, n.incarnation)
	return binary.BigEndian.AppendUint64(b, r.counter)
}

// mutation is a rule that the simulator breaks on purpose.
type mutation string

const (
	skipSync              mutation = "skip the sync"
	sendBeforePersist     mutation = "send before persisting"
	reuseReadContext      mutation = "reuse a read context"
	readBeforeFirstCommit mutation = "answer reads before the first commit of a term"
	readUnconfirmed       mutation = "answer reads as leader without asking the others"
	trimUnflushed         mutation = "trim the log beyond what the state has flushed"
	tellUnknownAsDropped  mutation = "call dropped what a snapshot may hold"
	imageBehind           mutation = "place an image one entry early"
	imageAhead            mutation = "place an image one entry late"
)

// violation describes a broken guarantee.
type violation struct {
	seed uint64
	step int
	text string
}

func (v *violation) Error() string {
	return fmt.Sprintf("seed %d, step %d: %s", v.seed, v.step, v.text)
}

// simulateAll runs many seeds in parallel. It returns the number of events of each kind, and the
// violation with the lowest seed.
func simulateAll(first uint64, seeds int, m mutation) (counts map[string]int, found *violation) {
	var mu sync.Mutex
	counts = make(map[string]int)
	next := first
	take := func() (uint64, bool) {
		mu.Lock()
		defer mu.Unlock()
		seed := next
		next++
		return seed, found == nil && seed < first+uint64(seeds)
	}
	var wg sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		wg.Go(func() {
			for seed, ok := take(); ok; seed, ok = take() {
				s := newSim(seed, m)
				v := s.run()
				mu.Lock()
				for what, n := range s.counts {
					counts[what] += n
				}
				if v != nil && (found == nil || v.seed < found.seed) {
					found = v
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	return counts, found
}

// sim is one history.
type sim struct {
	seed     uint64
	rng      *rand.Rand
	mutation mutation
	now      int64
	step     int
	bad      *violation
	calm     bool // no more faults

	hosts   []*simHost
	network []letter
	cut     map[[2]uint64]bool
	deaf    map[uint64]int // members that receive no messages, with the step at which this ends
	initial []InitialMember
	applied map[place]simCommand // commands that any member has applied
	leaders map[uint64]string
	writes  []*simWrite
	reads   []*simRead
	changes []*call
	counts  map[string]int // number of events of each kind
	lastOp  uint64
	ackedTo uint64 // the highest index in a result
	joiners int
	boots   int // number of started members

	firstStamp int64 // stamp of the first command
}

// place is the position of a command in the log.
type place struct {
	index uint64
	seq   int
}

// simCommand is a command as a state machine gets it.
type simCommand struct {
	id    uint64
	stamp int64
}

type letter struct {
	from, to uint64
	data     []byte
}

type simWrite struct {
	id   uint64
	node *Node
	call *call
	out  *Outcome // the result that the caller got
}

type simRead struct {
	host  *simHost
	node  *Node
	round *readRound
	floor uint64
}

func newSim(seed uint64, m mutation) *sim {
	s := &sim{
		seed: seed, rng: rand.New(rand.NewPCG(seed, 0x5eed)), mutation: m,
		cut: make(map[[2]uint64]bool), deaf: make(map[uint64]int), applied: make(map[place]simCommand), leaders: make(map[uint64]string),
		counts: make(map[string]int),
	}
	n := []int{1, 3, 3, 3, 5}[s.rng.IntN(5)]
	for i := range n {
		name := string(rune('a' + i))
		s.initial = append(s.initial, InitialMember{Name: name, URLs: []string{"sim://" + name}})
		s.addHost(name, nil)
	}
	return s
}

func (s *sim) addHost(name string, join *Cluster) *simHost {
	h := &simHost{sim: s, name: name, join: join}
	h.fs = &memFS{host: h, files: make(map[string][]byte)}
	h.disk, h.state = &simLog{host: h}, &simState{host: h}
	s.hosts = append(s.hosts, h)
	return h
}

func (s *sim) fail(format string, args ...any) {
	if s.bad == nil {
		s.bad = &violation{s.seed, s.step, fmt.Sprintf(format, args...)}
	}
}

// run runs the history: first a period with faults, then one without, in which all members must
// catch up.
func (s *sim) run() *violation {
	for _, h := range s.hosts {
		h.boot()
	}
	for s.step = 0; s.step < *simSteps && s.bad == nil; s.step++ {
		s.act()
	}
	return s.settle()
}

// settle ends the faults, and requires that all members catch up.
func (s *sim) settle() *violation {
	s.calm = true
	clear(s.cut)
	clear(s.deaf)
	for _, h := range s.hosts {
		if h.node == nil && !h.gone {
			h.boot()
		}
	}
	for end := s.step + 40_000; s.step < end && s.bad == nil && !s.settled(); s.step++ {
		s.act()
	}
	if s.bad == nil && !s.settled() {
		s.fail("the cluster does not settle: %s", s.describe())
	}
	if s.bad == nil {
		s.checkEnd()
	}
	return s.bad
}

func (s *sim) chance(per10k int) bool { return s.rng.IntN(10_000) < per10k }

func (s *sim) pick(hosts []*simHost) *simHost { return hosts[s.rng.IntN(len(hosts))] }

func (s *sim) up() []*simHost {
	var up []*simHost
	for _, h := range s.hosts {
		if h.node != nil {
			up = append(up, h)
		}
	}
	return up
}

// act performs one random step.
func (s *sim) act() {
	s.now += int64(time.Millisecond)
	if !s.calm {
		s.fault()
	}
	up := s.up()
	if len(up) == 0 {
		s.pick(s.hosts).boot()
		return
	}
	h := s.pick(up)
	switch k := s.rng.IntN(100); {
	case k < 42 && len(s.network) > 0:
		s.deliver()
	case k < 50:
		// The clock of a deaf member stands still, as in a paused virtual machine. So it may
		// believe that it leads after the others have elected a new leader.
		if s.step >= s.deaf[h.node.id] {
			h.tick()
		}
	case k < 62:
		h.turn()
	case k < 77:
		h.appendTurn()
	case k < 89:
		h.applyTurn()
	case k < 91:
		h.runTask()
	case k < 92:
		h.compact()
	case !s.calm:
		s.operate(h)
	}
	s.collect()
}

const maxSkew = 20 * 365 * 24 * time.Hour

func (s *sim) fault() {
	if s.chance(15) {
		// Callers at a deaf member give up less often, because only a waiting caller can get a
		// wrong result.
		if up := s.up(); len(up) > 0 {
			if h := s.pick(up); s.step >= s.deaf[h.node.id] || s.chance(2000) {
				h.crash()
			}
		}
	}
	if s.chance(60) {
		if h := s.pick(s.hosts); h.node == nil && !h.gone {
			h.boot()
		}
	}
	if s.chance(20) {
		a, b := s.pick(s.hosts), s.pick(s.hosts)
		if a.node != nil && b.node != nil {
			s.cut[[2]uint64{a.node.id, b.node.id}] = true
			if s.chance(7000) {
				s.cut[[2]uint64{b.node.id, a.node.id}] = true
			}
		}
	}
	if s.chance(15) {
		clear(s.cut)
	}
	if s.chance(12) {
		s.deafen(s.leading(s.pick(s.hosts)))
	}
	if s.chance(4) {
		if up := s.up(); len(up) > 0 {
			if h := s.pick(up); s.step >= s.deaf[h.node.id] {
				h.stop()
			}
		}
	}
	if s.chance(10) {
		// A wall clock jumps by up to twenty years, or is corrected.
		h := s.pick(s.hosts)
		if h.skew = 0; s.chance(5000) {
			h.skew = time.Duration(s.rng.Int64N(int64(2*maxSkew))) - maxSkew
		}
		s.counts["clock jump"]++
	}
	if s.chance(100) && len(s.writes) > 0 {
		s.giveUp(s.writes[s.rng.IntN(len(s.writes))])
	}
}

// deafen drops all messages to a member for so long that the others elect a leader. They still
// receive its messages. So its entries may be committed, and trimmed from the log, before it
// learns that.
func (s *sim) deafen(h *simHost) {
	if h.node == nil {
		return
	}
	s.counts["deaf"]++
	s.deaf[h.node.id] = s.step + 1000 + s.rng.IntN(4000)
	for range 3 {
		s.write(h)
	}
}

// leading returns the last host whose member believes that it leads, or h if there is none.
func (s *sim) leading(h *simHost) *simHost {
	for _, other := range s.up() {
		if other.node.loop.role == raft.StateLeader {
			h = other
		}
	}
	return h
}

// giveUp cancels the caller of a write, if the member is up and the write is not finished.
func (s *sim) giveUp(w *simWrite) {
	if w.out != nil || w.node.ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	out := w.node.await(ctx, &w.node.proposals, w.call)
	s.answered(w, out)
	s.counts["given up"]++
}

// answered records the result that the caller of a write got.
func (s *sim) answered(w *simWrite, out Outcome) {
	w.out = &out
	switch {
	case s.mutation == tellUnknownAsDropped && out.Err == ErrOutcomeUnknown:
		out.Err = ErrDropped
	case out.Err == nil:
		if want := binary.BigEndian.AppendUint64(nil, w.id); !bytes.Equal(out.Result, want) {
			s.fail("the caller of command %d got the result %x", w.id, out.Result)
		}
		s.counts["write"]++
		s.ackedTo = max(s.ackedTo, out.Index)
	case out.Err == ErrOutcomeUnknown: // exactly this error
		s.counts["unknown by snapshot"]++
	}
}

// deliver delivers a random message. It may lose or duplicate it.
func (s *sim) deliver() {
	i := s.rng.IntN(len(s.network))
	l := s.network[i]
	if !s.chance(100) || s.calm {
		s.network[i] = s.network[len(s.network)-1]
		s.network = s.network[:len(s.network)-1]
	}
	if !s.calm && (s.lost(l.from, l.to) || s.chance(200)) {
		return
	}
	for _, h := range s.hosts {
		if h.node != nil && h.node.id == l.to {
			// A refused message counts as lost.
			_ = h.h.Receive(l.from, l.data)
		}
	}
}

// lost reports whether messages from one member to another are dropped now.
func (s *sim) lost(from, to uint64) bool {
	return s.cut[[2]uint64{from, to}] || s.step < s.deaf[to]
}

// operate starts a write, a read or a change of membership.
func (s *sim) operate(h *simHost) {
	if s.chance(7000) {
		h = s.leading(h)
	}
	switch k := s.rng.IntN(100); {
	case k < 55:
		s.write(h)
	case k < 75:
		round, _ := h.node.reads.join()
		s.reads = append(s.reads, &simRead{host: h, node: h.node, round: round, floor: s.ackedTo})
	default:
		s.change(h)
	}
}

// write proposes a command, if h leads.
func (s *sim) write(h *simHost) {
	s.lastOp++
	w := &simWrite{id: s.lastOp, node: h.node, call: newCall(callCommand, binary.BigEndian.AppendUint64(nil, s.lastOp))}
	if h.node.loop.role == raft.StateLeader && h.node.proposals.push(w.call) == nil {
		s.writes = append(s.writes, w)
	}
}

// change proposes a change of membership, if h leads.
func (s *sim) change(h *simHost) {
	if h.node.loop.role != raft.StateLeader {
		return
	}
	var c change
	switch members := h.node.Members(); s.rng.IntN(3) {
	case 0:
		if s.joiners >= 3 {
			return
		}
		s.joiners++
		name := fmt.Sprintf("j%d", s.joiners)
		c = change{Op: opAdd, Member: Member{Name: name, PeerURLs: []string{"sim://" + name}, Learner: true}}
	case 1:
		for _, m := range members {
			if m.Learner {
				c = change{Op: opPromote, Member: Member{ID: m.ID}}
			}
		}
	case 2:
		if len(members) > 3 {
			c = change{Op: opRemove, Member: Member{ID: members[s.rng.IntN(len(members))].ID}}
		}
	}
	if c.Op == "" {
		return
	}
	data, err := jsonMarshal(c)
	if err != nil {
		s.fail("%v", err)
		return
	}
	call := newCall(callChange, data)
	if h.node.changes.push(call) == nil {
		s.changes = append(s.changes, call)
	}
}

// collect checks the operations that have finished.
func (s *sim) collect() {
	for _, w := range s.writes {
		if w.out != nil {
			continue
		}
		select {
		case out := <-w.call.done:
			s.answered(w, out)
		default:
		}
	}
	s.reads = slices.DeleteFunc(s.reads, func(r *simRead) bool {
		select {
		case <-r.round.done:
			s.counts["read"]++
			if r.round.err == nil && r.round.index < r.floor {
				s.fail("stale read: %s confirmed index %d, index %d was acknowledged before", r.host.name, r.round.index, r.floor)
			}
			return true
		default:
			return r.host.node != r.node // the member has stopped
		}
	})
	s.changes = slices.DeleteFunc(s.changes, func(c *call) bool {
		select {
		case out := <-c.done:
			s.noteChange(c, out)
			s.startJoiner(out)
			return true
		default:
			return false
		}
	})
}

func (s *sim) noteChange(c *call, out Outcome) {
	var asked change
	var r changeResult
	if out.Err == nil && jsonUnmarshal(c.cmd, &asked) == nil && jsonUnmarshal(out.Result, &r) == nil && r.Error == "" {
		s.counts[string(asked.Op)]++
	}
}

// startJoiner starts the member that was added last.
func (s *sim) startJoiner(out Outcome) {
	var r changeResult
	if out.Err != nil || jsonUnmarshal(out.Result, &r) != nil || r.Error != "" || !r.Member.Learner {
		return
	}
	for _, h := range s.up() {
		if _, ok := h.node.membership().member(r.Member.ID); ok {
			info := h.node.Cluster()
			s.addHost(r.Member.Name, &info).boot()
			return
		}
	}
}

// settled reports whether all remaining members have applied the same commands.
func (s *sim) settled() bool {
	if len(s.reads) > 0 {
		return false
	}
	var applied uint64
	led := false
	for _, h := range s.hosts {
		if h.gone {
			continue
		}
		n := h.node
		if n == nil {
			return false
		}
		if ms := n.membership(); ms.removed(n.id) {
			return false
		}
		if n.loop.leader == 0 || n.pos.Index != n.Status().Commit || !n.proposals.empty() {
			return false
		}
		led = led || n.loop.role == raft.StateLeader && n.lead.ready.Load() == n.loop.term
		if applied == 0 {
			applied = n.pos.Index
		}
		if n.pos.Index != applied {
			return false
		}
	}
	return led
}

func (s *sim) describe() string {
	text := fmt.Sprintf("%d letters, %d reads;", len(s.network), len(s.reads))
	for _, h := range s.hosts {
		switch {
		case h.gone:
			text += fmt.Sprintf(" %s removed;", h.name)
		case h.node == nil:
			text += fmt.Sprintf(" %s down;", h.name)
		default:
			st := h.node.Status()
			text += fmt.Sprintf(" %s %s term %d leader %x applied %d commit %d last %d members %d;",
				h.name, st.Role, st.Term, st.Leader, h.node.pos.Index, st.Commit, st.Last, len(h.node.Members()))
		}
	}
	return text
}

// checkEnd compares the results that callers got with the final state.
func (s *sim) checkEnd() {
	for _, h := range s.hosts {
		if h.gone {
			continue
		}
		times := make(map[uint64]int)
		for _, id := range h.state.ids {
			times[id]++
		}
		for _, w := range s.writes {
			switch n := times[w.id]; {
			case n > 1:
				s.fail("%s applied command %d %d times", h.name, w.id, n)
			case n == 0 && w.out != nil && w.out.Err == nil:
				s.fail("%s lost command %d, which was acknowledged at index %d", h.name, w.id, w.out.Index)
			case n == 1 && w.out != nil && errors.Is(w.out.Err, ErrDropped):
				s.fail("%s applied command %d, which was said to be dropped", h.name, w.id)
			}
		}
	}
}

// digest returns a hash of the history.
func (s *sim) digest() string {
	text := fmt.Sprint(s.step, s.lastOp, s.ackedTo, s.now)
	for _, h := range s.hosts {
		text += fmt.Sprint(h.name, h.state.ids, h.state.pos.Index, h.state.pos.Term)
	}
	return text
}
