//go:build linux

package copies

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/parts/agentparts"
	"github.com/strakeproject/strake/schedule/record"
)

const (
	healthInterval = 5 * time.Second
	// The pause before a repair doubles from minRepairPause to maxRepairPause. Only calmTime without a fault resets it.
	minRepairPause = 2 * time.Second
	maxRepairPause = time.Minute
	calmTime       = 10 * time.Minute
)

// health is the state of the pool. The zero value takes writes.
type health struct {
	isFull bool
	fault  error // why the pool needs a repair, or nil
}

func (k *Keeper) lastHealth() health {
	if h := k.health.Load(); h != nil {
		return *h
	}
	return health{}
}

// Watch looks after the pool until ctx ends. It needs no store. A broken pool heals in these steps:
//
//  1. Shows and Attach fail with agentparts.ErrPoolBroken, so the agent stops all units that have the pool open.
//  2. The Keeper mounts the pool again. That fails while a unit runs, or the disk refuses writes, so it tries again and again.
//  3. Attach works again, and the agent starts the units.
//
// The agent would notice steps 1 and 3 within a minute. VolumeGroup.Fault tells it at once.
func (k *Keeper) Watch(ctx context.Context) {
	var repaired time.Time
	pause := minRepairPause
	for wait.Sleep(ctx, wait.UntilBeat(healthInterval)) == nil {
		h := k.lookAtPool(ctx)
		if ctx.Err() != nil {
			return
		}
		k.health.Store(new(h))
		if h.fault == nil {
			continue
		}
		k.Logger.Error("the pool is broken, stopping its units for a repair", "err", h.fault)
		if time.Since(repaired) > calmTime {
			pause = minRepairPause
		}
		k.announce(ctx)
		for cause := h.fault; h.fault != nil; pause = min(2*pause, maxRepairPause) {
			if wait.Sleep(ctx, pause) != nil {
				return
			}
			h = k.repair(ctx, cause)
			k.health.Store(new(h))
		}
		repaired = time.Now()
		k.Logger.Info("the pool is repaired")
		k.announce(ctx)
	}
}

func (k *Keeper) lookAtPool(ctx context.Context) health {
	err := k.Disk.Health(ctx)
	if errors.Is(err, syscall.ENOSPC) {
		return health{isFull: true}
	}
	return health{fault: err}
}

// repair is one attempt of step 2.
func (k *Keeper) repair(ctx context.Context, cause error) health {
	if err := k.Disk.Repair(ctx); err != nil {
		return health{fault: fmt.Errorf("%w; the last try to mount it again: %s", cause, textOf(err))}
	}
	return k.lookAtPool(ctx)
}

// announce brings VolumeGroup.Fault up to date for the live data of this machine.
func (k *Keeper) announce(ctx context.Context) {
	cache := k.cache.Load()
	if cache == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, healthInterval)
	defer cancel()
	for _, g := range cache.VolumeGroups() {
		if g.Machine == k.self && g.Epoch != "" {
			_, _ = k.takeWithMark(ctx, g.ID, false) // the job of the snapshots tries again
		}
	}
}

// checkPool fails from the fault of the pool until its repair.
func (k *Keeper) checkPool() error {
	if k.lastHealth().fault != nil {
		return agentparts.ErrPoolBroken
	}
	return nil
}

// Conditions returns what the pool means for its machine. It does not wait.
func (k *Keeper) Conditions() record.Conditions {
	switch h := k.lastHealth(); {
	case h.fault != nil:
		return record.Conditions{record.PoolBroken: textOf(h.fault)}
	case h.isFull:
		return record.Conditions{record.PoolFull: "its disk has no more room" + k.describeSnapshots()}
	}
	return nil
}

// describeSnapshots names the snapshots on this machine that may keep deleted files for long.
func (k *Keeper) describeSnapshots() string {
	const maxNames = 5
	cache := k.cache.Load()
	if cache == nil {
		return ""
	}
	var names []string
	for _, g := range cache.VolumeGroups() {
		for _, kept := range g.Kept {
			if kept.Machine != k.self || kept.Snapshot == "" || kept.IsMissing {
				continue
			}
			kind := "kept data"
			if kept.Update != nil {
				kind = "recovery point"
			}
			names = append(names, fmt.Sprintf("the %s %s of %s", kind, kept.Name, strings.Join(kept.Volumes, " and ")))
		}
		for _, h := range g.Holders {
			switch {
			case h.Snapshot == "":
			case h.Machine == k.self:
				names = append(names, "the copy of "+g.Subject())
			case g.Machine == k.self && h.Behind && !g.Auto:
				names = append(names, fmt.Sprintf("the last one of %s that %s has got", g.Subject(), cache.MachineName(h.Machine)))
			}
		}
	}
	if len(names) > maxNames {
		names = append(slices.Clip(names[:maxNames]), fmt.Sprint(len(names)-maxNames, " more"))
	}
	if names == nil {
		return ""
	}
	return "; these snapshots take space, also for deleted files: " + strings.Join(names, ", ")
}
