package quadlet

import (
	"context"
	"errors"
	"maps"

	"github.com/strakeproject/strake/unit"
)

// Usage implements [unit.Meter]. A pod counts with all its containers. If Config.Runner is no Meter, the
// error is [errors.ErrUnsupported].
func (r *Runner) Usage(ctx context.Context) (map[string]unit.Usage, error) {
	meter, ok := r.runner.(unit.Meter)
	if !ok {
		return nil, errors.ErrUnsupported
	}
	services, err := meter.Usage(ctx)
	all := maps.Clone(services)
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, q := range r.units {
		for _, service := range q.services() {
			if u, ok := services[service]; ok && (service == q.Main || q.owns(service)) {
				all[name] = all[name].Add(u)
			}
			delete(all, service)
		}
	}
	return all, err
}
