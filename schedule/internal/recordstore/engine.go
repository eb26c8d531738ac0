package recordstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/record"
)

// Leader identifies the leading engine.
type Leader struct {
	Machine string // machine ID
	Version int    // engine version
}

// leaderValue is the value of the lease's key.
type leaderValue struct {
	MachineID string
	Version   int
}

func (l Leader) encode() string { return encode(leaderValue{MachineID: l.Machine, Version: l.Version}) }

// decodeLeader decodes the value of the lease's key. Engines of version 0 wrote only the
// machine ID.
func decodeLeader(value string) Leader {
	var v leaderValue
	if json.Unmarshal([]byte(value), &v) != nil {
		return Leader{Machine: value}
	}
	return Leader{Machine: v.MachineID, Version: v.Version}
}

// Lease makes one engine the leader. It expires unless it is renewed.
type Lease struct {
	r     *Registry
	value string
	ttl   time.Duration
	// Wait is how long the new leader must wait before its first write. It is greater
	// than 0 if the lease was taken from an engine of an older version. That engine may
	// continue to write until its own lease would have expired.
	Wait time.Duration

	mu    wait.Mutex
	index uint64   // ModifiedIndex of the last successful write; guarded by mu
	bound kv.Lease // of the machine at that write, or zero; guarded by mu
}

// AcquireLease makes this engine the leader for ttl. If another engine leads, it fails with
// ErrLeaseHeld, with two exceptions: it takes over the lease of an earlier process on the
// same machine, and the lease of an engine of an older version.
func (r *Registry) AcquireLease(ctx context.Context, me Leader, ttl time.Duration) (*Lease, error) {
	l := &Lease{r: r, value: me.encode(), ttl: ttl}
	ev, err := r.create(ctx, r.keys.lease(), l.value, ttl)
	if errors.Is(err, kv.ErrKeyExists) {
		ev, err = l.replace(ctx, me)
	}
	if err != nil {
		return nil, fmt.Errorf("engine lease: %w", err)
	}
	l.index = ev.Node.ModifiedIndex
	return l, nil
}

// replace takes over an existing lease if the rules of AcquireLease allow it.
func (l *Lease) replace(ctx context.Context, me Leader) (kv.Event, error) {
	old, err := l.r.read(ctx, l.r.keys.lease(), false)
	if errors.Is(err, kv.ErrKeyNotFound) {
		return kv.Event{}, ErrLeaseHeld // the lease has just expired; the caller retries
	}
	if err != nil {
		return kv.Event{}, err
	}
	holder := decodeLeader(old.Node.Value)
	if holder.Machine != me.Machine {
		if holder.Version >= me.Version {
			return kv.Event{}, ErrLeaseHeld
		}
		if !old.Node.Expiration.IsZero() {
			l.Wait = max(0, time.Until(old.Node.Expiration))
		}
	}
	ev, err := l.r.compareAndSwap(ctx, l.r.keys.lease(), l.value, kv.Condition{PrevIndex: old.Node.ModifiedIndex}, l.ttl)
	if conditionFailed(err) {
		return kv.Event{}, ErrLeaseHeld
	}
	return ev, err
}

// Renew extends the lease by its TTL. After ErrLeaseLost the engine must stop leading.
// After any other error the caller can retry: the lease remains valid until the TTL has
// passed since the last success.
//
// Renew attaches the leader's key to the store lease of a machine, if the store lease
// has at least the leader's TTL left. Later calls then send no request, and the leadership may last until
// the registration ends. reg may be nil.
func (l *Lease) Renew(ctx context.Context, reg *Registration) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	var machine kv.Lease
	life := lifetime{ttl: l.ttl}
	if reg != nil {
		if p := reg.presence.Load(); p.ID != 0 && time.Until(p.until) >= l.ttl {
			machine, life = p.Lease, lifetime{lease: p.ID}
		}
	}
	if machine.ID != 0 && machine == l.bound {
		return nil
	}
	l.bound = kv.Lease{}
	ev, err := l.r.swapFor(ctx, l.r.keys.lease(), l.value, kv.Condition{PrevIndex: l.index}, life)
	if conditionFailed(err) {
		err = ErrLeaseLost
	}
	if err != nil {
		return fmt.Errorf("engine lease: %w", err)
	}
	l.index, l.bound = ev.Node.ModifiedIndex, machine
	return nil
}

// Release ends the lease, so that another engine can lead immediately. If the lease is already
// lost, it does nothing.
func (l *Lease) Release(ctx context.Context) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	err := l.r.compareAndDelete(ctx, l.r.keys.lease(), kv.Condition{PrevIndex: l.index})
	if err != nil && !conditionFailed(err) {
		return fmt.Errorf("engine lease: %w", err)
	}
	return nil
}

