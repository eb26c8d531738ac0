package raftstore

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/wait"
)

// checks has the state of the verification, see damage.go, and of the comparison.
//
// Raft assumes that no disk forgets a write. If the disks of a majority go back in time, the members can have
// two histories. A fault in Apply has the same effect. The comparison finds both:
//
//  1. A member proposes Verifier.HashCommand after its start, after it has installed a snapshot, and when the
//     last one is an interval old. The log entry with that command begins a round.
//  2. Each member hashes its state as of that entry, in the background. It keeps only its latest round.
//  3. Each member asks the voters for their testimonies: at its start, after a round, and after an election.
//     It repeats the question until a majority confirms it, or proves it wrong; see judge.
//
// A member judges only itself. The answers do not travel through the log, because a member with another
// history may be unable to follow the log.
type checks struct {
	verifying  wait.Mutex    // held by Verify
	marked     sync.Once     // writes markFile
	due        chan struct{} // capacity 1; wakes runComparisons
	installed  chan struct{} // capacity 1; a snapshot has replaced the state, and may have skipped a round
	mayReceive chan struct{} // closed by compareFirst
	endHash    func()        // cancels the running hash; owned by the apply goroutine

	mu        sync.Mutex
	Integrity           // guarded by mu
	round     round     // of Integrity.Hash; guarded by mu
	begun     time.Time // the last round began here; guarded by mu
}

// A round identifies the entry with a hash command. Two histories can have the same index and term, but hardly
// the same nanosecond.
type round struct {
	LogPosition
	Stamp int64
}

// A testimony is the answer of a voter to a member that has sent the last entry that it has committed.
type testimony struct {
	Round round
	Hash  string // "" if the voter has no round
	// Lacks is true if the voter's log certainly lacks that entry.
	Lacks bool
	// Applied is the last entry that the voter has committed.
	Applied landmark
	Leads   bool

	hasForked bool // set by the member that asks, see askVoter
}

// isHashEntry reports whether the members hash their states after a log entry.
func (n *Node) isHashEntry(f *entryData) bool {
	if n.verifier == nil {
		return false
	}
	cmd := n.verifier.HashCommand()
	return slices.ContainsFunc(f.cmds, func(c []byte) bool { return bytes.Equal(c, cmd) })
}

// beginRound is step 2. It runs on the apply goroutine, while the state is at pos.
func (n *Node) beginRound(pos Position) {
	c := &n.checks
	if c.endHash != nil {
		c.endHash()
	}
	ctx, cancel := context.WithCancel(n.ctx)
	c.endHash = cancel
	c.mu.Lock()
	c.begun = time.Now()
	c.mu.Unlock()
	compute := n.verifier.BeginHash()
	n.spawn(func() {
		hash, err := compute(ctx)
		if err != nil {
			if ctx.Err() == nil && !errors.Is(err, context.Canceled) {
				n.log.Warn("raftstore: failed to hash the state", "index", pos.Index, "err", err)
			}
			return
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if pos.Index < c.Index {
			return
		}
		c.round = round{LogPosition{Index: pos.Index, Term: pos.Term}, pos.Stamp}
		c.Index = pos.Index
		c.Hash = hash
		c.Confirmed = false
		wait.Notify(c.due)
	})
}

// awaitHashLevel waits until all members know the hash command. It returns false if the node has ended.
func (n *Node) awaitHashLevel() bool {
	ctx, cancel := context.WithCancel(n.ctx)
	defer cancel()
	isKnown := func() bool { return n.checkCommand(n.verifier.HashCommand()) == nil }
	changes := n.Events(ctx)
	if isKnown() {
		cancel()
	}
	for range changes {
		if isKnown() {
			break
		}
	}
	return n.ctx.Err() == nil
}

// runRounds is step 1.
func (n *Node) runRounds() {
	if !n.awaitHashLevel() {
		return
	}
	n.tasks.Go(n.runComparisons)
	for n.ctx.Err() == nil {
		n.proposeRound()
		n.awaitNextRound()
	}
}

func (n *Node) awaitNextRound() {
	for pause := n.cfg.VerifyInterval; pause > 0; pause = n.untilNextRound() {
		select {
		case <-n.ctx.Done():
			return
		case <-n.checks.installed:
			return
		case <-time.After(pause):
		}
	}
}

func (n *Node) proposeRound() {
	for {
		select {
		case <-n.checks.installed: // this round serves that snapshot
		default:
		}
		_, err := n.Propose(n.ctx, n.verifier.HashCommand())
		if err == nil || wait.Sleep(n.ctx, n.electionTimeout()) != nil {
			return
		}
	}
}

// untilNextRound lets the followers wait a little longer than the leader, so that one member begins the round.
func (n *Node) untilNextRound() time.Duration {
	interval := n.cfg.VerifyInterval
	if n.Status().Role != Leader {
		interval += interval / 16
	}
	n.checks.mu.Lock()
	defer n.checks.mu.Unlock()
	return interval - time.Since(n.checks.begun)
}

// maxComparePause is the longest time between two questions of a member that no majority has confirmed.
const maxComparePause = 30 * time.Second

// runComparisons is step 3.
func (n *Node) runComparisons() {
	for pause := n.tickInterval(); ; {
		var retry <-chan time.Time
		applied := n.committed()
		if v := n.compare(n.testify(applied), applied, 2*n.electionTimeout()); !v.isFinal() {
			retry = time.After(pause)
		}
		select {
		case <-n.ctx.Done():
			return
		case <-n.checks.due:
			pause = n.tickInterval()
		case <-retry:
			pause = min(2*pause, maxComparePause)
		}
	}
}

// compareFirst compares a restarted member before it hears raft's messages. A member with another history would
// mix the entries of the majority into its data.
func (n *Node) compareFirst() {
	defer close(n.checks.mayReceive)
	if n.checkCommand(n.verifier.HashCommand()) != nil {
		return
	}
	for {
		// The others may still be hashing. Without a hash of its own, only another history gives a dispute.
		own := testimony{}
		v := n.compare(own, n.committed(), n.electionTimeout()/2) // no election is due earlier
		if v != disputed || wait.Sleep(n.ctx, n.tickInterval()) != nil {
			return
		}
	}
}

// compare asks all voters about a committed entry, and acts on the verdict.
func (n *Node) compare(own testimony, applied landmark, patience time.Duration) verdict {
	v := n.askVoters(own, applied, patience)
	switch v {
	case otherHash:
		n.condemn(fmt.Errorf("%w: at log entry %d, a majority of the members has other content than this one", ErrCorrupt, own.Round.Index))
	case otherHistory:
		n.condemn(fmt.Errorf("%w: a majority of the members has gone on without log entry %d, which this one has applied: "+
			"their disks may have gone back in time", ErrCorrupt, applied.Index))
	default:
		n.noteVerdict(own, v)
	}
	return v
}

func (n *Node) noteVerdict(own testimony, v verdict) {
	c := &n.checks
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case v == disputed && !c.Disputed:
		n.log.Warn("raftstore: another member has other data, and no majority agrees yet", "index", own.Round.Index, "hash", own.Hash)
		c.Disputed = true
	case v == confirmed:
		c.Disputed = false
		c.Confirmed = own.Hash != "" && own.Round == c.round
	}
}

