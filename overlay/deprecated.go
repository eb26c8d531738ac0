package overlay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"time"

	"github.com/strakeproject/strake/kv"
)

// Registry is the lease table of one network. It is safe for concurrent use.
//
// Deprecated: Use [New] to hold a lease, and [ReadLeases] and [Release] to manage leases.
type Registry struct{ table *registry }

// RegistryOptions has four fields of Config, with the same defaults.
//
// Deprecated: Use [Config].
type RegistryOptions struct {
	Prefix string
	TTL    time.Duration
	Rand   func(n int) int
	Logger *slog.Logger
}

// NewRegistry returns the Registry in a store.
//
// Deprecated: Use [New].
func NewRegistry(store kv.Store, o RegistryOptions) *Registry {
	r := openRegistry(store, o.Prefix)
	r.ttl, r.log, r.rand = cmp.Or(o.TTL, 24*time.Hour), cmp.Or(o.Logger, r.log), o.Rand
	if r.rand == nil {
		r.rand = rand.IntN
	}
	return &Registry{r}
}

// Config reads the network config.
//
// Deprecated: Use the argument of Backend in [Config].
func (r *Registry) Config(ctx context.Context) (NetworkConfig, error) {
	c, _, err := r.table.Config(ctx)
	return c, err
}

// Leases reads all leases, ordered by subnet.
//
// Deprecated: Use [ReadLeases].
func (r *Registry) Leases(ctx context.Context) ([]Lease, error) {
	leases, _, err := r.table.Leases(ctx)
	return leases, err
}

// Acquire leases a subnet. It prefers a lease that the host has, and then the previous subnet.
//
// Deprecated: Use [Network.Run].
func (r *Registry) Acquire(ctx context.Context, cfg NetworkConfig, attrs Attributes, previous netip.Prefix) (Lease, error) {
	return r.table.Acquire(ctx, cfg, attrs, previous)
}

// Renew extends a lease. If the lease has changed, it fails with ErrLeaseLost.
//
// Deprecated: Use [Network.Run].
func (r *Registry) Renew(ctx context.Context, l Lease, attrs Attributes) (Lease, error) {
	return r.table.Renew(ctx, l, attrs)
}

// Release removes a lease, unless it is a reservation or does not exist. If the lease has changed, it
// fails with ErrLeaseLost.
//
// Deprecated: Use the function [Release], which also removes reservations.
func (r *Registry) Release(ctx context.Context, l Lease) error {
	if l.Reservation() {
		return nil
	}
	err := Release(ctx, r.table.store, l)
	switch {
	case errors.Is(err, kv.ErrKeyNotFound):
		return nil
	case errors.Is(err, kv.ErrCompareFailed):
		return fmt.Errorf("%w: %w", ErrLeaseLost, err)
	}
	return err
}

// Configure returns the MTU.
//
// Deprecated: Use [Alloc.Sync].
func (a Alloc) Configure(context.Context, Lease) (int, error) { return a.MTU, nil }

// SetPeers does nothing.
//
// Deprecated: Use [Alloc.Sync].
func (Alloc) SetPeers(context.Context, []Lease) error { return nil }

// AddPeer does nothing.
//
// Deprecated: Use [Alloc.Sync].
func (Alloc) AddPeer(context.Context, Lease) error { return nil }

// RemovePeer does nothing.
//
// Deprecated: Use [Alloc.Sync].
func (Alloc) RemovePeer(context.Context, Lease) error { return nil }
