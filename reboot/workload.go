package reboot

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
)

// Workload is the work of a cluster, which a reboot must not harm. The RebootGuard of package
// schedule/api is a Workload.
type Workload interface {
	// Admit returns nil if holder may go down together with the other holders of all groups.
	Admit(ctx context.Context, holder string, others []string) error
	// Baseline describes all that works now. The store keeps the text until the slot is released.
	Baseline(ctx context.Context) (string, error)
	// Verify waits until all of a baseline works again. If ctx ends first, the error names what is broken.
	Verify(ctx context.Context, holder, baseline string) error
	// IsHarm reports whether an error of Verify, of a drain or of an undrain proves that the reboot has
	// broken something. The reboot has then failed, even if a retry succeeds.
	IsHarm(err error) bool
}

// plumbing has the methods of a Semaphore that only the Coordinator and package fleetlock call.
type plumbing struct{ *Semaphore }

type door = friend.Door[plumbing]

// Admit returns nil if reboots are not halted, and the Workload can spare holder. Call it before Lock,
// after Lock, and after the drain. If it fails, release the slot and retry after a random time. Of two
// machines that take slots at the same time, at least one sees the other in its second call.
//
// The first call with a slot stores the baseline for Verify.
func (s plumbing) Admit(ctx context.Context, holder string) error {
	if err := s.checkHalt(ctx); err != nil || s.workload == nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*requestTimeout)
	defer cancel()
	var others []string
	held := false
	err := eachGroup(ctx, s.store, func(group *Semaphore, st State) error {
		slots, err := group.readSlots(ctx, st, st.Holders)
		for _, slot := range slots {
			if slot.Holder == holder {
				held = held || group.key == s.key
			} else if !slot.Expired {
				others = append(others, slot.Holder)
			}
		}
		return err
	})
	if err != nil {
		return err
	}
	if err := s.workload.Admit(ctx, holder, others); err != nil || !held {
		return err
	}
	baseline, err := s.workload.Baseline(ctx)
	if err != nil {
		return err
	}
	return create(ctx, s.store, s.baselineKey(holder), baseline)
}

// Verify waits until all that worked before the reboot of holder works again. Without a slot or a baseline
// it returns nil. A retry is safe.
func (s plumbing) Verify(ctx context.Context, holder string) error {
	if s.workload == nil {
		return nil
	}
	if held, err := s.holds(ctx, holder); !held {
		return err
	}
	ev, err := get(ctx, s.store, s.baselineKey(holder))
	if errors.Is(err, kv.ErrKeyNotFound) {
		return nil
	} else if err != nil {
		return fmt.Errorf("read %s: %w", s.baselineKey(holder), err)
	}
	return s.workload.Verify(ctx, holder, ev.Node.Value)
}

// Fail reports that the reboot of holder has failed. With SemaphoreConfig.HaltOnFailure it halts all reboots,
// unless holder has no slot: an operator has then accepted the failure. A retry is safe.
func (s plumbing) Fail(ctx context.Context, holder, reason string) error {
	if !s.haltOnFailure {
		return nil
	}
	if held, err := s.holds(ctx, holder); !held {
		return err
	}
	s.log.Error("halting all reboots", "holder", holder, "reason", reason)
	return HaltAll(ctx, s.store, Halt{Reason: reason, Holder: holder, Time: time.Now().UTC()})
}

func (s *Semaphore) holds(ctx context.Context, holder string) (bool, error) {
	st, err := s.Status(ctx)
	return slices.Contains(st.Holders, holder), err
}

func (s *Semaphore) baselineKey(holder string) string {
	return kv.Join(kv.Parent(s.key), "_baselines", kv.Base(s.slotKey(holder)))
}
