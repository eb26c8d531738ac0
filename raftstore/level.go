package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// Levels lets a program add commands without splitting a cluster that runs several versions of it.
// Give each version that adds commands or formats the next level. A program without Levels has level 0.
//
// The cluster has one level, which never falls:
//
//  1. While it is below the leader's MaxLevel, the leader asks all members and learners for theirs.
//     The answers are not stored, because a member may go back to an older version.
//  2. If all support a higher level, and no Config.HoldLevel objects, the leader appends a change of
//     membership that raises the level. It does not wait for a founder that has never run: like a
//     member that joins later, that one must support the level.
//  3. Each member writes the level to its identity file before it applies that change. From then on,
//     a version below the level refuses the directory and its backups, and cannot join.
//
// A new cluster takes its level before it records that any founder has run, so it needs no more than a
// majority for that. In the moment before, retry after ErrLevel, or watch [Node.Level].
//
// Propose refuses a command above the cluster's level. A member that finds an unknown command in the
// log stops with ErrLevel instead of skipping the command.
//
// Both methods are called concurrently, and their results must depend on nothing but the argument.
type Levels interface {
	// MaxLevel returns the highest level that this version supports.
	MaxLevel() int
	// CommandLevel returns the lowest level at which all versions apply the command alike. It
	// returns an error if this version does not know the command.
	CommandLevel(cmd []byte) (int, error)
}

// MemberLevel tells whether a member keeps the cluster's level from rising.
type MemberLevel struct {
	ID uint64 `json:"-"`
	// Max is the MaxLevel of the member. It is 0 if the member does not respond.
	Max int
	// Hold is the error of its Config.HoldLevel, or of the request to the member. It is usually "".
	Hold string `json:",omitempty"`
}

const silent = "it does not respond"

// Level returns the level of the cluster, as far as this member has applied the log.
func (n *Node) Level() int { return n.membership().Level }

// MemberLevels asks each member for its level, and returns the answers ordered by id. It waits for at
// most one election timeout.
func (n *Node) MemberLevels(ctx context.Context) []MemberLevel {
	members := n.membership().Members
	all := make([]MemberLevel, len(members))
	var asking sync.WaitGroup
	for i, m := range members {
		asking.Go(func() { all[i] = n.askLevel(ctx, m.ID) })
	}
	asking.Wait()
	return all
}

func (n *Node) askLevel(ctx context.Context, id uint64) MemberLevel {
	if id == n.id {
		return n.ownLevel()
	}
	ctx, cancel := context.WithTimeout(ctx, n.electionTimeout())
	defer cancel()
	l := MemberLevel{ID: id}
	switch outs, err := n.cfg.Transport.Forward(ctx, id, [][]byte{{byte(callLevel)}}); {
	case err == nil && len(outs) == 1 && errors.Is(outs[0].Err, ErrDropped):
		// A version without levels drops the request.
	case err != nil || len(outs) != 1 || json.Unmarshal(outs[0].Result, &l) != nil:
		l.Hold = silent
	}
	return l
}

func (n *Node) ownLevel() MemberLevel {
	l := MemberLevel{ID: n.id, Max: n.cfg.maxLevel()}
	switch {
	case l.Max <= n.Level():
	case !n.rollbackUntil.IsZero() && n.cfg.Now().Before(n.rollbackUntil):
		l.Hold = "it may go back to its previous version until " + n.rollbackUntil.Format(time.RFC3339)
	case n.cfg.HoldLevel != nil:
		if err := n.cfg.HoldLevel(); err != nil {
			l.Hold = err.Error()
		}
	}
	return l
}

// runLevel tries to raise the level while this member leads. It ends at this member's MaxLevel.
func (n *Node) runLevel() {
	var logged MemberLevel
	for tick := time.Tick(n.electionTimeout()); n.Level() < n.cfg.maxLevel(); {
		if s := n.Status(); s.Role == Leader && n.lead.ready.Load() == s.Term { // so that its membership is current
			l := n.raiseLevel()
			n.levelIsHeld.Store(l.ID != 0)
			if l.ID != 0 && l != logged && n.ctx.Err() == nil {
				logged = l
				n.log.Info("raftstore: a member holds the cluster level back", "clusterLevel", n.Level(),
					"member", fmt.Sprintf("%x", l.ID), "supports", l.Max, "hold", l.Hold)
			}
		}
		select {
		case <-n.ctx.Done():
			return
		case <-tick:
		case <-n.levelDue:
		}
	}
}

// awaitsFirstLevel reports whether the cluster is new, and may still take its level without silent members.
func (n *Node) awaitsFirstLevel() bool {
	ms := n.membership()
	hasRun := func(m Member) bool { return m.Storage != 0 }
	return ms.Level == 0 && n.cfg.maxLevel() > 0 && !n.levelIsHeld.Load() && !slices.ContainsFunc(ms.Members, hasRun)
}

// raiseLevel proposes the highest level that all members support, or returns a member that objects.
func (n *Node) raiseLevel() (objects MemberLevel) {
	c := change{Op: opRaiseLevel, Level: n.cfg.maxLevel()}
	for _, l := range n.MemberLevels(n.ctx) {
		c.Asked = append(c.Asked, l.ID)
		if m, _ := n.membership().member(l.ID); l.Hold == silent && !m.Learner && m.Storage == 0 {
			continue // a founder that has never run
		}
		if l.Hold != "" || l.Max <= n.Level() {
			return l
		}
		c.Level = min(c.Level, l.Max)
	}
	ctx, cancel := context.WithTimeout(n.ctx, n.electionTimeout()) // the answers must be recent
	defer cancel()
	if _, err := n.changeMembership(ctx, c); err != nil {
		n.log.Debug("raftstore: failed to raise the cluster level, retrying", "err", err)
	}
	return MemberLevel{}
}

// withLevel applies opRaiseLevel.
func (ms membership) withLevel(c change) (membership, error) {
	for _, m := range ms.Members {
		if !slices.Contains(c.Asked, m.ID) {
			return ms, fmt.Errorf("member %x was not asked for its level", m.ID)
		}
	}
	ms.Level = max(ms.Level, c.Level)
	return ms, nil
}

// markLevel writes a level to the identity file, if the file has a lower one. Call it before the
// state reaches the level, on the apply goroutine.
func (n *Node) markLevel(level int) error {
	if level <= n.identity.Level {
		return nil
	}
	n.identity.Level = level
	return n.identity.store(&n.cfg)
}

func (c *Config) maxLevel() int {
	if c.Levels == nil {
		return 0
	}
	return c.Levels.MaxLevel()
}

// checkLevel returns ErrLevel if this version is too old for data of the given level.
func (c *Config) checkLevel(what string, level int) error {
	if level <= c.maxLevel() {
		return nil
	}
	return tooNew("%s has level %d, this program supports %d", what, level, c.maxLevel())
}

// tooNew returns the error for data of a later version. It matches ErrLevel and ErrMismatch.
func tooNew(format string, args ...any) error {
	return detailed{errors.Join(ErrLevel, ErrMismatch), fmt.Sprintf(format, args...) + ": install the later version that wrote it"}
}

// checkCommand returns ErrLevel unless all members understand the command.
func (n *Node) checkCommand(cmd []byte) error {
	if n.cfg.Levels == nil {
		return nil
	}
	switch level, err := n.cfg.Levels.CommandLevel(cmd); {
	case err != nil:
		return fmt.Errorf("%w: %w", ErrLevel, err)
	case level > n.Level():
		return fmt.Errorf("%w: the command needs level %d, the cluster has %d until all members support more", ErrLevel, level, n.Level())
	}
	return nil
}
