//go:build linux

package process

import (
	"context"
	"maps"
	"slices"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/accounting"
)

// Usage implements [unit.Meter]. It counts the processes in the session of each main process, with their
// resident memory.
func (r *Runner) Usage(context.Context) (map[string]unit.Usage, error) {
	names := map[int]string{}
	for _, s := range r.states.List() {
		if s.MainPID != 0 {
			names[s.MainPID] = s.Name
		}
	}
	if len(names) == 0 {
		return nil, nil
	}
	sessions, err := accounting.NewReader("/").Sessions(slices.Collect(maps.Keys(names)))
	all := map[string]unit.Usage{}
	for id, u := range sessions {
		all[names[id]] = u
	}
	return all, err
}
