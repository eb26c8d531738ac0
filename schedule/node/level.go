//go:build linux

package node

import (
	"context"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/internal/wait"
)

// awaitBaseLevel is the one gate between this version and those before 0.5.0. It fails only if ctx ends.
//
// Below level.Base, the node runs only its store, and fleet's API answers with status 503. The level rises when all
// machines run 0.5.0 or later. A node knows its level without a quorum, so it waits only in such an old cluster.
func (n *Node) awaitBaseLevel(ctx context.Context) error {
	return wait.Until(ctx, func() error {
		err := level.CheckBase(n.id.Level())
		if err == nil {
			n.setFailure(PartAgent, waitsForStore)
		} else if n.setFailure(PartAgent, err.Error()) {
			n.cfg.Logger.Warn("running only the store until the cluster level rises", "err", err)
		}
		return err
	})
}
