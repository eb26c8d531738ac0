package member

import (
	"context"
	"errors"

	"github.com/strakeproject/strake/kv/internal/tree"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/seglog"
)

// Level returns the level of the cluster, see [kv.MaxLevel] and [raftstore.Levels].
func (m *Member) Level() int { return m.node.Level() }

// checkFormats refuses the data of a later version without changing a file. It leaves all other errors
// to the code that opens the member.
func (c *Config) checkFormats(ctx context.Context) error {
	if !hasFiles(c.memberDir()) {
		return nil
	}
	cfg := raftstore.Config{Dir: c.memberDir(), StateMachine: tree.New(tree.Config{CacheBytes: 1 << 20}), Levels: levels{}}
	switch log, err := seglog.Open(ctx, seglog.Config{Dir: c.LogDir, ReadOnly: true}); {
	case err == nil:
		cfg.Log = log
	case errors.Is(err, raftstore.ErrLevel):
		return err
	}
	return raftstore.Check(ctx, cfg)
}