// Leader returns the leading engine. If there is no leader, it returns the zero Leader.
func (r *Registry) Leader(ctx context.Context) (Leader, error) {
	ev, err := r.read(ctx, r.keys.lease(), false)
	if errors.Is(err, kv.ErrKeyNotFound) {
		return Leader{}, nil
	}
	if err != nil {
		return Leader{}, fmt.Errorf("engine lease: %w", err)
	}
	return decodeLeader(ev.Node.Value), nil
}

// WaitForNoLeader waits until there is no leader: the leader has resigned or its lease has
// expired. It fails if ctx ends or the watch fails.
func (r *Registry) WaitForNoLeader(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ev, err := r.read(ctx, r.keys.lease(), false)
	if errors.Is(err, kv.ErrKeyNotFound) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("engine lease: %w", err)
	}
	w, err := r.store.Watch(ctx, r.keys.lease(), kv.WatchOptions{From: ev.Index + 1})
	if err != nil {
		return fmt.Errorf("engine lease: watch %s: %w", r.keys.lease(), err)
	}
	for ev, err := range w.Events {
		if err != nil {
			return fmt.Errorf("engine lease: %w", err)
		}
		if isRemoval(ev.Action) {
			return nil
		}
	}
	return ctx.Err()
}

// EnsureEngineVersion raises the engine version of the cluster to the given version. If the
// cluster has a newer version, it fails with ErrNewerEngine. Then this engine must not
// lead.
func (r *Registry) EnsureEngineVersion(ctx context.Context, version int) error {
	key := r.keys.engineVersion()
	for {
		ev, err := r.read(ctx, key, false)
		if errors.Is(err, kv.ErrKeyNotFound) {
			_, err = r.create(ctx, key, strconv.Itoa(version), 0)
			if errors.Is(err, kv.ErrKeyExists) {
				continue
			}
			return err
		}
		if err != nil {
			return err
		}
		current, err := strconv.Atoi(ev.Node.Value)
		switch {
		case err != nil:
			return fmt.Errorf("engine version %s: %w", key, err)
		case current > version:
			return fmt.Errorf("engine version %d, ours %d: %w", current, version, ErrNewerEngine)
		case current == version:
			return nil
		}
		_, err = r.compareAndSwap(ctx, key, strconv.Itoa(version), kv.Condition{PrevIndex: ev.Node.ModifiedIndex}, 0)
		if !errors.Is(err, kv.ErrCompareFailed) {
			return err
		}
	}
}

// rebalanceTTL is how long a rebalance request waits for an engine. It is short because the
// operator would not expect units to move much later.
const rebalanceTTL = time.Minute

// RebalanceRequest asks the engine to move units for a better use of machines. The engine
// removes the request when it has handled it.
type RebalanceRequest struct {
	schedule.Rebalance
	index uint64 // ModifiedIndex of the key
}

// rebalanceValue is the value of the request's key.
type rebalanceValue struct {
	Goal    string
	Budget  int
	MinGain int `json:",omitempty"`
}

// RequestRebalance asks the engine to rebalance. The request expires after a minute. While
// another request is pending, it fails with ErrRebalancePending. The budget must be greater
// than zero; otherwise the error is an [*InvalidError].
func (r *Registry) RequestRebalance(ctx context.Context, req schedule.Rebalance) error {
	if req.Budget <= 0 || req.MinGain < 0 {
		return invalid.Errorf("invalid budget %d with least gain %d: expect a number of moves", req.Budget, req.MinGain)
	}
	value := encode(rebalanceValue{Goal: record.FormatGoal(req.Goal), Budget: req.Budget, MinGain: req.MinGain})
	_, err := r.create(ctx, r.keys.rebalance(), value, rebalanceTTL)
	if errors.Is(err, kv.ErrKeyExists) {
		return ErrRebalancePending
	}
	return about("rebalance request", err)
}

// RebalancePending reports whether a rebalance request waits for the engine.
func (r *Registry) RebalancePending(ctx context.Context) (bool, error) {
	return r.exists(ctx, r.keys.rebalance())
}

// FinishRebalance removes a request that the engine has handled. A newer request stays.
func (r *Registry) FinishRebalance(ctx context.Context, req RebalanceRequest) error {
	err := r.compareAndDelete(ctx, r.keys.rebalance(), kv.Condition{PrevIndex: req.index})
	if err != nil && !conditionFailed(err) {
		return fmt.Errorf("rebalance request: %w", err)
	}
	return nil
}

// decodeRebalance returns nil if the key has no valid request.
func decodeRebalance(n kv.Node) *RebalanceRequest {
	var v rebalanceValue
	if json.Unmarshal([]byte(n.Value), &v) != nil {
		return nil
	}
	goal, err := record.ParseGoal(v.Goal)
	if err != nil || v.Budget <= 0 || v.MinGain < 0 {
		return nil
	}
	return &RebalanceRequest{schedule.Rebalance{Goal: goal, Budget: v.Budget, MinGain: v.MinGain}, n.ModifiedIndex}
}
