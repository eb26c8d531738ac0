//go:build linux

package copies

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/data/transfer"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// reading is the download of one backup for a restore. It goes on after the loss of files only for a folder, or if a
// user has asked for that.
type reading struct {
	*Keeper
	m          record.Move
	repository Repository
	backup     restic.Snapshot
	whole      restic.Snapshot // the last whole backup up to that one, if there is one
	loss       error           // set by read
}

// destination lets a Filler fill some folder, and watches the room there.
type destination func(ctx context.Context, report func(bytes int64), fill transfer.Filler) error

// beginReading finds the backup of a volume of a group. With isPart it omits the other volumes of that backup.
func (k *Keeper) beginReading(ctx context.Context, m record.Move, g record.VolumeGroup, v unit.Volume, isPart bool) (_ *reading, err error) {
	r := &reading{Keeper: k, m: m}
	if r.repository, _, err = k.repository(ctx); err != nil {
		return nil, err
	}
	m.Volumes = []unit.Volume{v}
	if r.backup, r.whole, err = k.findBackup(ctx, m, g); err != nil {
		return nil, err
	}
	if isPart {
		r.backup = r.backup.Part(transfer.Folder(v.Name))
	}
	if lacks := r.backup.Lacks; len(lacks) > 0 && !r.acceptsLoss() {
		return nil, r.refuse(describeLoss(&restic.LossError{Files: lacks, Count: len(lacks)}))
	}
	return r, nil
}

func (r *reading) acceptsLoss() bool { return r.m.Group.Partial || r.m.Group.Dir != "" }

func (r *reading) refuse(loss error) error {
	other := "To take an earlier backup, repeat fleetctl volume restore with --at TIME"
	if len(r.backup.Lacks) > 0 && r.whole.ID != "" {
		other = "To take the last whole backup, repeat fleetctl volume restore with --at " + r.whole.Time.UTC().Format(time.RFC3339)
	}
	return fmt.Errorf("%w. Nothing has changed. To restore all other files, repeat fleetctl volume restore with --partial. %s", loss, other)
}

// read downloads the backup, and names an accepted loss in the move.
func (r *reading) read(ctx context.Context, to destination, progress func(record.MoveProgress)) error {
	err := download(ctx, r.repository, r.backup, to, progress)
	lost, isLoss := errors.AsType[*restic.LossError](err)
	if !isLoss {
		return err
	}
	for _, file := range lost.Files {
		r.Logger.Warn("failed to restore a file", "group", r.m.Group.ID, "backup", r.backup.ID, "file", file)
	}
	r.loss = describeLoss(lost)
	if !r.acceptsLoss() {
		return r.refuse(r.loss)
	}
	now, err := r.Registry.CurrentMove(ctx, r.m)
	if err != nil {
		return err
	}
	now.Group.Lost = strings.TrimPrefix(now.Group.Lost+", "+nameFiles(lost.Files, lost.Count), ", ")
	return r.Registry.SetMove(ctx, now)
}

// explainLoss returns the result of a restore into a folder.
func explainLoss(m record.Move, loss error) error {
	if loss != nil && !m.Group.Partial {
		return fmt.Errorf("%w. All other files are in %s", loss, m.Group.Dir)
	}
	return nil
}

// download restores a backup. After a *restic.LossError, the destination has all other files.
func download(ctx context.Context, repository Repository, s restic.Snapshot, to destination, progress func(record.MoveProgress)) error {
	var step atomic.Int64 // a restic.Step
	var done int64
	report := func(bytes int64) {
		if bytes > done { // restic says nothing after a successful retry
			step.CompareAndSwap(int64(restic.Retrying), int64(restic.Downloading))
		}
		done = max(done, bytes)
		switch restic.Step(step.Load()) {
		case restic.Downloading:
			progress(record.MoveProgress{Step: stepDownloading, Size: s.Size(), Done: done})
		case restic.Retrying:
			progress(record.MoveProgress{Step: stepRetrying, Size: s.Size(), Done: done})
		case restic.Verifying:
			progress(record.MoveProgress{Step: stepVerifying})
		}
	}
	report(0)
	var loss error
	err := to(ctx, report, func(ctx context.Context, dir string) error {
		err := repository.Restore(ctx, s, dir, func(now restic.Step) { step.Store(int64(now)) })
		if errors.As(err, new(*restic.LossError)) && ctx.Err() == nil {
			loss = err
			return nil
		}
		return err
	})
	if err != nil {
		return err
	}
	return loss
}

// subvolume returns the destination for a new subvolume of the pool.
func (k *Keeper) subvolume(name string) destination {
	return func(ctx context.Context, report func(int64), fill transfer.Filler) error {
		if err := k.locked(ctx, parse(name).group, func() error { return k.Disk.Create(ctx, name) }); err != nil {
			return err
		}
		isStopped := true // by the Guard, which then returns its own error
		err := k.Disk.Guard(ctx, report, func(guarded context.Context) error {
			err := fill(guarded, k.Disk.Path(name))
			isStopped = guarded.Err() != nil
			return err
		})
		switch {
		case err != nil && isStopped && ctx.Err() == nil:
			return noRoomError{err}
		case err != nil:
			return err
		}
		_, err = k.Disk.Version(name) // it flushes
		return err
	}
}
