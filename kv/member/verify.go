package member

import (
	"context"
	"errors"
	"fmt"

	"github.com/strakeproject/strake/kv/internal/stored"
	"github.com/strakeproject/strake/raftstore"
)

// Verify reads all files of this member now, as it does by itself after Open and once in each
// Config.VerifyInterval. If Verify finds damage, the member ends, and the error matches raftstore.ErrCorrupt.
func (m *Member) Verify(ctx context.Context) error { return m.node.Verify(ctx) }

// Integrity returns the results of the last Verify, and of the last comparison with the other members.
func (m *Member) Integrity() raftstore.Integrity { return m.node.Integrity() }

// readError makes a client try another member after a read has met damage. This member is about to end.
func readError(err error) error {
	if stored.IsDamage(err) {
		return storeError(errors.Join(raftstore.ErrStopped, raftstore.ErrCorrupt))
	}
	return err
}

// verifyCopy reads all of the state of a member that is not running.
func (c *Config) verifyCopy(ctx context.Context) error {
	dir, err := raftstore.StateDir(c.memberDir())
	if err != nil {
		return err
	}
	machine, _ := c.newState(nil)
	if err := machine.Verify(ctx, dir); err != nil {
		return fmt.Errorf("read the copy: %w", err)
	}
	return nil
}
