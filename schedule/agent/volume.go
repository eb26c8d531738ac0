package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/registry"
)

// Copier brings the volumes of a move to this machine. Package fleet has one.
type Copier interface {
	// Copy only checks that a copy is possible while the move is preparing. While it is copying, Copy returns
	// nil when all volumes are verified, on disk and in place. It calls report on the caller's goroutine.
	Copy(ctx context.Context, m registry.Move, report func(registry.MoveProgress)) error
}

// progressInterval is the time between two writes of Move.Progress.
const progressInterval = 2 * time.Second

// copyVolumes does the part of a task that is about data, and returns the move with its result.
func (r *reconciler) copyVolumes(ctx context.Context, m registry.Move) registry.Move {
	failure, progress, written := errors.New("the target cannot copy volumes: that needs the mutual TLS of strake"), m.Progress, time.Now()
	copier := r.copier
	if m.Group.ID != "" {
		copier = r.pooling.pool
	}
	if copier != nil {
		failure = copier.Copy(ctx, m, func(p registry.MoveProgress) {
			if progress = p; time.Since(written) < progressInterval {
				return
			}
			if now, err := r.registry.CurrentMove(ctx, m); err == nil {
				now.Progress = p
				_ = r.registry.SetMove(ctx, now) // the next report makes up for it
			}
			written = time.Now()
		})
	}
	if failure == nil && m.Phase == registry.MoveCopying {
		failure = r.data.markCopies(ctx, m)
	}
	if m.Progress = progress; failure != nil {
		m.Message = failure.Error()
	}
	return m
}

// hasLeftCopies reports whether a move may have taken volumes from this machine, and no move is bringing some back.
func (r *reconciler) hasLeftCopies(m registry.Move) bool {
	return m.Cause == registry.MoveVolume && m.From == r.machine.ID && (m.Phase == registry.MoveStarting || m.Finished()) &&
		!slices.ContainsFunc(r.moves, func(o registry.Move) bool { return o.Cause == m.Cause && o.To == m.From && !o.Finished() })
}

// checkUnlocked keeps a unit from writing data that is being copied, also if the unit is newer than the
// move. Call it before reading the records of the volumes: they change before the move ends.
func (r *reconciler) checkUnlocked(ctx context.Context, u desiredUnit) error {
	moves, err := r.registry.Moves(ctx)
	for _, m := range moves {
		for _, v := range u.Profile.Volumes {
			if !v.ReadOnly && m.Locks(v.Name, r.machine.ID) {
				return fmt.Errorf("volume %s is moving", v.Name)
			}
		}
	}
	return err
}
