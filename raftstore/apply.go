package raftstore

import (
	"cmp"
	"fmt"
	"log/slog"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// runApplies is the apply goroutine.
func (n *Node) runApplies() {
	defer n.recoverBroken("state machine")
	for {
		batch, ok := n.applies.next(n.ctx)
		if !ok {
			return
		}
		start := time.Now()
		err := n.applyAll(batch)
		n.counters.apply.observe(time.Since(start))
		if err != nil {
			if n.ctx.Err() == nil {
				n.fail(err)
			}
			return
		}
		n.runOnce()
	}
}

// applyAll gives committed entries to the state machine, and installs snapshots. Entries of
// several messages are applied together.
func (n *Node) applyAll(batch []work) error {
	for len(batch) > 0 {
		if in := batch[0].install; in != nil {
			pos, err := n.replaceState(in.snapshot)
			in.done <- err
			if err != nil {
				return err
			}
			n.pos = pos
			batch = batch[1:]
			continue
		}
		var entries []*raftpb.Entry
		var responses []*raftpb.Message
		for len(batch) > 0 && batch[0].install == nil {
			entries = append(entries, batch[0].message.GetEntries()...)
			responses = append(responses, batch[0].message.GetResponses()...)
			batch = batch[1:]
		}
		for len(entries) > 0 {
			applied, err := n.applyNext(entries, &n.pos)
			if err != nil {
				return err
			}
			entries = entries[applied:]
		}
		n.release(responses)
	}
	if term := n.pos.Term; term != n.termApplied {
		n.termApplied = term
		n.inbox.request(func() { n.lead.begin(n.ctx, term, n.cfg.Lead) })
	}
	return nil
}

// applyNext applies one batch from the start of entries and returns the length of the batch. A
// batch is either one membership change, or up to about maxEntryBytes of commands. The callers
// that proposed the batch receive their results.
func (n *Node) applyNext(entries []*raftpb.Entry, pos *Position) (applied int, err error) {
	if entries[0].GetType() != raftpb.EntryNormal {
		return 1, n.applyChange(entries[0], pos)
	}
	var cmds []Command
	var decoded []entryData
	size, level := 0, n.Level()
	beginsRound := false
	for i, e := range entries {
		if size += len(e.GetData()); e.GetType() != raftpb.EntryNormal || size > maxEntryBytes && i > 0 {
			break
		}
		f, err := n.cfg.commandsOf(e.GetIndex(), e.GetData())
		if err != nil {
			return 0, err
		}
		pos.Index, pos.Term = e.GetIndex(), e.GetTerm()
		if len(f.cmds) > 0 {
			n.followStamp(&f, pos)
		}
		for seq, data := range f.cmds {
			cmds = append(cmds, Command{
				Index: pos.Index, Seq: seq, Term: pos.Term, Stamp: pos.Stamp, Wall: pos.Wall, Data: data, Level: level, Unawaited: !n.isOwn(&f),
			})
		}
		decoded = append(decoded, f)
		beginsRound = n.isHashEntry(&f)
		if beginsRound {
			break
		}
	}
	var results [][]byte
	n.applying.during(func() { results, err = n.cfg.StateMachine.Apply(cmds, *pos) })
	if err != nil {
		return 0, fmt.Errorf("raftstore: apply up to index %d: %w", pos.Index, err)
	}
	if len(results) != len(cmds) {
		return 0, fmt.Errorf("raftstore: state machine returned %d results for %d commands", len(results), len(cmds))
	}
	if beginsRound {
		n.beginRound(*pos)
	}
	n.setApplied(*pos)
	for i, f := range decoded {
		n.inDoubt.termApplied(entries[i].GetTerm())
		own := results[:len(f.cmds)]
		results = results[len(f.cmds):]
		if n.isOwn(&f) {
			n.inDoubt.applied(f.seq, entries[i].GetIndex(), own, &n.counters.commit)
		}
	}
	return len(decoded), nil
}

// isOwn reports whether this member has proposed the entry since its last start.
func (n *Node) isOwn(f *entryData) bool { return f.origin == n.id && f.incarnation == n.incarnation }

// followStamp updates pos and this member's cluster clock from the timestamps of an applied
// entry. pos.Stamp never decreases. Entries that this process proposed leave the clock
// unchanged, because their stamps came from it.
func (n *Node) followStamp(f *entryData, pos *Position) {
	pos.Stamp, pos.Wall = max(pos.Stamp, f.stamp), f.wall
	switch {
	case pos.Index <= n.replayed:
		n.clock.resume(pos.Stamp, pos.Wall)
	case !n.isOwn(f):
		n.clock.follow(pos.Stamp)
	}
}

// setApplied publishes the position of the state machine.
func (n *Node) setApplied(pos Position) {
	n.position.Store(&pos)
	n.applied.advance(pos.Index)
}

// applyChange applies a change of membership.
func (n *Node) applyChange(e *raftpb.Entry, pos *Position) error {
	cc, f, c, err := n.cfg.changeOf(e.GetIndex(), e.GetData())
	if err != nil {
		return err
	}
	result := changeResult{Member: c.Member}
	next, err := n.membership().apply(c)
	if err != nil {
		result = refusal(err)
	} else {
		if err := n.markLevel(next.Level); err != nil {
			return err
		}
		n.setMembers(next, e.GetIndex())
		if err := n.onLoop(func() { n.raft.ApplyConfChange(cc) }); err != nil {
			return err
		}
		pos.Membership = next.encode()
		n.counters.change.Add(1)
		n.logChange(c, next, e.GetIndex())
	}
	pos.Index, pos.Term = e.GetIndex(), e.GetTerm()
	if !f.isFirstFormat { // its writer moved the clock only with commands
		n.followStamp(&f, pos)
	}
	if _, err := n.cfg.StateMachine.Apply(nil, *pos); err != nil {
		return fmt.Errorf("raftstore: apply change of membership at index %d: %w", pos.Index, err)
	}
	n.setApplied(*pos)
	n.events.publish(Event{Kind: EventMembership, Time: time.Now(), Index: pos.Index})
	n.inDoubt.termApplied(e.GetTerm())
	if n.isOwn(&f) {
		n.inDoubt.applied(f.seq, e.GetIndex(), [][]byte{result.encode()}, &n.counters.commit)
	}
	if next.removed(n.id) {
		n.fail(ErrRemoved)
	}
	return nil
}

func (n *Node) logChange(c change, next membership, index uint64) {
	if c.Op == opRaiseLevel {
		n.log.Info("raftstore: cluster level raised, versions below it no longer start", "clusterLevel", next.Level, "index", index)
		return
	}
	level := slog.LevelInfo
	if c.Op == opRecordDisk { // the cluster's own bookkeeping
		level = slog.LevelDebug
	}
	m, _ := next.member(c.Member.ID)
	n.log.Log(n.ctx, level, "raftstore: membership changed", "change", c.Op, "member", fmt.Sprintf("%x", c.Member.ID),
		"name", cmp.Or(m.Name, c.Member.Name), "index", index)
}
