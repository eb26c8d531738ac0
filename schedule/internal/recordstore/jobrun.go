package recordstore

import (
	"context"
	"encoding/json"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/stored"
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
func (r *Registry) SetRun(ctx context.Context, u record.Unit, run record.JobRun) (err error) {
	if err := checkKey(u.Name, run.Machine); err != nil {
		return err
	}
	next := jobRuns{Runs: []record.JobRun{run}}
	for _, old := range u.Runs {
		if old.Hash != run.Hash && len(next.Runs) < maxRuns {
			next.Runs = append(next.Runs, old)
		}
	}
	if key := r.keys.key(unitsDir, u.Name, runsKey); u.Stored.Runs.Index == 0 {
		_, err = r.create(ctx, key, encode(next), 0)
	} else {
		value := kv.KeepUnknownFields(u.Stored.Runs.Value, encode(jobRuns{Runs: u.Runs}), encode(next), "hash")
		_, err = r.compareAndSwap(ctx, key, value, kv.Condition{PrevIndex: u.Stored.Runs.Index}, 0)
	}
	return err
}
