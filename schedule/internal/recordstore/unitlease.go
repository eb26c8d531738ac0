package recordstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/record"
)

// UnitLease is the right of one machine to run a unit with AtMostOnce=. Its key hangs on a lease of the
// store, and is outside the keys of the unit: a unit that is destroyed and created again must wait, too.
//
// A UnitLease must not be used concurrently.
type UnitLease struct {
	r       *Registry
	key     string
	machine record.Machine

	lease kv.Lease // zero if there is none
	ttl   time.Duration
	held  bool // the key hangs on lease
}

// LeaseHeldError means that another machine has the lease of a unit. Retry later.
type LeaseHeldError struct {
	Machine   string // its name
	MachineID string
}

// Error names the machine.
func (e *LeaseHeldError) Error() string { return e.Machine + " has the lease" }

// unitLeaseValue is the value of a lease's key. Identity tells machines with the same ID apart.
type unitLeaseValue struct {
	Machine  string     `json:"machineID"`
	Identity string     `json:"identity,omitempty"`
	Name     string     `json:"name,omitempty"`
	Lease    kv.LeaseID `json:"lease"`
}

// UnitLease returns the lease of a unit for a machine. It does no I/O.
func (r *Registry) UnitLease(unit string, m record.Machine) *UnitLease {
	return &UnitLease{r: r, key: r.keys.key("lease", "unit", unit), machine: m}
}

func (l *UnitLease) value() string {
	return encode(unitLeaseValue{l.machine.ID, l.machine.Identity, l.machine.Name(), l.lease.ID})
}

// Keep gets or renews the lease. If it is called at the time t and returns nil, no other machine gets
// the lease before t plus ttl. It continues the lease of an earlier process of the machine.
//
// It fails with a [*LeaseHeldError], and with errors.ErrUnsupported if the store has no leases. A retry is safe.
func (l *UnitLease) Keep(ctx context.Context, ttl time.Duration) (err error) {
	store, ok := l.r.store.(kv.Leaser)
	if !ok {
		return fmt.Errorf("leases of the store: %w", errors.ErrUnsupported)
	}
	now, err := kv.Lease{}, error(kv.ErrLeaseNotFound)
	if l.lease.ID != 0 && l.ttl == ttl {
		now, err = store.KeepAlive(ctx, l.lease.ID)
	}
	if errors.Is(err, kv.ErrLeaseNotFound) {
		now, err = store.Grant(ctx, ttl)
	}
	if err != nil || l.held && now == l.lease {
		return err
	}
	l.lease, l.ttl, l.held = now, ttl, false
	err = l.claim(ctx)
	l.held = err == nil
	return err
}

// claim hangs the key on the lease, unless another machine has it.
func (l *UnitLease) claim(ctx context.Context) error {
	life := lifetime{lease: l.lease.ID}
	ev, err := l.r.read(ctx, l.key, false)
	if errors.Is(err, kv.ErrKeyNotFound) {
		_, err = l.r.createFor(ctx, l.key, l.value(), life)
		return err
	}
	if err != nil || ev.Node.Value == l.value() {
		return err
	}
	var v unitLeaseValue
	if json.Unmarshal([]byte(ev.Node.Value), &v) != nil || v.Machine != l.machine.ID || v.Identity != l.machine.Identity {
		return &LeaseHeldError{label.MachineName(v.Name, v.Machine), v.Machine}
	}
	_, err = l.r.swapFor(ctx, l.key, l.value(), kv.Condition{PrevIndex: ev.Node.ModifiedIndex}, life)
	return err
}

// Release lets another machine get the lease at once. Call it only when the unit has no process, and
// cannot start. After an error the lease expires.
func (l *UnitLease) Release(ctx context.Context) error {
	if l.lease.ID == 0 {
		return nil
	}
	value := l.value()
	l.lease, l.held = kv.Lease{}, false // the empty lease expires
	if err := l.r.compareAndDelete(ctx, l.key, kv.Condition{PrevValue: value}); !conditionFailed(err) {
		return err
	}
	return nil
}
