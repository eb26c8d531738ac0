package recordstore

import (
	"context"
	"time"
)

// SetLaunched is Registration.SetLaunched for a machine without a registration.
func (r *Registry) SetLaunched(ctx context.Context, unit, machine string, ttl time.Duration) error {
	return r.setLaunched(ctx, unit, machine, lifetime{ttl: ttl})
}

// RefreshState extends the TTL of a published state, as Registration.Refresh does in a store without leases.
func (r *Registry) RefreshState(ctx context.Context, unit, machine string, ttl time.Duration) error {
	return r.refresh(ctx, r.keys.state(unit, machine), ttl)
}
