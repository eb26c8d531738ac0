package reboot

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/strakeproject/strake/kv"
)

// Slot describes the slot of one holder. If locksmith has taken the slot, only Holder is set.
//
// The store measures the TTL, so wrong clocks of machines cannot end a slot early:
//
//  1. Lock writes the key _slots/HOLDER with the TTL.
//  2. Lock adds the holder to the semaphore, and also to its list "expiring".
//  3. If a holder is in this list and its key is gone, the next Lock removes the holder.
//
// With SemaphoreConfig.HaltOnFailure the list is "halting", and step 3 is a [Halt]. Version 0.1.0 treats that
// list as locksmith does, so it never takes the slot of such a holder.
//
// When locksmith writes the semaphore, it drops the list. The current slots then no longer expire.
// This is the safe outcome, because locksmith may have released a slot and taken it again.
type Slot struct {
	Holder string
	// Fence is higher for each new slot. Other systems can use it to refuse an earlier holder.
	Fence uint64
	// Since is when the holder took the slot. Expiration is zero if the slot does not expire.
	Since, Expiration time.Time
	// Expired is true if the TTL is over. The next Lock of any machine releases the slot, or halts.
	Expired bool

	modified uint64 // ModifiedIndex of the key
}

// Slots returns the slots that are taken, sorted by holder.
func (s *Semaphore) Slots(ctx context.Context) ([]Slot, error) {
	st, err := s.Status(ctx)
	if err != nil {
		return nil, err
	}
	return s.readSlots(ctx, st, st.Holders)
}

// Renew confirms that holder has a slot, and restarts its TTL. It fails with [ErrHolderMissing] if
// the slot has expired or was released. A retry is safe.
func (s *Semaphore) Renew(ctx context.Context, holder string) error {
	st, err := s.Status(ctx)
	switch {
	case err != nil:
		return err
	case !slices.Contains(st.Holders, holder):
		return ErrHolderMissing
	case !st.hasTTL(holder):
		return nil
	}
	slot, err := s.readSlot(ctx, st, holder)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err = s.store.Update(ctx, s.slotKey(holder), slot.Since.Format(time.RFC3339), kv.UpdateOptions{TTL: s.ttl})
	if errors.Is(err, kv.ErrKeyNotFound) {
		return ErrHolderMissing
	}
	return err
}

// Eviction records that a holder has lost its slot to an operator or to the TTL.
type Eviction struct {
	Holder string    `json:"holder"`
	Reason string    `json:"reason"`
	Time   time.Time `json:"time"`
}

// LastEviction returns the last eviction of the group, or the zero Eviction.
func (s *Semaphore) LastEviction(ctx context.Context) (e Eviction, err error) {
	ev, err := get(ctx, s.store, s.evictionKey())
	if err == nil {
		err = json.Unmarshal([]byte(ev.Node.Value), &e)
	}
	if err != nil && !errors.Is(err, kv.ErrKeyNotFound) {
		return e, fmt.Errorf("read %s: %w", s.evictionKey(), err)
	}
	return e, nil
}

func (s *Semaphore) recordEviction(ctx context.Context, holder, reason string) {
	s.log.Warn("evicted a holder of the reboot semaphore", "holder", holder, "reason", reason)
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	value, _ := json.Marshal(Eviction{holder, reason, time.Now().UTC()}) // cannot fail
	if _, err := s.store.Set(ctx, s.evictionKey(), string(value), kv.SetOptions{}); err != nil {
		s.log.Warn("failed to record the eviction", "err", err)
	}
}

func (s *Semaphore) evictionKey() string { return kv.Join(kv.Parent(s.key), "_eviction") }

// slotKey has a prefix before the name, so that a holder such as ".." stays in the directory.
func (s *Semaphore) slotKey(holder string) string {
	return kv.Join(kv.Parent(s.key), "_slots", "holder-"+url.QueryEscape(holder))
}

func (s *Semaphore) createSlot(ctx context.Context, holder string) error {
	if s.workload != nil { // locksmith releases a slot without deleting its baseline
		if err := remove(ctx, s.store, s.baselineKey(holder)); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if _, err := s.store.Set(ctx, s.slotKey(holder), time.Now().UTC().Format(time.RFC3339), kv.SetOptions{TTL: s.ttl}); err != nil {
		return fmt.Errorf("write %s: %w", s.slotKey(holder), err)
	}
	return nil
}

// deleteSlot deletes the baseline of a released slot, and its key unless the holder has written that again.
// A key that remains has no effect.
func (s *Semaphore) deleteSlot(ctx context.Context, slot Slot) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if ev, err := get(ctx, s.store, s.baselineKey(slot.Holder)); err == nil {
		_, _ = s.store.CompareAndDelete(ctx, ev.Node.Key, kv.Condition{PrevIndex: ev.Node.ModifiedIndex})
	}
	if slot.modified != 0 {
		_, _ = s.store.CompareAndDelete(ctx, s.slotKey(slot.Holder), kv.Condition{PrevIndex: slot.modified})
	}
}

func (s *Semaphore) readSlot(ctx context.Context, st State, holder string) (Slot, error) {
	ev, err := get(ctx, s.store, s.slotKey(holder))
	missing := errors.Is(err, kv.ErrKeyNotFound)
	if err != nil && !missing {
		return Slot{}, fmt.Errorf("read %s: %w", s.slotKey(holder), err)
	}
	slot := Slot{Holder: holder, Fence: ev.Node.CreatedIndex, modified: ev.Node.ModifiedIndex}
	slot.Since, _ = time.Parse(time.RFC3339, ev.Node.Value) // zero if it is unknown
	if st.hasTTL(holder) {
		slot.Expiration, slot.Expired = ev.Node.Expiration, missing
	}
	return slot, nil
}

func (s *Semaphore) readSlots(ctx context.Context, st State, holders []string) ([]Slot, error) {
	var slots []Slot
	for _, holder := range holders {
		slot, err := s.readSlot(ctx, st, holder)
		if err != nil {
			return nil, err
		}
		slots = append(slots, slot)
	}
	return slots, nil
}

// expired returns the holders whose slots have expired.
func (s *Semaphore) expired(ctx context.Context, st State) (holders []string, err error) {
	slots, err := s.readSlots(ctx, st, st.expiring)
	for _, slot := range slots {
		if slot.Expired {
			holders = append(holders, slot.Holder)
		}
	}
	return holders, err
}

// untilExpiry returns the time until the next slot expires. The clock of this machine may be wrong,
// so the result is between a second and a minute.
func (s *Semaphore) untilExpiry(ctx context.Context, st State) (time.Duration, error) {
	slots, err := s.readSlots(ctx, st, slices.Concat(st.expiring, st.halting))
	d := time.Minute
	for _, slot := range slots {
		if slot.Expired || !slot.Expiration.IsZero() {
			d = min(d, time.Until(slot.Expiration))
		}
	}
	return max(d, time.Second), err
}
