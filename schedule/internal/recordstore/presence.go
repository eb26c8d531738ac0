package recordstore

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/record"
)

// lifetime ends a key: with a lease, or else after a TTL. The zero value means never.
type lifetime struct {
	ttl   time.Duration
	lease kv.LeaseID
}

// presence is the lease of a machine. Its Lease is zero if the store has no leases.
type presence struct {
	kv.Lease
	ttl    time.Duration // of the registration, also without a lease
	until  time.Time     // the lease does not expire earlier
	lapsed time.Time     // see Lapsed
}

// Lease returns the lease on which the machine and the reports of this Registration hang. Its ID is 0 while
// the store has no leases: each report then has the TTL of the machine. After a Heartbeat or an Update,
//
//   - if the ID has changed, write all reports again;
//   - if Detached has changed, call Refresh for all reports;
//   - if the ID is 0, call Refresh for all reports within each TTL.
func (reg *Registration) Lease() kv.Lease { return reg.presence.Load().Lease }

// Lapsed returns the last time at which the lease may have been expired, or zero. This machine did not
// reach the store then, and perhaps the others did not either.
func (reg *Registration) Lapsed() time.Time { return reg.presence.Load().lastLapse() }

func (p *presence) lastLapse() time.Time {
	if now := time.Now(); !p.until.IsZero() && now.After(p.until) {
		return now
	}
	return p.lapsed
}

func (p *presence) lifetime() lifetime {
	if p.ID == 0 {
		return lifetime{ttl: p.ttl}
	}
	return lifetime{lease: p.ID}
}

func (reg *Registration) lifetime() lifetime { return reg.presence.Load().lifetime() }

// renewLease renews a lease, or gets a new one.
func (reg *Registration) renewLease(ctx context.Context, id kv.LeaseID, ttl time.Duration) (presence, error) {
	store, ok := reg.r.store.(kv.Leaser)
	if !ok || ttl < kv.MinLeaseTTL {
		return presence{ttl: ttl}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, reg.r.timeout)
	defer cancel()
	p, err := presence{ttl: ttl, until: time.Now().Add(ttl)}, error(kv.ErrLeaseNotFound)
	if id != 0 {
		p.Lease, err = store.KeepAlive(ctx, id)
	}
	if errors.Is(err, kv.ErrLeaseNotFound) {
		p.Lease, err = store.Grant(ctx, ttl)
	}
	if errors.Is(err, errors.ErrUnsupported) {
		return presence{ttl: ttl}, nil
	}
	return p, err
}

// replaceLease gets a lease with another TTL. It first renews the present lease, so the reports have a whole TTL
// to move to the new one.
func (reg *Registration) replaceLease(ctx context.Context, ttl time.Duration) (presence, error) {
	old := reg.presence.Load()
	if _, err := reg.renewLease(ctx, old.ID, old.ttl); err != nil {
		return presence{}, err
	}
	p, err := reg.renewLease(ctx, 0, ttl)
	p.lapsed = old.lastLapse()
	return p, err
}

// PublishState is [Registry.PublishState] for a state that ends with the registration.
func (reg *Registration) PublishState(ctx context.Context, s record.UnitState) error {
	return reg.r.publishState(ctx, s, reg.lifetime())
}

// SetLaunched reports that the machine has launched a unit. The report ends with the registration.
func (reg *Registration) SetLaunched(ctx context.Context, unit string) error {
	return reg.r.setLaunched(ctx, unit, reg.id, reg.lifetime())
}

// SetLeaving is like SetLaunched, for a unit that is stopping on the machine. The report of a destroyed
// unit is gone, but a new unit of that name must wait, too. The report of another machine stays.
func (reg *Registration) SetLeaving(ctx context.Context, unit string) error {
	key, life := reg.r.keys.launched(unit), reg.lifetime()
	_, err := reg.r.swapFor(ctx, key, reg.id, kv.Condition{PrevValue: reg.id}, life)
	if errors.Is(err, kv.ErrKeyNotFound) {
		_, err = reg.r.createFor(ctx, key, reg.id, life)
	}
	if errors.Is(err, kv.ErrKeyExists) || errors.Is(err, kv.ErrCompareFailed) {
		return nil
	}
	return err
}

// Refresh keeps a published state, and the report of SetLaunched if launched is set. It writes each of
// them again if it is gone. Otherwise it renews their TTLs; with a lease it only reads.
func (reg *Registration) Refresh(ctx context.Context, s record.UnitState, launched bool) error {
	keep := func(key, value string) error {
		if reg.Lease().ID == 0 {
			return reg.r.refresh(ctx, key, reg.lifetime().ttl)
		}
		ev, err := reg.r.read(ctx, key, false)
		if err == nil && ev.Node.Value != value {
			return kv.ErrKeyNotFound
		}
		return err
	}
	err := keep(reg.r.keys.state(s.Unit, s.Machine), encodeState(s))
	if errors.Is(err, kv.ErrKeyNotFound) {
		err = reg.PublishState(ctx, s)
	}
	if err != nil || !launched {
		return err
	}
	if err = keep(reg.r.keys.launched(s.Unit), reg.id); errors.Is(err, kv.ErrKeyNotFound) {
		return reg.SetLaunched(ctx, s.Unit)
	}
	return err
}

// Evict removes a dead machine before its TTL has ended: its registration, the leadership of its engine,
// and the states of its units. Its lease stays. If the machine is alive after all, its next heartbeat
// brings it back, but its units may have moved.
func (r *Registry) Evict(ctx context.Context, machine string) error {
	rec, err := r.deregister(ctx, machine, kv.Condition{}, record.EventMachineLost, "is lost: no other machine reaches it")
	if err != nil {
		return fmt.Errorf("evict machine %s: %w", machine, err)
	}
	var recording sync.WaitGroup // the next engine must not wait for it
	recording.Go(rec)
	defer recording.Wait()
	ev, err := r.read(ctx, r.keys.lease(), false)
	if err == nil && decodeLeader(ev.Node.Value).Machine == machine {
		err = r.compareAndDelete(ctx, r.keys.lease(), kv.Condition{PrevValue: ev.Node.Value})
	}
	var states []record.UnitState
	if err == nil || conditionFailed(err) {
		states, err = r.States(ctx, "")
	}
	for _, s := range states {
		if s.Machine == machine && err == nil {
			err = r.delete(ctx, r.keys.state(s.Unit, machine), kv.DeleteOptions{})
		}
	}
	return about("evict machine "+machine, err)
}
