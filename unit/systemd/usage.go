//go:build linux

package systemd

import (
	"context"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/accounting"
)

// Usage implements [unit.Meter] for the services that have a main process. It needs cgroup v2. Without the
// memory controller, it adds up the resident memory of the processes.
func (r *Runner) Usage(context.Context) (map[string]unit.Usage, error) {
	all, kernel := map[string]unit.Usage{}, accounting.NewReader("/")
	for _, s := range r.states.List() {
		if s.MainPID == 0 {
			continue
		}
		if u, ok := kernel.Service(s.Name, s.MainPID); ok {
			all[s.Name] = u
		}
	}
	return all, nil
}
