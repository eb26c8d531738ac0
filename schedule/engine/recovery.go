package engine

import (
	"context"
	"errors"

	"github.com/strakeproject/strake/schedule/internal/data/datamark"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// startOnOtherData is startOnCopy for a fail-over or a restore. It also restarts the jobs on other machines that the
// data lacks. A Compose job waits for its servers itself, so it restarts at once. Another job restarts when the units
// of the move have had their trial.
func (mv *mover) startOnOtherData(ctx context.Context, m record.Move, w *phaseWatch) (record.Move, error) {
	next, err := mv.startOnCopy(ctx, m, w)
	isFirst := !w.hasAskedJobs
	isTime := isFirst || next.Finished()
	if err != nil || m.Group.Undo != nil || !isTime { // the jobs of an undo have their old files
		return next, err
	}
	units, err := mv.reg.Units(ctx) // the cache may lack the runs that the target has changed
	if err != nil {
		return m, err
	}
	for _, job := range datamark.NewUnits(units).DueElsewhere(m) {
		isDue := next.Finished()
		if job.Profile.Compose.DependsOn != nil {
			isDue = isFirst
		}
		if !isDue {
			continue
		}
		_, err := mv.reg.RequestRestart(ctx, []string{job.Name})
		if err != nil && !errors.Is(err, recordstore.ErrMoveChanged) {
			return m, err
		}
	}
	w.hasAskedJobs = true
	return next, nil
}
