package fakecluster

import (
	"context"
	"errors"
	"hash/crc32"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
)

// Link is the connection of one machine to the store. A partition cuts it. It delays placements by a time
// that depends on the key, so that the writes of a group arrive apart.
type Link struct {
	kv.Store
	*World
	ID string
}

var ErrCut = errors.New("no route to the store")

// network has the faults beside world.cut. It is guarded by world.mu.
type network struct {
	Closed      map[[2]string]bool   // the first machine cannot connect to the second
	Silent      map[string]bool      // machines without a daemon
	PausedUntil map[string]time.Time // the daemon of a machine does nothing until then
	Lossy       map[string]bool      // machines that lose some answers of the store
	LacksQuorum bool
	Delays      *rand.Rand // of the requests to the store; nil if they take no time
}

func newNetwork() network {
	return network{Closed: map[[2]string]bool{}, Silent: map[string]bool{}, PausedUntil: map[string]time.Time{}, Lossy: map[string]bool{}}
}

// lacksStore is isCut for a caller that holds the lock.
func (w *World) lacksStore(id string) bool { return w.Cut[id] || w.LacksQuorum }

// Connects reports whether a packet of one machine gets an answer from the kernel of another. The caller holds the lock.
func (w *World) Connects(from, to string) bool {
	return w.Machines[to] != nil && (from == to || !w.Cut[to] && !w.Cut[from] && !w.Closed[[2]string{from, to}])
}

// Asks reports whether one machine gets an answer from the daemon of another.
func (w *World) Asks(from, to string) bool {
	w.Mu.Lock()
	defer w.Mu.Unlock()
	return w.Connects(from, to) && !w.Silent[to] && !time.Now().Before(w.PausedUntil[to])
}

// awaitResume holds back each effect of a paused daemon.
func (w *World) awaitResume(id string) {
	var until time.Time
	w.Locked(func() { until = w.PausedUntil[id] })
	time.Sleep(time.Until(until))
}

// carry takes a request to the store, and its answer back.
func carry[T any](l Link, request func() (T, error)) (none T, _ error) {
	var delay time.Duration
	var isAnswerLost bool
	l.Locked(func() {
		if l.Delays != nil {
			delay = time.Duration(l.Delays.Int64N(int64(5 * time.Millisecond)))
			isAnswerLost = l.Lossy[l.ID] && l.Delays.IntN(4) == 0
		}
	})
	time.Sleep(delay)
	l.awaitResume(l.ID)
	if l.IsCut(l.ID) {
		return none, ErrCut
	}
	answer, err := request()
	if isAnswerLost {
		return none, ErrCut
	}
	return answer, err
}

// SetCut begins or ends a partition.
func (w *World) SetCut(id string, cut bool) {
	w.Mu.Lock()
	defer w.Mu.Unlock()
	w.Cut[id], w.Stale[id] = cut, time.Now().Add(2*TTL)
}

func (w *World) IsCut(id string) bool {
	w.Mu.Lock()
	defer w.Mu.Unlock()
	return w.lacksStore(id)
}

// pause lets a step take time, so that other work on the pool can come between two steps.
func (w *World) pause(ctx context.Context, limit time.Duration) {
	var delay time.Duration
	w.Mu.Lock()
	if w.Pauses != nil {
		delay = time.Duration(w.Pauses.Int64N(int64(limit)))
	}
	w.Mu.Unlock()
	if delay > 0 {
		_ = wait.Sleep(ctx, delay) // the step goes on in any case
	}
}

func (l Link) send(key string, request func() (kv.Event, error)) (kv.Event, error) {
	if strings.HasSuffix(key, "/target") || l.SlowVolumes.Load() && strings.Contains(key, "/volumes/") {
		time.Sleep(time.Duration(crc32.ChecksumIEEE([]byte(key))%400) * time.Millisecond)
	}
	return carry(l, request)
}

func (l Link) Get(ctx context.Context, key string, o kv.GetOptions) (kv.Event, error) {
	if strings.HasSuffix(key, "/groups") {
		l.pause(ctx, 50*time.Millisecond)
	}
	return l.send(key, func() (kv.Event, error) { return l.Store.Get(ctx, key, o) })
}

func (l Link) Set(ctx context.Context, key, value string, o kv.SetOptions) (kv.Event, error) {
	return l.send(key, func() (kv.Event, error) { return l.Store.Set(ctx, key, value, o) })
}

func (l Link) Create(ctx context.Context, key, value string, o kv.CreateOptions) (kv.Event, error) {
	return l.send(key, func() (kv.Event, error) { return l.Store.Create(ctx, key, value, o) })
}

func (l Link) Delete(ctx context.Context, key string, o kv.DeleteOptions) (kv.Event, error) {
	return l.send(key, func() (kv.Event, error) { return l.Store.Delete(ctx, key, o) })
}

func (l Link) CompareAndSwap(ctx context.Context, key, value string, c kv.Condition, o kv.UpdateOptions) (kv.Event, error) {
	return l.send(key, func() (kv.Event, error) { return l.Store.CompareAndSwap(ctx, key, value, c, o) })
}

func (l Link) CompareAndDelete(ctx context.Context, key string, c kv.Condition) (kv.Event, error) {
	return l.send(key, func() (kv.Event, error) { return l.Store.CompareAndDelete(ctx, key, c) })
}

func (l Link) Grant(ctx context.Context, ttl time.Duration) (kv.Lease, error) {
	return l.sendLease(func(s kv.Leaser) (kv.Lease, error) { return s.Grant(ctx, ttl) })
}

func (l Link) KeepAlive(ctx context.Context, id kv.LeaseID) (kv.Lease, error) {
	return l.sendLease(func(s kv.Leaser) (kv.Lease, error) { return s.KeepAlive(ctx, id) })
}

func (Link) Revoke(context.Context, kv.LeaseID) error { panic("a lease of a machine is revoked") }

func (l Link) sendLease(request func(kv.Leaser) (kv.Lease, error)) (kv.Lease, error) {
	return carry(l, func() (kv.Lease, error) {
		if l.NoLeases.Load() {
			return kv.Lease{}, errors.ErrUnsupported
		}
		return request(l.Store.(kv.Leaser))
	})
}

// Watch holds the events back during a partition. Afterwards the watches catch up in any order.
func (l Link) Watch(ctx context.Context, key string, o kv.WatchOptions) (*kv.Watch, error) {
	w, err := l.Store.Watch(ctx, key, o)
	if err != nil {
		return nil, err
	}
	events := w.Events
	w.Events = func(yield func(kv.Event, error) bool) {
		for ev, err := range events {
			l.awaitResume(l.ID)
			for l.IsCut(l.ID) && ctx.Err() == nil {
				time.Sleep(time.Second)
			}
			if !yield(ev, err) {
				return
			}
		}
	}
	return w, nil
}
