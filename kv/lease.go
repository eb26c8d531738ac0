package kv

import (
	"context"
	"strconv"
	"time"
)

// Leaser is a Store with leases. A lease is one TTL for many files, and its renewals write nothing to
// a disk. kv/member, kv/client and kv/memory implement it.
//
//	lease, err := store.Grant(ctx, 10*time.Second)
//	_, err = store.Set(ctx, "/services/web/m1", "10.0.0.1:80", kv.SetOptions{Lease: lease.ID})
//	lease, err = store.KeepAlive(ctx, lease.ID) // every few seconds
//
// A lease never expires early. If Grant or KeepAlive is called at the time t and succeeds, the lease
// lasts until t plus its TTL, unless a client revokes it. This holds through elections, partitions and
// jumps of any wall clock, and needs only clocks that run at about the same rate. So measure from the
// call, not from its return. A lease may expire late: each new leader gives all leases their full TTL.
//
// Readers see a file of a lease as a file with the lease's TTL. When the lease ends, the store removes
// each file with [ActionExpire]. A later write without the lease detaches the file.
type Leaser interface {
	// Grant creates a lease. A TTL below [MinLeaseTTL] is raised. The error matches
	// errors.ErrUnsupported if the server has no leases for this client, or the cluster is below
	// [LeaseLevel]. Use TTLs then, and try again later. After other errors a retry is safe, too: a
	// lease that is not renewed expires.
	Grant(ctx context.Context, ttl time.Duration) (Lease, error)

	// KeepAlive renews a lease. It succeeds only if a quorum confirms the renewal. After
	// ErrLeaseNotFound the lease has ended for good. After other errors a retry is safe.
	KeepAlive(ctx context.Context, id LeaseID) (Lease, error)

	// Revoke ends a lease now, or fails with ErrLeaseNotFound.
	Revoke(ctx context.Context, id LeaseID) error
}

const (
	// LeaseLevel is the cluster level from which a cluster has leases, see [MaxLevel].
	LeaseLevel = 2
	// MinLeaseTTL is the shortest TTL of a lease.
	MinLeaseTTL = time.Second
)

// LeaseID identifies a lease. Zero means none.
type LeaseID int64

// String returns the ID in hexadecimal.
func (id LeaseID) String() string { return strconv.FormatUint(uint64(id), 16) }

// Lease is the state of a lease.
type Lease struct {
	ID  LeaseID
	TTL time.Duration
	// Detached counts the files that were removed from the lease, by a deletion or by a write without
	// the lease. While it stays the same, the holder need not read its files to know that they exist.
	Detached uint64
}
