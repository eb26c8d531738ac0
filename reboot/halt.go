package reboot

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/kv"
)

// Halt stops the reboots of all groups until [Resume]. It does not expire.
//
// A halt is one key. Version 0.1.0 and locksmith do not know the key, so the holder "reboots-halted" also
// takes all slots of each semaphore. That misses only their groups that have never had a semaphore.
type Halt struct {
	Reason string `json:"reason"`
	// Holder is the machine whose reboot has failed, or "".
	Holder string `json:"holder,omitempty"`
	// Time is zero if it is unknown.
	Time time.Time `json:"time,omitzero"`
}

// String returns the holder and the reason.
func (h Halt) String() string { return strings.TrimPrefix(h.Holder+": "+h.Reason, ": ") }

// ErrHalted means that a [Halt] forbids the reboot. Retry after [Resume].
var ErrHalted = errors.New("reboots are halted")

const (
	haltKey    = Dir + "/_halt"
	haltHolder = "reboots-halted"
)

// HaltAll halts the reboots of all groups. A machine that still drains cancels its reboot. An earlier halt
// keeps its reason. A retry is safe.
func HaltAll(ctx context.Context, store kv.Store, h Halt) error {
	if strings.TrimSpace(h.Reason) == "" {
		return errors.New("a halt needs a reason")
	}
	value, err := json.Marshal(h)
	if err != nil {
		return err
	}
	if err := create(ctx, store, haltKey, string(value)); err != nil {
		return err
	}
	return eachGroup(ctx, store, func(s *Semaphore, _ State) error { return s.setHalted(ctx, true) })
}

// Halted returns the current halt, or nil. It writes nothing.
func Halted(ctx context.Context, store kv.Store) (*Halt, error) {
	h, _, err := findHalt(ctx, store)
	return h, err
}

// FollowHalt yields the stored halt or nil, and again after each change, until ctx ends. It may yield a
// state twice. While the store is away, it waits.
func FollowHalt(ctx context.Context, store kv.Store) iter.Seq[*Halt] {
	return func(yield func(*Halt) bool) {
		for n, err := range kv.Follow(ctx, store, haltKey) {
			var h *Halt
			_ = json.Unmarshal([]byte(n.Value), &h) // a missing key has no value
			if err == nil && !yield(h) {
				return
			}
		}
	}
}

// Resume ends a halt, and accepts the cluster as it is: it releases the slots of Halt.Holder and of the
// machines that have not come back. A retry is safe.
func Resume(ctx context.Context, store kv.Store) error {
	h, err := Halted(ctx, store)
	if h == nil {
		return err
	}
	err = eachGroup(ctx, store, func(s *Semaphore, st State) error {
		slots, err := s.readSlots(ctx, st, st.Holders)
		for _, slot := range slots {
			if slot.Expired || slot.Holder == h.Holder {
				if err := s.Evict(ctx, slot, "reboots were resumed"); err != nil && !errors.Is(err, ErrHolderMissing) {
					return err
				}
			}
		}
		return err
	})
	if err == nil { // a second pass, because an eviction can store the halt in all groups
		err = eachGroup(ctx, store, func(s *Semaphore, _ State) error { return s.setHalted(ctx, false) })
	}
	if err != nil {
		return err
	}
	return remove(ctx, store, haltKey)
}

// findHalt also finds a halt that is not stored yet, because no machine has acted on an expired slot.
func findHalt(ctx context.Context, store kv.Store) (h *Halt, stored bool, err error) {
	ev, err := get(ctx, store, haltKey)
	if err == nil {
		if h = new(Halt); json.Unmarshal([]byte(ev.Node.Value), h) != nil {
			h.Reason = haltKey + " is not valid JSON"
		}
		return h, true, nil
	}
	if !errors.Is(err, kv.ErrKeyNotFound) {
		return nil, false, fmt.Errorf("read %s: %w", haltKey, err)
	}
	err = eachGroup(ctx, store, func(s *Semaphore, st State) error {
		if st.halted && h == nil { // HaltAll and Resume have run at the same time
			h, stored = &Halt{Reason: "the reason is unknown"}, true
		}
		slots, err := s.readSlots(ctx, st, st.halting)
		for _, slot := range slots {
			if !slot.Expired {
				continue
			}
			// A release also deletes the key of the slot, and may have happened since st was read.
			if st, err = s.Status(ctx); err != nil {
				return err
			}
			if slices.Contains(st.halting, slot.Holder) {
				h, stored = &Halt{Holder: slot.Holder, Reason: "did not complete its reboot before its slot expired"}, false
			}
		}
		return err
	})
	return h, stored, err
}

// checkHalt returns ErrHalted during a halt. It stores the halt of an expired slot.
func (s *Semaphore) checkHalt(ctx context.Context) error {
	h, stored, err := findHalt(ctx, s.store)
	if h != nil && !stored {
		h.Time = time.Now().UTC()
		err = HaltAll(ctx, s.store, *h)
	}
	if h == nil || err != nil {
		return err
	}
	return fmt.Errorf("%w: %s", ErrHalted, h)
}

func (s *Semaphore) setHalted(ctx context.Context, halted bool) error {
	unchanged := errors.New("unchanged")
	_, err := s.change(ctx, nil, func(st State) (State, error) {
		free := -len(st.Holders) // no release can free a slot
		if !halted {
			free += st.Max
		}
		if st.halted == halted && st.Free == free {
			return st, unchanged
		}
		st.halted, st.Free = halted, free
		return st, nil
	})
	if errors.Is(err, unchanged) {
		return nil
	}
	return err
}

// eachGroup calls visit with the semaphore of each group, until the first error. It skips a semaphore with
// an invalid value, which gives no slot to any machine.
func eachGroup(ctx context.Context, store kv.Store, visit func(*Semaphore, State) error) error {
	names, err := Groups(ctx, store)
	for _, name := range names {
		s, err := NewSemaphore(SemaphoreConfig{Store: store, Group: name})
		if err != nil {
			return err
		}
		st, err := s.Status(ctx)
		if err == nil {
			err = visit(s, st)
		}
		if err != nil && !errors.Is(err, errValue) {
			return err
		}
	}
	return err
}
