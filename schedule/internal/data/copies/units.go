//go:build linux

package copies

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Check implements agentparts.Pool.
func (k *Keeper) Check(ctx context.Context, volumes []unit.Volume) error {
	return k.Disk.MakeRoom(ctx, volumes)
}

// Accept lets the agent ask whether some volumes should enter the pool for Pool=auto.
func (k *Keeper) Accept(ctx context.Context, volumes []unit.Volume) error {
	return k.Disk.Accept(ctx, volumes)
}

// Arrange implements agentparts.Pool. A volume of another group first leaves that one.
func (k *Keeper) Arrange(ctx context.Context, u unit.Unit, want record.VolumeGroup) error {
	return k.locked(ctx, "", func() error { // two units must not both begin their group
		for _, v := range slices.SortedFunc(slices.Values(want.Volumes), func(a, b unit.Volume) int { return strings.Compare(a.Name, b.Name) }) {
			if err := k.arrange(ctx, u, v, &want); err != nil {
				return fmt.Errorf("volume %s: %w", v.Name, err)
			}
		}
		if want.Copies == 0 || want.ID == "" {
			return nil
		}
		return k.Registry.UpdateVolumeGroup(ctx, want.ID, func(g *record.VolumeGroup) error {
			transition.RulesChanged(g, k.self, want.GroupRules)
			return nil
		})
	})
}

// arrange brings one volume into a group, or out of the pool. It sets the ID of a new group.
func (k *Keeper) arrange(ctx context.Context, u unit.Unit, v unit.Volume, want *record.VolumeGroup) error {
	groups, err := k.Registry.VolumeGroups(ctx)
	if err != nil {
		return err
	}
	groups = slices.DeleteFunc(groups, func(g record.VolumeGroup) bool { return g.Machine != k.self })
	isMember := func(name string) bool { return slices.Contains(want.Units, name) }
	for _, g := range groups {
		isBegun := slices.Contains(g.Units, u.Name) || want.Auto && g.Auto && slices.ContainsFunc(g.Units, isMember)
		if want.ID == "" && want.Copies > 0 && isBegun {
			want.ID = g.ID
		}
	}
	if groups.Of(v.Name, k.self).ID == want.ID && want.ID != "" && want.Copies > 0 {
		return nil
	}
	for _, g := range groups {
		for _, o := range g.Volumes {
			if err == nil && o.Overlaps(v.Name) {
				err = k.release(ctx, g.ID, o)
			}
		}
	}
	if err != nil || want.Copies == 0 {
		return err
	}
	want.ID = cmp.Or(want.ID, epoch.Name())
	return k.adopt(ctx, u, v, *want)
}

// adopt copies a volume into the live data. From the write of the record on, that copy counts.
func (k *Keeper) adopt(ctx context.Context, u unit.Unit, v unit.Volume, want record.VolumeGroup) error {
	return k.current(ctx, want.ID, func(g record.VolumeGroup) (err error) {
		into, next := liveOf(g), g.Epoch
		if g.Epoch == "" {
			next = epoch.Name()
			into = nextOf(want.ID, next)
			err = k.Disk.Create(ctx, into)
		} else if _, err = k.open(ctx, g); err == nil {
			err = k.dropOthers(ctx, g)
		}
		if err == nil {
			err = k.Disk.Adopt(ctx, into, u, v)
		}
		if err == nil {
			_, err = k.Disk.Version(into)
		}
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		err = k.Registry.UpdateVolumeGroup(context.WithoutCancel(ctx), want.ID, func(now *record.VolumeGroup) error {
			if now.Epoch != g.Epoch {
				return errMoved
			}
			want.Epoch = next
			transition.VolumeJoined(now, want, k.Machine, v)
			return nil
		})
		if err != nil {
			return err
		}
		if err := k.Disk.SetOriginalAside(ctx, v); err != nil { // Attach keeps the files under another name
			k.Logger.Warn("failed to set the files from before the pool aside", "volume", v.Name, "err", err)
		}
		return nil
	})
}

