package recordstore

import (
	"context"
	"encoding/json"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// requestTTL ends a batch whose writer has died, and a start request.
const requestTTL = 30 * time.Second

// BeginBatch makes several writes take effect together. Until EndBatch, but at most for 30 seconds, the named
// units are not placed, loaded, started or rolled out. They need not exist yet.
//
// The batch is a key of the first unit, so that a watch delivers it in order with the writes.
func (r *Registry) BeginBatch(ctx context.Context, names []string) error {
	if err := checkBatch(names); err != nil {
		return err
	}
	_, err := r.set(ctx, r.keys.key(unitsDir, names[0], batchKey), encode(names), requestTTL)
	return err
}

// EndBatch ends the batch with the same names.
func (r *Registry) EndBatch(ctx context.Context, names []string) error {
	if err := checkBatch(names); err != nil {
		return err
	}
	err := r.compareAndDelete(ctx, r.keys.key(unitsDir, names[0], batchKey), kv.Condition{PrevValue: encode(names)})
	if conditionFailed(err) {
		return nil
	}
	return err
}

func checkBatch(names []string) error {
	if len(names) == 0 {
		return invalid.Errorf("a hold needs a unit")
	}
	return checkDesiredState(names[0], record.Inactive)
}

// batches has the units of each batch, by the unit whose key names them.
type batches map[string]nameSet

func (b batches) set(p path, n *kv.Node) {
	if p.field != batchKey && p.field != "" {
		return
	}
	delete(b, p.name)
	var names []string
	if n != nil && json.Unmarshal([]byte(n.Value), &names) == nil {
		b[p.name] = nameSet{}
		for _, name := range names {
			b[p.name].add(name)
		}
	}
}

func (b batches) has(name string) bool {
	for _, names := range b {
		if _, ok := names[name]; ok {
			return true
		}
	}
	return false
}

// RequestStart asks the agents to start a launched unit where it has stopped or failed. A job that has
// finished does not run again, but a Compose service does. A unit that is only loaded gets the current values of its secrets.
func (r *Registry) RequestStart(ctx context.Context, name string) error {
	if err := unit.CheckName(name); err != nil {
		return &record.InvalidError{Err: err}
	}
	if err := r.checkExists(ctx, name); err != nil {
		return err
	}
	_, err := r.set(ctx, r.keys.key(unitsDir, name, startKey), "requested", requestTTL)
	return err
}
