package recordstore

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/data/datamark"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
)

// maxRuns is the number of unit files whose last run the registry keeps. A rollback must not repeat a run.
const maxRuns = 20

// jobRuns is the value of a unit's key "runs". It is immutable.
type jobRuns struct {
	Runs []record.JobRun `json:"runs"` // one for each unit file, latest first

	key stored.Key
}

func decodeRuns(n *kv.Node) (v jobRuns) {
	if n == nil {
		return v
	}
	if json.Unmarshal([]byte(n.Value), &v) != nil {
		v.Runs = nil
	}
	v.key = keyOf(n)
	return v
}

// since drops the runs of a destroyed unit with the same name.
func (v jobRuns) since(created uint64) []record.JobRun {
	if v.key.Index < created {
		return nil
	}
	return v.Runs
}

// requestRetry lets the launch of a job with Once=yes repeat a failed run, as a start request does for a launched one.
func (r *Registry) requestRetry(ctx context.Context, name string) error {
	if hasRun, err := r.exists(ctx, r.keys.key(unitsDir, name, runsKey)); !hasRun {
		return err
	}
	u, err := r.Unit(ctx, name)
	if err != nil || !u.Options.Once || u.DesiredState == record.Launched {
		return err
	}
	return r.RequestStart(ctx, name)
}

// SetRun stores a run of a unit that the caller has just read. It fails if another run was stored since.
func (r *Registry) SetRun(ctx context.Context, u record.Unit, run record.JobRun) error {
	if err := checkKey(u.Name, run.Machine); err != nil {
		return err
	}
	next := jobRuns{Runs: []record.JobRun{run}}
	for _, old := range u.Runs {
		if old.Hash != run.Hash && len(next.Runs) < maxRuns {
			next.Runs = append(next.Runs, old)
		}
	}
	return r.setRuns(ctx, u, next)
}

func (r *Registry) setRuns(ctx context.Context, u record.Unit, next jobRuns) (err error) {
	if key := r.keys.key(unitsDir, u.Name, runsKey); u.Stored.Runs.Index == 0 {
		_, err = r.create(ctx, key, encode(next), 0)
	} else {
		value := level.KeepUnknownFields(u.Stored.Runs.Value, encode(jobRuns{Runs: u.Runs}), encode(next), "hash")
		_, err = r.compareAndSwap(ctx, key, value, kv.Condition{PrevIndex: u.Stored.Runs.Index}, 0)
	}
	return err
}

// AdjustRuns completes what [record.Unit.IsSuperseded] reads, once the units of the present release have been sent:
//
//   - A job that goes back is superseded, also if its own runs do not tell that. The later release may have had another
//     unit in its place, or the file may name its images anew.
//   - A Compose service runs again if an update gives it an earlier file.
func (r *Registry) AdjustRuns(ctx context.Context, h release.History, units []record.Unit) error {
	e := h.Present()
	later := h.LaterOnData()
	var previous release.Content
	if later != 0 {
		var err error
		if previous, err = r.Content(ctx, h.Numbered(e.Number-1)); err != nil {
			return err
		}
	}
	steps := map[string]release.Step{}
	for _, s := range e.Work.Steps {
		steps[s.Unit] = s
	}
	for _, job := range units {
		s := steps[job.Name]
		isLeftOut := previous.Member(job.Name).Name == ""
		isEarlier := s.IsNewFile || isLeftOut
		var err error
		switch {
		case !datamark.IsJob(job):
		case later != 0 && isEarlier:
			err = r.supersede(ctx, job, later, isLeftOut)
		case !e.Cause.GoesBack() && s.IsNewFile && !job.Options.Once:
			err = r.dropSupersededRun(ctx, job, s)
		}
		if err = ignoreMissingUnit(err); err != nil {
			return err
		}
	}
	return nil
}