// release is the reverse of adopt. The sweep then keeps the files in the pool.
func (k *Keeper) release(ctx context.Context, id string, v unit.Volume) error {
	return k.current(ctx, id, func(g record.VolumeGroup) error {
		records, err := k.Registry.Volumes(ctx)
		if err == nil {
			_, err = k.open(ctx, g)
		}
		if err == nil {
			err = k.Disk.Release(ctx, liveOf(g), v)
		}
		ctx := context.WithoutCancel(ctx)
		for _, r := range records {
			if err == nil && r.Machine == k.self && r.Name == v.Name {
				err = k.Registry.ReplaceEpoch(ctx, r.Name, k.self, epoch.Present)
			} else if err == nil && r.Machine == k.self && strings.HasPrefix(r.Name, v.Name+"/") { // a part need not exist
				err = k.Registry.ReplaceEpoch(ctx, r.Name, k.self, epoch.Any)
			}
		}
		if err != nil {
			return err
		}
		return k.update(ctx, g, func(g *record.VolumeGroup) { transition.VolumeLeft(g, v) })
	})
}

// Attach implements agentparts.Pool.
func (k *Keeper) Attach(ctx context.Context, live string, v unit.Volume, isAlone bool) (fault, err error) {
	s := parse(live)
	attach := func(g record.VolumeGroup) error {
		if !isAlone && (g.Epoch != s.epoch || !g.Has(v.Name)) {
			return errMoved
		}
		if _, fault = k.open(ctx, g); !errors.As(fault, new(faultError)) { // units can write data that gets no snapshots
			fault = k.Disk.Attach(ctx, live, v)
		}
		return ctx.Err()
	}
	if isAlone {
		err = k.locked(ctx, s.group, func() error { return attach(record.VolumeGroup{ID: s.group, Epoch: s.epoch, Machine: k.self}) })
	} else {
		err = k.current(ctx, s.group, attach)
	}
	return fault, err
}

// Shows implements agentparts.Pool.
func (k *Keeper) Shows(ctx context.Context, live string, v unit.Volume) error {
	if err := k.checkPool(); err != nil {
		return err
	}
	return k.Disk.Shows(ctx, live, v)
}

// withWork lets a function fill a subvolume under the lock, and another one use it. Then it deletes it.
func (k *Keeper) withWork(ctx context.Context, id, purpose string, fill, use func(name string) error) (err error) {
	name := id + "/work-" + purpose
	defer k.pin(name)()
	if err = k.locked(ctx, id, func() error { return k.Disk.Delete(ctx, name) }); err == nil {
		err = fill(name)
	}
	if err == nil {
		err = use(name)
	}
	return errors.Join(err, k.Disk.Delete(context.WithoutCancel(ctx), name))
}

// Export writes a volume of a group from a snapshot, so its units may go on.
func (k *Keeper) Export(ctx context.Context, id, volume string, w io.Writer) error {
	return k.withWork(ctx, id, epoch.Name(), func(name string) error {
		return k.current(ctx, id, func(g record.VolumeGroup) error {
			if _, err := k.open(ctx, g); err != nil {
				return err
			}
			return k.Disk.Clone(ctx, liveOf(g), name, true)
		})
	}, func(name string) error { return k.Disk.Export(ctx, name, volume, w) })
}

// Import replaces a volume of a group, and returns the path of the kept data.
func (k *Keeper) Import(ctx context.Context, id, volume string, r io.Reader) (kept string, err error) {
	err = k.current(ctx, id, func(g record.VolumeGroup) error {
		if _, err := k.open(ctx, g); err != nil {
			return err
		}
		return k.Disk.Import(ctx, liveOf(g), volume, r, func() (err error) { kept, err = k.keep(ctx, g, liveOf(g)); return err })
	})
	return k.Disk.Path(kept), err
}
