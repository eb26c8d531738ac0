package recordstore

import (
	"context"
	"errors"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/unit"
)

// This file binds a service to its unit.Profile.State. The mark is in the object key of the unit, and not in its file,
// so that an upgrade can set it without a restart.

// GuardsData returns Config.GuardData.
func (r *Registry) GuardsData() bool { return r.guardData }

// mustBindState reports whether a file that is stored now has state that binds its unit.
func (r *Registry) mustBindState(name string, f *unit.File) bool {
	return r.guardData && unit.ProfileOf(name, f).State != nil
}

// BindState makes the [unit.Profile.State] of a stored unit a part of its volumes, also for its later files. The
// engine then records these volumes where the unit runs. The unit neither restarts nor moves. The leading engine
// calls BindState while GuardsData reports true. A retry is safe.
func (r *Registry) BindState(ctx context.Context, name string) error {
	for {
		err := r.tryBindState(ctx, name)
		switch {
		case errors.Is(err, kv.ErrKeyNotFound):
			return about("unit "+name, ErrUnitNotFound)
		case !conditionFailed(err):
			return about("unit "+name, err)
		}
	}
}

func (r *Registry) tryBindState(ctx context.Context, name string) error {
	key := r.keys.object(name)
	ev, err := r.read(ctx, key, false)
	if err != nil {
		return err
	}
	before, err := decodeUnitObject(ev.Node.Value)
	if err != nil || before.State {
		return err
	}
	f, err := r.File(ctx, before.UnitHash)
	if err != nil {
		return err
	}
	after := before
	after.State = true
	if after.Tied { // else all links are old
		after.Old = append(stored.LinkNames(unit.Links{Volumes: unit.ProfileOf(name, f).State}), before.Old...)
	}
	value := level.KeepUnknownFields(ev.Node.Value, encode(before), encode(after))
	_, err = r.write(ctx, "swap", key, f, func(ctx context.Context) (kv.Event, error) {
		return r.store.CompareAndSwap(ctx, key, value, kv.Condition{PrevIndex: ev.Node.ModifiedIndex}, kv.UpdateOptions{})
	})
	return err
}