// supersede lets the file of a job count as done. A success needs that only if the later release has left the unit out:
// otherwise the runs tell whether a later file has begun.
func (r *Registry) supersede(ctx context.Context, job record.Unit, later int, isLeftOut bool) error {
	u, err := r.Unit(ctx, job.Name)
	if err != nil {
		return err
	}
	run := u.RunOf(job.Hash)
	hasSucceeded := run.Result == record.JobSucceeded
	hasSucceededBefore := run.Result == record.JobReleased && !job.Options.Once
	switch {
	case !hasSucceeded && !job.Profile.Oneshot: // it may be a server
		return nil
	case isLeftOut:
	case hasSucceeded, hasSucceededBefore:
		return nil
	}
	run.Hash = job.Hash.String()
	run.Result = record.JobSucceeded
	run.SupersededBy = later
	runs := slices.Clone(u.Runs)
	if at := slices.IndexFunc(runs, func(old record.JobRun) bool { return old.Hash == run.Hash }); at >= 0 {
		runs[at] = run
	} else {
		runs = append(runs[:min(len(runs), maxRuns-1)], run)
	}
	return r.setRuns(ctx, u, jobRuns{Runs: runs})
}

func (r *Registry) dropSupersededRun(ctx context.Context, job record.Unit, s release.Step) error {
	u, err := r.Unit(ctx, job.Name)
	job.Runs = u.Runs
	keepsItsFile := s.Verb == record.Replace && u.Hash == job.Hash // the step only ends the rollout of another one
	if err != nil || keepsItsFile || !job.IsSuperseded() {
		return err
	}
	others := slices.DeleteFunc(slices.Clone(u.Runs), func(run record.JobRun) bool { return run.Hash == job.Hash.String() })
	return r.setRuns(ctx, u, jobRuns{Runs: others})
}

// ReleaseJobs comes before RecordVolumes. It lets the superseded Compose services run whose data is about to begin
// empty with that unit, as after ForgetVolume. The new volume of a rollout does not count: the old one may come back.
func (r *Registry) ReleaseJobs(ctx context.Context, l *layout.Layout, name string) (err error) {
	hasData := func(volume string) bool {
		return slices.ContainsFunc(l.VolumesByName[volume], func(c record.Volume) bool { return !c.Forgotten })
	}
	m := l.Members[name]
	if m == nil || m.RollingOut() {
		return nil
	}
	written := release.WrittenData(m.Unit)
	if len(written) == 0 || slices.ContainsFunc(written, hasData) {
		return nil
	}
	for _, job := range l.Sorted {
		if len(job.Runs) == 0 || job.Options.Once || !job.IsSuperseded() {
			continue
		}
		data := datamark.NewUnits(unitsOf(l)).DataOf(job.Unit)
		usesTheUnit := slices.ContainsFunc(data, func(volume string) bool { return slices.Contains(written, volume) })
		if usesTheUnit && !slices.ContainsFunc(data, hasData) {
			released := record.JobRun{Machine: job.Machine, Hash: job.Hash.String(), Result: record.JobReleased}
			err = errors.Join(err, about("runs of unit "+job.Name, r.setRuns(ctx, job.Unit, jobRuns{Runs: []record.JobRun{released}})))
		}
	}
	return err
}

func unitsOf(l *layout.Layout) (units []record.Unit) {
	for _, u := range l.Sorted {
		units = append(units, u.Unit)
	}
	return units
}

// SettleRuns gives the jobs the runs that the data of a recovery has, see record.Mark. The units of the move must not
// have started on that data. SwitchVolumes does this itself, except for volumes outside the pool that stay on their machine.
func (r *Registry) SettleRuns(ctx context.Context, m record.Move) error {
	units, err := r.Units(ctx)
	if err != nil {
		return err
	}
	return r.settleRuns(ctx, units, m, datamark.IsJob)
}

// settleBeforeSwitch takes the units from a layout that is older than the switch. So the writes of a frozen engine
// fail if a job has run since.
func (r *Registry) settleBeforeSwitch(ctx context.Context, l *layout.Layout, m record.Move) error {
	if _, err := r.CurrentMove(ctx, m); err != nil {
		return err
	}
	return r.settleRuns(ctx, unitsOf(l), m, datamark.IsJob)
}

func (r *Registry) settleRuns(ctx context.Context, units []record.Unit, m record.Move, isSelected func(record.Unit) bool) (err error) {
	linked := datamark.NewUnits(units)
	for _, u := range units {
		if !isSelected(u) {
			continue
		}
		runs := linked.Runs(u, m)
		runs = runs[:min(len(runs), maxRuns)]
		if !slices.Equal(runs, u.Runs) {
			err = errors.Join(err, about("runs of unit "+u.Name, r.setRuns(ctx, u, jobRuns{Runs: runs})))
		}
	}
	return err
}
