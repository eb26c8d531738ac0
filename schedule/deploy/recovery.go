package deploy

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
)

var (
	// ErrRisky means that RecoverOptions.Accept has not accepted the plan. Nothing has changed.
	ErrRisky = errors.New("the risks of the recovery are not accepted")
	// ErrNoBackup means that a volume without backups is only on a lost machine. A retry does not help.
	ErrNoBackup = errkind.NotFound(errors.New("the volume has no backup"))
)

// VolumeRecovery is a fail-over or a restore of the group of one volume.
type VolumeRecovery struct {
	// Volume is the record from before the recovery. Without a record, only Name and Machine are set.
	Volume record.Volume
	// Move is the plan with its Risks, or the result after a success.
	Move record.Move
	// Intact is true if [RestoreAll] has left the group alone, because its machine has the data.
	Intact bool
	// Newer are the units that have had a rollout since the restored data was saved. They may repeat the damage.
	// NewerErr is set if the cluster cannot tell.
	Newer    []string
	NewerErr error
}

// RecoverOptions control a recovery. The zero value accepts no risk.
type RecoverOptions struct {
	// Accept decides about each plan that replaces data, also about one without Risks.
	Accept func(plan VolumeRecovery) bool
	// Report gets the progress. Default: no reports.
	Report func(step string)
}

func (o RecoverOptions) accepts(plan VolumeRecovery) bool {
	if o.Accept == nil {
		return len(plan.Move.Risks) == 0
	}
	return o.Accept(plan)
}

// Recover plans a fail-over or a restore, asks o.Accept unless q.Dir is set, and carries it out on the planned
// machine. q.From may be empty if only one machine has the volume. With q.DryRun it only plans.
// Apart from [ErrRisky], the errors are those of [api.Client.RecoverVolume].
func Recover(ctx context.Context, c *api.Client, q record.Recovery, o RecoverOptions) (VolumeRecovery, error) {
	r := VolumeRecovery{Volume: record.Volume{Name: q.Volume, Machine: q.From}}
	volumes, err := c.Volumes(ctx)
	if err != nil {
		return r, err
	}
	q.From = cmp.Or(q.From, onlyMachineOf(q.Volume, volumes))
	for _, v := range volumes {
		if v.Name == q.Volume && v.Machine == q.From {
			r.Volume = v
		}
	}
	dry := q
	dry.DryRun = true
	r.Move, err = c.RecoverVolume(ctx, dry, nil)
	if err != nil || q.DryRun {
		return r, err
	}
	if q.Dir == "" && !o.accepts(r) {
		return r, ErrRisky
	}
	q.To = r.Move.To
	done, err := c.RecoverVolume(ctx, q, o.Report)
	if err != nil {
		return r, err
	}
	if done.Batch != "" { // else a later move has replaced the record
		r.Move = done
	}
	if q.Cause == record.MoveRestore && q.Dir == "" && !q.Undo {
		r.Newer, r.NewerErr = newerUnits(ctx, c, r.Move)
	}
	return r, nil
}

// RestoreAll calls [Recover] for the volumes whose machine or pool is lost, with the last backup up to a time. The
// zero time means the latest backup. The work happens while the caller iterates, and goes on after an error.
//
// It yields one result for the volumes that are restored together, and at the end [ErrNoBackup] for each lost volume
// that is left. If it cannot read the cluster, it yields only that error, without a Volume.
func RestoreAll(ctx context.Context, c *api.Client, at time.Time, o RecoverOptions) iter.Seq2[VolumeRecovery, error] {
	return func(yield func(VolumeRecovery, error) bool) {
		groups, errGroups := c.VolumeGroups(ctx)
		volumes, errVolumes := c.Volumes(ctx)
		status, errStatus := c.Status(ctx)
		overview, errOverview := c.Overview(ctx)
		if err := cmp.Or(errStatus, errGroups, errVolumes, errOverview); err != nil {
			yield(VolumeRecovery{}, err)
			return
		}
		var unsaved []record.Volume
		var tried, done []record.Move
		isIn := func(moves []record.Move, v record.Volume) bool {
			return slices.ContainsFunc(moves, func(m record.Move) bool { return m.From == v.Machine && m.From != m.To && m.Takes(v.Name) })
		}
		for _, v := range volumes {
			_, isUp := status.Machines[v.Machine]
			_, binds := v.Place()
			g := groups.Of(v.Name, v.Machine)
			isLost := binds && !isUp
			isSavedInPlace := v.Backup.ID != "" && layout.CoverageOf(v, groups, overview.Unit) == layout.CoveredInPlace
			r := VolumeRecovery{Volume: v}
			var err error
			switch {
			case v.Forgotten, g.ID == "" && !isLost:
				continue
			case g.ID == "" && !isSavedInPlace:
				unsaved = append(unsaved, v)
				continue
			case isIn(tried, v), g.ID != "" && g.Volumes[0].Name != v.Name: // the first volume stands for its group
				continue
			case isUp && g.Fault == "":
				r.Intact = true
			default:
				q := record.Recovery{Cause: record.MoveRestore, Volume: v.Name, From: v.Machine}
				q.At = at
				r, err = Recover(ctx, c, q, o)
				tried = append(tried, r.Move)
				if err == nil {
					done = append(done, r.Move)
				}
			}
			if !yield(r, err) {
				return
			}
		}
		for _, v := range unsaved {
			if !isIn(done, v) && !yield(VolumeRecovery{Volume: v}, ErrNoBackup) {
				return
			}
		}
	}
}

// onlyMachineOf returns the ID of the machine with a volume, or "" if there are none or several.
func onlyMachineOf(name string, volumes []record.Volume) string {
	isOther := func(v record.Volume) bool { return v.Name != name || v.Forgotten }
	if found := slices.DeleteFunc(slices.Clone(volumes), isOther); len(found) == 1 {
		return found[0].Machine
	}
	return ""
}

func newerUnits(ctx context.Context, c *api.Client, restore record.Move) (names []string, err error) {
	events, err := c.Events(ctx, restore.Group.Time)
	for _, name := range restore.Units {
		isRollout := func(e record.Event) bool { return e.Kind == record.EventRollout && e.Unit == name && !e.Problem }
		if slices.ContainsFunc(events, isRollout) {
			names = append(names, name)
		}
	}
	return names, err
}
