package reboot

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
)

// SemaphoreConfig configures a Semaphore. Store is required.
type SemaphoreConfig struct {
	Store kv.Store
	// Group is the name of a group of machines. Each group has its own semaphore. Default:
	// the group of all machines without a group name.
	Group string
	// TTL is the time after which the slots that this Semaphore takes expire, unless they are
	// renewed. It must be longer than a reboot. Default: slots do not expire, as in locksmith.
	TTL time.Duration
	// HaltOnFailure makes a failed reboot a [Halt]: a [Coordinator] finds its machine unhealthy, or a slot that this
	// Semaphore has taken expires. Default: the next machine takes an expired slot.
	HaltOnFailure bool
	// Workload admits each slot. A [Coordinator] also verifies it after the reboot. Default: none.
	Workload Workload
	// Logger receives the reason why LockWait waits. Default: no logging.
	Logger *slog.Logger
}

// Semaphore limits how many machines of one group reboot at the same time. Any number of
// machines and goroutines can use it concurrently.
type Semaphore struct {
	door
	store kv.Store
	key   string
	ttl   time.Duration
	log   *slog.Logger

	haltOnFailure bool
	workload      Workload // may be nil
}

// Errors of Lock and Unlock. The texts are those of locksmith.
var (
	// ErrHolderExists: the machine already has a slot.
	ErrHolderExists = errors.New("holder exists")
	// ErrHolderMissing: the machine has no slot to release.
	ErrHolderMissing = errors.New("holder does not exist")
)

// FullError says that no slot is free. Retry after another machine has released its slot.
type FullError struct {
	Free int // zero or less
}

// Error returns the text of locksmith.
func (e *FullError) Error() string { return "semaphore is at " + strconv.Itoa(e.Free) }

// Dir is the directory of the store that has the semaphores and the halt.
const Dir = "/coreos.com/updateengine/rebootlock"

const (
	// requestTimeout limits each request, because the store may accept a connection and
	// never respond.
	requestTimeout = 30 * time.Second
	// maxUnknown is how often a write is retried after an unknown outcome.
	maxUnknown = 3
)

