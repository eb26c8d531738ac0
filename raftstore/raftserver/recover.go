package raftserver

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/strakeproject/strake/raftstore"
)

// Restore makes a new cluster of one member from the output of [raftstore.Node.Backup]. cfg.Dir must have no member.
// Then open that member with a new state machine, and let the others join with empty directories.
//
// It uses Dir, URL, StateMachine and the files for TLS, and closes the state machine. It refuses a cfg.Initial with
// several members, because each restore makes a cluster of its own.
func Restore(ctx context.Context, backup io.Reader, cfg Config) error {
	raft, err := cfg.offline(ctx, false)
	if err != nil {
		return err
	}
	return raftstore.Restore(ctx, backup, raft)
}

// Recover makes the member in cfg.Dir the only one of a new cluster, after the loss of the majority. The member must not
// run. The lost members never come back: let new ones join. [raftstore.Recover] says which commands stay.
//
// It uses the same fields as [Restore], and closes the state machine.
func Recover(ctx context.Context, cfg Config) error {
	raft, err := cfg.offline(ctx, true)
	if err != nil {
		return err
	}
	return raftstore.Recover(ctx, raft)
}

// offline returns the settings for work on a directory. After an error the state machine is closed.
func (c Config) offline(ctx context.Context, needsMember bool) (raft raftstore.Config, err error) {
	hasMember, err := raftstore.HasMember(c.Dir)
	switch {
	case err != nil:
	case c.URL == "":
		err = errors.New("Config.URL is required")
	case needsMember && !hasMember:
		err = fmt.Errorf("%s has no member", c.Dir)
	case !needsMember && len(c.Initial) > 1:
		err = errors.New("each restore makes a cluster of its own: restore one member without Config.Initial, and open the others with Config.Join")
	default:
		raft, err = c.raft()
	}
	if err == nil {
		raft.Log, err = c.openLog(ctx)
	}
	if err != nil && c.StateMachine != nil {
		err = errors.Join(err, c.StateMachine.Close())
	}
	if err != nil {
		return raft, fmt.Errorf("raftserver: %w", err)
	}
	return raft, nil
}