// askVoters returns as soon as the answers confirm this member, or prove it wrong.
func (n *Node) askVoters(own testimony, applied landmark, patience time.Duration) verdict {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithTimeout(n.ctx, patience)
	defer cancel()
	ms := n.membership()
	arrived := make(chan *testimony, len(ms.Members))
	for _, m := range ms.Members {
		switch {
		case m.Learner:
		case m.ID == n.id:
			arrived <- &own
		default:
			asking.Go(func() { arrived <- n.askVoter(ctx, m.ID, applied) })
		}
	}
	var answers []*testimony
	v := undecided
	for range ms.voters() {
		if t := <-arrived; t != nil {
			answers = append(answers, t)
		}
		if v = judge(own, answers, ms.voters()); v.isFinal() {
			break
		}
	}
	return v
}

// askVoter returns nil if the voter does not answer.
func (n *Node) askVoter(ctx context.Context, id uint64, applied landmark) *testimony {
	question, _ := json.Marshal(applied) // cannot fail for this type
	outs, err := n.cfg.Transport.Forward(ctx, id, [][]byte{append([]byte{byte(callTestimony)}, question...)})
	if err != nil || len(outs) != 1 || outs[0].Err != nil {
		return nil
	}
	var t testimony
	if json.Unmarshal(outs[0].Result, &t) != nil {
		return nil
	}
	// A voter that only lags behind catches up. Two members that lack each other's committed entries never do.
	t.hasForked = t.Lacks && n.lacks(t.Applied)
	return &t
}

// answerQuestion is the voter's side of askVoter.
func (n *Node) answerQuestion(question []byte) Outcome {
	var applied landmark
	if json.Unmarshal(question, &applied) != nil {
		return Outcome{Err: ErrDropped}
	}
	answer, _ := json.Marshal(n.testify(applied)) // cannot fail for this type
	return Outcome{Result: answer}
}

func (n *Node) testify(asked landmark) testimony {
	t := testimony{Applied: n.committed()}
	t.Leads = n.Status().Role == Leader
	t.Lacks = n.lacks(asked) // last: a member that has applied the entry meanwhile has it
	n.checks.mu.Lock()
	defer n.checks.mu.Unlock()
	t.Round = n.checks.round
	t.Hash = n.checks.Hash
	return t
}

// A verdict is what the testimonies say about the data of one member.
type verdict int

const (
	undecided    verdict = iota // too few voters have answered, or have finished the round
	confirmed                   // a majority has its history, and its hash if it has one
	disputed                    // a voter has other data, and no majority agrees
	otherHash                   // a majority has one hash for its round, and it has another
	otherHistory                // a majority has one hash, and has gone on without an entry that it has applied
)

func (v verdict) isFinal() bool { return v != undecided && v != disputed }

// judge compares the testimony of a member with the answers of the voters, its own included. A majority has
// each committed entry on its disks. So no majority lacks an entry that a healthy member has applied.
func judge(own testimony, answers []*testimony, voters int) verdict {
	isMajority := func(agrees func(*testimony) bool) bool {
		count := 0
		for _, t := range answers {
			if agrees(t) {
				count++
			}
		}
		return count > voters/2
	}
	confirms := func(t *testimony) bool {
		hasSameHash := own.Hash == "" || t.hasHashOf(&own)
		return !t.Lacks && hasSameHash
	}
	if isMajority(confirms) {
		return confirmed
	}
	lacks := func(t *testimony) bool { return t.Lacks }
	result := undecided
	for _, other := range answers {
		differs := own.Hash != "" && other.Round == own.Round && other.Hash != own.Hash
		// A majority with a leader goes on. The leader alone proves nothing: its disk may be the slowest.
		leadsMajority := other.Leads && other.Lacks && isMajority(lacks)
		hasGoneOn := other.hasForked || leadsMajority
		switch {
		case differs && isMajority(other.hasHashOf):
			return otherHash
		case hasGoneOn && isMajority(func(t *testimony) bool { return t.Lacks && t.hasHashOf(other) }):
			return otherHistory
		case differs || hasGoneOn:
			result = disputed
		}
	}
	return result
}

func (t *testimony) hasHashOf(other *testimony) bool {
	return t.Hash != "" && t.Hash == other.Hash && t.Round == other.Round
}
