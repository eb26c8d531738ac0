package registry

import (
	"context"
	"time"

	"github.com/strakeproject/strake/schedule"
)

// Options is an old name.
//
// Deprecated: Use [Config].
type Options = Config

// View is an old name.
//
// Deprecated: Use [Cache].
type View = Cache

// Presence is an old name.
//
// Deprecated: Use [Registration].
type Presence = Registration

// RebalanceOrder is an old name.
//
// Deprecated: Use [RebalanceRequest].
type RebalanceOrder = RebalanceRequest

// ErrRebalancing is an old name.
//
// Deprecated: Use [ErrRebalancePending].
var ErrRebalancing = ErrRebalancePending

// Take is an old name.
//
// Deprecated: Use [Cache.TakeChanges].
func (c *Cache) Take() Changes {
	return c.TakeChanges()
}

// Beat is an old name.
//
// Deprecated: Use [Registration.Heartbeat].
func (reg *Registration) Beat(ctx context.Context) error {
	return reg.Heartbeat(ctx)
}

// AwaitVacancy is an old name.
//
// Deprecated: Use [Registry.WaitForNoLeader].
func (r *Registry) AwaitVacancy(ctx context.Context) error {
	return r.WaitForNoLeader(ctx)
}

// SetTarget is an old name.
//
// Deprecated: Use [Registry.SetDesiredState].
func (r *Registry) SetTarget(ctx context.Context, name string, target State) error {
	return r.SetDesiredState(ctx, name, target)
}

// GivePorts is an old name.
//
// Deprecated: Use [Registry.SetPorts].
func (r *Registry) GivePorts(ctx context.Context, unit, machine string, ports []uint16) error {
	return r.SetPorts(ctx, unit, machine, ports)
}

// TakePorts is an old name.
//
// Deprecated: Use [Registry.RemovePorts].
func (r *Registry) TakePorts(ctx context.Context, unit, machine string) error {
	return r.RemovePorts(ctx, unit, machine)
}

// Launch is an old name.
//
// Deprecated: Use [Registry.SetLaunched].
func (r *Registry) Launch(ctx context.Context, unit, machine string, ttl time.Duration) error {
	return r.SetLaunched(ctx, unit, machine, ttl)
}

// RefreshLaunch is an old name.
//
// Deprecated: Use [Registry.RefreshLaunched].
func (r *Registry) RefreshLaunch(ctx context.Context, unit string, ttl time.Duration) error {
	return r.RefreshLaunched(ctx, unit, ttl)
}

// Unlaunch is an old name.
//
// Deprecated: Use [Registry.ClearLaunched].
func (r *Registry) Unlaunch(ctx context.Context, unit, machine string) error {
	return r.ClearLaunched(ctx, unit, machine)
}

// OrderRebalance is an old name.
//
// Deprecated: Use [Registry.RequestRebalance].
func (r *Registry) OrderRebalance(ctx context.Context, req schedule.Rebalance) error {
	return r.RequestRebalance(ctx, req)
}

// Rebalancing is an old name.
//
// Deprecated: Use [Registry.RebalancePending].
func (r *Registry) Rebalancing(ctx context.Context) (bool, error) {
	return r.RebalancePending(ctx)
}

// UnitStates reads the states of one unit, sorted by machine. An empty name is an error.
//
// Deprecated: Use [Registry.States].
func (r *Registry) UnitStates(ctx context.Context, name string) ([]UnitState, error) {
	if err := checkSegment("unit name", name); err != nil {
		return nil, err
	}
	return r.States(ctx, name)
}
