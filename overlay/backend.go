package overlay

import (
	"context"
	"encoding/json"
	"net/netip"
)

// Backend carries packets to the subnets of other hosts. A peer is such a host. A
// [Network] calls the methods one at a time:
//
//	Prepare -> Sync -> Sync ...   after each change of the leases
//	   ^         |
//	   └─────────┘                every 10 seconds, after Changed, and after an error
//
// Devices and routes must stay when the program ends, so that traffic continues during a
// restart.
type Backend interface {
	// Prepare reads the state of the host again, and creates what does not depend on
	// the leases, for example a device. It returns the data that other hosts need to send
	// packets to this host. If the data has changed, the Network publishes it.
	Prepare(ctx context.Context) (Publication, error)
	// Sync makes the devices and routes of the host match the leases. It removes peers of an
	// earlier run that have no lease any more. It returns the MTU for containers in bytes,
	// or 0 if it cannot configure the subnet of this host. If it fails for one peer, it
	// continues with the others. It must not keep or modify the slice.
	Sync(ctx context.Context, own Lease, peers []Lease) (mtu int, err error)
	// Changed returns a channel that receives a value after another program has changed the
	// network of the host. It may return nil.
	Changed() <-chan struct{}
	// Remove removes the devices and routes. The Network calls it before Close if the network
	// config has changed, and after ErrLeave.
	Remove() error
	// Close ends all goroutines.
	Close() error
}

// Publication is the part of a lease that the backend defines. Other hosts read it.
type Publication struct {
	PublicIP    netip.Addr      // replaces Config.PublicIP if it is valid
	PublicIPv6  netip.Addr      // may be zero
	BackendType string          // may be empty; hosts with different types ignore each other
	BackendData json.RawMessage // JSON; nil if other hosts need only the public IP
}

// Alloc is the backend "alloc". It does nothing, so the host only leases a subnet. MTU is
// the MTU of the interface between the hosts.
type Alloc struct{ MTU int }

var _ Backend = Alloc{}

// Prepare returns an empty Publication.
func (Alloc) Prepare(context.Context) (Publication, error) { return Publication{}, nil }

// Sync returns the MTU of the interface.
func (a Alloc) Sync(context.Context, Lease, []Lease) (int, error) { return a.MTU, nil }

// Changed returns nil.
func (Alloc) Changed() <-chan struct{} { return nil }

// Remove does nothing.
func (Alloc) Remove() error { return nil }

// Close does nothing.
func (Alloc) Close() error { return nil }
