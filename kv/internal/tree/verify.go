package tree

import (
	"context"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/kv/internal/state"
	"github.com/strakeproject/strake/raftstore"
)

var _ raftstore.Verifier = (*Tree)(nil)

// Verify reads each block of the checkpoint in dir. The error for damage matches raftstore.ErrCorrupt.
func (t *Tree) Verify(ctx context.Context, dir string) error {
	return t.wrap(t.machine.Verify(ctx, dir))
}

// Failures implements [raftstore.Verifier].
func (t *Tree) Failures() <-chan error { return t.machine.Failures() }

// HashCommand implements [raftstore.Verifier].
func (t *Tree) HashCommand() []byte { return t.machine.HashCommand() }

// BeginHash implements [raftstore.Verifier]. The hash covers all key spaces in the database.
func (t *Tree) BeginHash() func(context.Context) (string, error) { return t.machine.BeginHash() }

// Content leaves out the changelog. Members delete old events at different moments, and the events of
// format 1 lack their time.
func (section) Content(pebble.Reader) (state.ContentRule, error) {
	return func(key, value []byte) ([]byte, bool, error) {
		switch key[0] {
		case tableNode, tableExpiry, tableMember, tableLease, tableAttached:
			return value, true, nil
		}
		return nil, false, nil
	}, nil
}
