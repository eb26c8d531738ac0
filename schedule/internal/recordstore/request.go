package recordstore

import (
	"context"
	"encoding/json"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/invalid"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// requestTTL ends a hold whose writer has died, and a start request.
const requestTTL = 30 * time.Second

// Hold makes several writes take effect together. Until Release, but at most for 30 seconds, the named
// units are not placed, loaded, started or rolled out. They need not exist yet.
//
// The hold is a key of the first unit, so that a watch delivers it in order with the writes.
func (r *Registry) Hold(ctx context.Context, names []string) error {
	if err := checkHold(names); err != nil {
		return err
	}
	_, err := r.set(ctx, r.keys.key(unitsDir, names[0], holdKey), encode(names), requestTTL)
	return err
}

// Release ends the Hold with the same names.
func (r *Registry) Release(ctx context.Context, names []string) error {
	if err := checkHold(names); err != nil {
		return err
	}
	err := r.compareAndDelete(ctx, r.keys.key(unitsDir, names[0], holdKey), kv.Condition{PrevValue: encode(names)})
	if conditionFailed(err) {
		return nil
	}
	return err
}

func checkHold(names []string) error {
	if len(names) == 0 {
		return invalid.Errorf("a hold needs a unit")
	}
	return checkDesiredState(names[0], record.Inactive)
}

// holds has the held units by the unit whose key names them.
type holds map[string]nameSet

func (h holds) set(p path, n *kv.Node) {
	if p.field != holdKey && p.field != "" {
		return
	}
	delete(h, p.name)
	var names []string
	if n != nil && json.Unmarshal([]byte(n.Value), &names) == nil {
		h[p.name] = nameSet{}
		for _, name := range names {
			h[p.name].add(name)
		}
	}
}

func (h holds) has(name string) bool {
	for _, names := range h {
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