// NewSemaphore returns the semaphore of a group.
func NewSemaphore(cfg SemaphoreConfig) (*Semaphore, error) {
	if cfg.Store == nil {
		return nil, errors.New("reboot semaphore: Store is missing")
	}
	if cfg.TTL != 0 && cfg.TTL < time.Second {
		return nil, fmt.Errorf("reboot semaphore: TTL %v is less than a second", cfg.TTL)
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	s := &Semaphore{store: cfg.Store, key: kv.Join(Dir, "semaphore"), ttl: cfg.TTL, log: cfg.Logger, haltOnFailure: cfg.HaltOnFailure, workload: cfg.Workload}
	s.door = friend.NewDoor(plumbing{s})
	switch cfg.Group {
	case "":
	case ".", "..": // special in a path, and QueryEscape does not change them
		return nil, fmt.Errorf("reboot group %q: not a name", cfg.Group)
	default:
		s.key = kv.Join(Dir, "groups", url.QueryEscape(cfg.Group), "semaphore")
	}
	return s, nil
}

// Groups returns the names of the groups that have a semaphore, beginning with the default group "".
func Groups(ctx context.Context, store kv.Store) ([]string, error) {
	ev, err := get(ctx, store, kv.Join(Dir, "groups"))
	if err != nil && !errors.Is(err, kv.ErrKeyNotFound) {
		return nil, fmt.Errorf("list reboot groups: %w", err)
	}
	names := []string{""}
	for _, n := range ev.Node.Nodes {
		if name, err := url.QueryUnescape(kv.Base(n.Key)); err == nil && n.Dir {
			names = append(names, name)
		}
	}
	return names, nil
}

// Status reads the semaphore. A semaphore that was never used has one free slot.
func (s *Semaphore) Status(ctx context.Context) (State, error) {
	r, err := s.read(ctx)
	return r.state, err
}

// Lock takes a slot for holder, which must not be empty. It fails with [ErrHolderExists]
// if holder has a slot, with a [*FullError] if no slot is free, and with [ErrHalted]. After any other
// error holder may have a slot: call Lock again, and treat ErrHolderExists as success.
//
// With SemaphoreConfig.Workload, Lock also fails with the error of its Admit, and then leaves no new slot.
func (s *Semaphore) Lock(ctx context.Context, holder string) error {
	own := plumbing{s}
	if s.workload == nil || checkHolder(holder) != nil {
		return own.Take(ctx, holder)
	}
	held, err := s.holds(ctx, holder)
	if err == nil && !held {
		err = own.Admit(ctx, holder)
	}
	if err == nil {
		err = own.Take(ctx, holder)
	}
	if err != nil {
		return err
	}
	if err := own.Admit(ctx, holder); err != nil {
		leaving, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
		defer cancel()
		return errors.Join(err, s.Unlock(leaving, holder))
	}
	return nil
}

// Take is Lock for a caller that calls Admit itself.
func (s plumbing) Take(ctx context.Context, holder string) error {
	if err := checkHolder(holder); err != nil {
		return err
	}
	var expired []string
	_, err := s.change(ctx, ErrHolderExists, func(st State) (_ State, err error) {
		if expired, err = s.expired(ctx, st); err != nil {
			return st, err
		}
		for _, dead := range expired {
			st, _ = st.unlock(dead)
		}
		// The holder's own expired slot goes in a write of its own. A new key would revive that
		// slot, while another machine may have seen it expire and be about to take it.
		if slices.Contains(expired, holder) {
			return st, nil
		}
		if slices.Contains(st.Holders, holder) {
			return st, ErrHolderExists
		}
		if err := s.checkHalt(ctx); err != nil {
			return st, err
		}
		if st, err = st.lock(holder); err != nil {
			return st, err
		}
		if s.ttl > 0 && s.haltOnFailure {
			st.halting = append(slices.Clone(st.halting), holder)
		} else if s.ttl > 0 {
			st.expiring = append(slices.Clone(st.expiring), holder)
		}
		return st, s.createSlot(ctx, holder)
	})
	if err != nil {
		return err
	}
	for _, dead := range expired {
		s.recordEviction(ctx, dead, "expired")
	}
	if slices.Contains(expired, holder) {
		return s.Take(ctx, holder)
	}
	return nil
}

// Unlock releases the slot of holder. Any machine may release the slot of another one. It
// fails with [ErrHolderMissing] if holder has no slot. After any other error holder may
// still have its slot; a retry is safe.
func (s *Semaphore) Unlock(ctx context.Context, holder string) error {
	return s.unlock(ctx, holder, 0)
}

// Evict releases the slot of another machine, and records the reason for [Semaphore.LastEviction].
// If slot.Fence is not 0 and the holder has taken a new slot since, Evict keeps the new slot and
// fails with [ErrHolderMissing].
func (s *Semaphore) Evict(ctx context.Context, slot Slot, reason string) error {
	err := s.unlock(ctx, slot.Holder, slot.Fence)
	if err == nil {
		s.recordEviction(ctx, slot.Holder, reason)
	}
	return err
}

func (s *Semaphore) unlock(ctx context.Context, holder string, fence uint64) error {
	if err := checkHolder(holder); err != nil {
		return err
	}
	var released Slot
	_, err := s.change(ctx, ErrHolderMissing, func(st State) (State, error) {
		after, err := st.unlock(holder)
		if err != nil {
			return st, err
		}
		slot, err := s.readSlot(ctx, st, holder)
		if err == nil && fence != 0 && slot.Fence != fence && !slot.Expired {
			return st, ErrHolderMissing
		}
		if slot.Expired && slices.Contains(st.halting, holder) { // the halt must outlast the slot
			if err := s.checkHalt(ctx); err != nil && !errors.Is(err, ErrHalted) {
				return st, err
			}
		}
		released, fence = slot, slot.Fence // a retry must not release a newer slot
		return after, err
	})
	if err == nil {
		s.deleteSlot(ctx, released)
	}
	return err
}

// SetMax changes the number of slots and returns the old number. Current holders keep
// their slots. With 0 slots no machine can reboot. A retry is safe.
func (s *Semaphore) SetMax(ctx context.Context, slots int) (old int, err error) {
	before, err := s.change(ctx, nil, func(st State) (State, error) {
		if !st.halted {
			st.Free += slots - st.Max
		}
		st.Max = slots
		return st, nil
	})
	return before.Max, err
}

// LockWait waits for a free slot and takes it for holder. It returns nil at once if holder
// already has a slot, so two jobs with the same holder do not exclude each other.
//
// During a halt, if the Workload refuses, or if the store fails, LockWait logs the error and retries. The time between retries grows
// from a second to a minute. It returns an error only if holder is empty or ctx ends.
func (s *Semaphore) LockWait(ctx context.Context, holder string) error {
	return s.lockWait(ctx, holder, s.Lock)
}

func (s *Semaphore) lockWait(ctx context.Context, holder string, lock func(context.Context, string) error) error {
	if err := checkHolder(holder); err != nil {
		return err
	}
	retry := backoff{min: time.Second, max: time.Minute}
	logged := ""
	var reason error
	for lost := 0; ; {
		err := lock(ctx, holder)
		if err == nil || errors.Is(err, ErrHolderExists) {
			return nil
		}
		if ctx.Err() != nil {
			return wait.GiveUp(ctx, reason)
		}
		reason = err
		if err.Error() != logged {
			logged = err.Error()
			s.log.Info("waiting for a slot of the reboot semaphore", "key", s.key, "err", err)
		}
		if _, full := errors.AsType[*FullError](err); full {
			retry.reset() // the store works
			// All waiting machines compete for each free slot. After many lost races they slow down.
			if lost++; pauseAfterConflicts(ctx, lost) == nil {
				switch err := s.waitFree(ctx); {
				case errors.Is(err, errRecheck):
					lost = 0
					continue
				case err == nil:
					continue
				}
			}
		}
		if retry.wait(ctx) != nil {
			return wait.GiveUp(ctx, reason)
		}
	}
}

// checkHolder refuses an empty name. Otherwise two machines that cannot read their
// machine id would share one slot and reboot at the same time.
func checkHolder(holder string) error {
	if strings.TrimSpace(holder) == "" {
		return fmt.Errorf("the holder's name %q is empty: use the machine id or another unique name", holder)
	}
	if holder == haltHolder {
		return fmt.Errorf("the name %q is reserved for a halt", holder)
	}
	return nil
}

// errRecheck means that waitFree has seen no slot become free, so there is no race.
var errRecheck = errors.New("time for another look")

// waitFree waits until a slot may be free.
func (s *Semaphore) waitFree(ctx context.Context) error {
	r, err := s.read(ctx)
	if err != nil || r.state.Free > 0 {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	recheck, err := s.untilExpiry(ctx, r.state)
	if err != nil {
		return err
	}
	defer time.AfterFunc(recheck, cancel).Stop()
	w, err := s.store.Watch(ctx, s.key, kv.WatchOptions{From: r.index + 1})
	if err == nil {
		err = errors.New("watch ended")
		for ev, watchErr := range w.Events {
			if watchErr != nil {
				err = watchErr
				break
			}
			// If the event removes the key, its value is empty. Then all slots are free.
			if st, err := decode(ev.Node.Value); err != nil || st.Free > 0 || !slices.Equal(st.expiring, r.state.expiring) {
				return nil
			}
		}
	}
	if errors.Is(err, kv.ErrHistoryCleared) || ctx.Err() != nil {
		return errRecheck
	}
	return err
}

// change reads the state, passes it to the function step and writes the new state. If
// another machine has changed the state in between, change starts again. It returns the
// state before the change, and the error of step if there is one.
//
// change also starts again if the outcome of a write is unknown. If step then returns the
// error done, the write had succeeded, and change returns no error.
func (s *Semaphore) change(ctx context.Context, done error, step func(State) (State, error)) (State, error) {
	for unknown, conflicts := 0, 0; ; {
		r, err := s.read(ctx)
		if err != nil {
			return State{}, err
		}
		after, err := step(r.state)
		if err != nil && err == done && unknown > 0 {
			return r.state, nil
		}
		if err != nil {
			return r.state, err
		}
		err = s.write(ctx, after, r)
		switch {
		case err == nil:
			return r.state, nil
		case errors.Is(err, kv.ErrCompareFailed), errors.Is(err, kv.ErrKeyExists), errors.Is(err, kv.ErrKeyNotFound):
			// Another machine was faster. Read its state and try again.
			conflicts++
			if err := pauseAfterConflicts(ctx, conflicts); err != nil {
				return r.state, err
			}
		case errors.Is(err, kv.ErrOutcomeUnknown) && unknown < maxUnknown && ctx.Err() == nil:
			unknown++
		default:
			return r.state, fmt.Errorf("write %s: %w", s.key, err)
		}
	}
}

// reading is a state and its version in the store.
type reading struct {
	state    State
	value    string // as stored
	modified uint64 // ModifiedIndex of the key, or 0 if it does not exist
	index    uint64 // store index of the read
}

func (s *Semaphore) read(ctx context.Context) (reading, error) {
	ev, err := get(ctx, s.store, s.key)
	if missing, ok := errors.AsType[*kv.Error](err); ok && errors.Is(err, kv.ErrKeyNotFound) {
		return reading{state: State{Free: 1, Max: 1}, index: missing.Index}, nil
	}
	if err != nil {
		return reading{}, fmt.Errorf("read %s: %w", s.key, err)
	}
	st, err := decode(ev.Node.Value)
	if err != nil {
		return reading{}, fmt.Errorf("read %s: %w", s.key, err)
	}
	return reading{state: st, value: ev.Node.Value, modified: ev.Node.ModifiedIndex, index: ev.Index}, nil
}

func get(ctx context.Context, store kv.Store, key string) (kv.Event, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return store.Get(ctx, key, kv.GetOptions{Quorum: true, Sorted: true})
}

// create writes a key unless it exists.
func create(ctx context.Context, store kv.Store, key, value string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if _, err := store.Create(ctx, key, value, kv.CreateOptions{}); err != nil && !errors.Is(err, kv.ErrKeyExists) {
		return fmt.Errorf("write %s: %w", key, err)
	}
	return nil
}

// remove deletes a key if it exists.
func remove(ctx context.Context, store kv.Store, key string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if _, err := store.Delete(ctx, key, kv.DeleteOptions{}); err != nil && !errors.Is(err, kv.ErrKeyNotFound) {
		return fmt.Errorf("delete %s: %w", key, err)
	}
	return nil
}

// write replaces the state if the key is unchanged since the reading.
func (s *Semaphore) write(ctx context.Context, st State, old reading) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	value, err := json.Marshal(st)
	if err != nil {
		return err
	}
	if old.modified == 0 {
		_, err = s.store.Create(ctx, s.key, string(value), kv.CreateOptions{})
	} else {
		known, _ := json.Marshal(old.state) // cannot fail for this type
		kept := level.KeepUnknownFields(old.value, string(known), string(value))
		_, err = s.store.CompareAndSwap(ctx, s.key, kept, kv.Condition{PrevIndex: old.modified}, kv.UpdateOptions{})
	}
	return err
}

// State is the state of a semaphore.
type State struct {
	// Free is the number of free slots. It is negative if SetMax has reduced Max
	// below the number of holders. A stored Halt has the effect of a Max of 0.
	Free int
	// Max is the number of slots.
	Max int
	// Holders are the machines that have a slot, sorted by name.
	Holders []string

	expiring []string // the holders whose slots are released after a TTL
	halting  []string // the holders whose slots cause a halt after a TTL
	halted   bool     // haltHolder has all slots
}

// stored is the JSON format of locksmith. Holders is null in a new semaphore, and [] after
// the last holder has released its slot.
type stored struct {
	Semaphore int      `json:"semaphore"`
	Max       int      `json:"max"`
	Holders   []string `json:"holders"`
	Expiring  []string `json:"expiring,omitempty"` // an addition, see Slot
	Halting   []string `json:"halting,omitempty"`  // an addition, see Slot
}

// MarshalJSON returns the value that is stored for the semaphore.
func (s State) MarshalJSON() ([]byte, error) {
	if s.halted {
		s.Holders = append(slices.Clone(s.Holders), haltHolder)
		slices.Sort(s.Holders) // locksmith uses a binary search
	}
	return json.Marshal(stored{Semaphore: s.Free, Max: s.Max, Holders: s.Holders, Expiring: s.expiring, Halting: s.halting})
}

// UnmarshalJSON parses the stored value. It sorts the holders.
func (s *State) UnmarshalJSON(data []byte) error {
	var in stored
	if err := json.Unmarshal(data, &in); err != nil {
		return err
	}
	slices.Sort(in.Holders)
	*s = State{Free: in.Semaphore, Max: in.Max, expiring: in.Expiring, halting: in.Halting, halted: slices.Contains(in.Holders, haltHolder)}
	s.Holders = without(in.Holders, haltHolder)
	return nil
}

var errValue = errors.New("value of semaphore")

func decode(value string) (State, error) {
	var s State
	if err := json.Unmarshal([]byte(value), &s); err != nil {
		return State{}, fmt.Errorf("%w: %w", errValue, err)
	}
	return s, nil
}

// lock returns the state after holder has taken a slot.
func (s State) lock(holder string) (State, error) {
	if s.Free <= 0 {
		return s, &FullError{Free: s.Free}
	}
	at, _ := slices.BinarySearch(s.Holders, holder)
	s.Holders = slices.Insert(slices.Clone(s.Holders), at, holder)
	s.Free--
	return s, nil
}

// unlock returns the state after holder has released its slot.
func (s State) unlock(holder string) (State, error) {
	at := slices.Index(s.Holders, holder)
	if at < 0 {
		return s, ErrHolderMissing
	}
	s.Holders = slices.Delete(slices.Clone(s.Holders), at, at+1)
	s.expiring, s.halting = without(s.expiring, holder), without(s.halting, holder)
	s.Free++
	return s, nil
}

func (s State) hasTTL(holder string) bool {
	return slices.Contains(s.expiring, holder) || slices.Contains(s.halting, holder)
}

func without(holders []string, holder string) []string {
	return slices.DeleteFunc(slices.Clone(holders), func(h string) bool { return h == holder })
}

// backoff is the time between retries. It doubles from min to max.
type backoff struct {
	min, max time.Duration
	last     time.Duration
}

func (b *backoff) wait(ctx context.Context) error {
	b.last = min(max(2*b.last, b.min), b.max)
	return wait.Sleep(ctx, b.last)
}

func (b *backoff) reset() { b.last = 0 }

// pauseAfterConflicts waits for a random time that grows with the number of conflicts, up to 4
// seconds. The first conflicts cost no time.
func pauseAfterConflicts(ctx context.Context, n int) error {
	if n < 3 {
		return nil
	}
	return wait.Sleep(ctx, rand.N(time.Millisecond<<min(n, 12)))
}
