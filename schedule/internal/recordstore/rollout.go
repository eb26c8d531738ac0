package recordstore

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// rolloutValue is the value of a rollout's key.
type rolloutValue struct {
	State    record.RolloutState
	New, Old string
	Message  string            `json:",omitempty"`
	Machine  string            `json:",omitempty"`
	Journal  []string          `json:",omitempty"`
	Machines map[string]string `json:",omitempty"`
	Keeps    []string          `json:",omitempty"`
	ID       string            `json:",omitempty"`
	Failed   time.Time         `json:",omitzero"`
	Links    *unit.Links       `json:",omitempty"`
	Changed  time.Time         `json:",omitzero"`
	Undo     bool              `json:",omitempty"`
	Proven   bool              `json:",omitempty"`
}

func encodeRollout(r record.Rollout) string {
	v := rolloutValue{State: r.State, New: r.New.String(), Old: r.Old.String(), Message: r.Message, Machine: r.Machine, Journal: r.Journal, Machines: map[string]string{}}
	v.Keeps, v.Links, v.ID, v.Failed = r.Stored.Keeps, r.Stored.Links, r.Stored.ID, r.Failed
	v.Changed = r.Stored.Changed
	v.Undo = r.Stored.IsUndo
	v.Proven = r.Stored.IsProven
	for id, h := range r.Machines {
		v.Machines[id] = h.String()
	}
	var old rolloutValue
	if json.Unmarshal([]byte(r.Stored.Value), &old) != nil {
		return encode(v)
	}
	return level.KeepUnknownFields(r.Stored.Value, encode(old), encode(v))
}

// decodeRollout returns nil if the value is invalid.
func decodeRollout(name string, n kv.Node) *record.Rollout {
	var v rolloutValue
	if json.Unmarshal([]byte(n.Value), &v) != nil {
		return nil
	}
	r := &record.Rollout{Unit: name, State: v.State, Message: v.Message, Machine: v.Machine, Journal: v.Journal, Machines: map[string]unit.Hash{}}
	r.Stored.Keeps, r.Stored.Links, r.Stored.ID, r.Failed = v.Keeps, v.Links, v.ID, v.Failed
	r.Stored.Key = keyOf(&n)
	r.Stored.Changed = v.Changed
	r.Stored.IsUndo = v.Undo
	r.Stored.IsProven = v.Proven
	var errs [2]error
	r.New, errs[0] = unit.ParseHash(v.New)
	r.Old, errs[1] = unit.ParseHash(v.Old)
	if errors.Join(errs[:]...) != nil {
		return nil
	}
	for id, text := range v.Machines {
		h, err := unit.ParseHash(text)
		if err != nil {
			return nil
		}
		r.Machines[id] = h
	}
	return r
}

// RollOut asks the engine to replace the file of a launched unit. The request supersedes an
// unfinished rollout of the unit. RollOut does nothing if the unit would end up with this file
// anyway.
func (r *Registry) RollOut(ctx context.Context, name string, f *unit.File) error {
	return r.rollOut(ctx, name, f, false)
}

func (r *Registry) rollOut(ctx context.Context, name string, f *unit.File, isUndo bool) error {
	return r.rollOutAfter(ctx, name, f, isUndo, unit.Hash{})
}

// rollOutAfter fails with ErrRolloutChanged if the unit is about to have another file than seen, unless that is zero.
func (r *Registry) rollOutAfter(ctx context.Context, name string, f *unit.File, isUndo bool, seen unit.Hash) error {
	if _, err := r.writeFile(ctx, name, f, record.Launched); err != nil {
		return err
	}
	if r.mustBindState(name, f) { // the engine must know the volumes of the new file
		if err := r.BindState(ctx, name); err != nil {
			return err
		}
	}
	for {
		u, err := r.Unit(ctx, name)
		if err != nil {
			return err
		}
		next := record.Rollout{Unit: name, State: record.RolloutPending, New: f.Hash(), Old: u.Hash, Stored: stored.Rollout{IsUndo: isUndo}}
		if links := u.Stored.Provenance.ProfileOf(name, f).Links; !stored.SameLinks(links, u.Profile.Links) {
			next.Stored.Links = &links
		}
		if changed, _ := u.WithFile(f); len(changed.Options.Secrets) > 0 || unit.Name(name).IsQuadlet() { // writeFile has checked it
			next.Stored.ID = rand.Text()
		}
		expected := u.Hash // the file that the unit will have without this rollout
		if u.Rollout != nil {
			next.Stored.Index = u.Rollout.Stored.Index
		}
		if u.RollingOut() {
			next.Old, next.Machines, next.Stored.Keeps = u.Rollout.Old, u.Rollout.Machines, u.Rollout.Stored.Keeps
			if expected = u.Rollout.New; u.Rollout.State == record.RolloutFailed {
				expected = u.Rollout.Old
			}
		}
		if expected == next.New {
			return nil
		}
		if seen != (unit.Hash{}) && seen != expected {
			return about("unit "+name, ErrRolloutChanged)
		}
		if err := r.inheritImages(ctx, u, f, isUndo); err != nil {
			return err
		}
		if err := r.SetRollout(ctx, next); !errors.Is(err, ErrRolloutChanged) {
			return err
		}
	}
}

// SetRollout stores a modified copy of Unit.Rollout, with compare-and-swap. If another process
// has changed the rollout since it was read, SetRollout fails with ErrRolloutChanged.
func (r *Registry) SetRollout(ctx context.Context, next record.Rollout) error {
	if next.Stored.IsUndo && next.State == record.RolloutComplete { // first, because a client may scale as soon as the undo is complete
		if err := r.takeBackTemplate(ctx, next); err != nil {
			return err
		}
	}
	key := r.keys.rollout(next.Unit)
	next.Stored.Changed = time.Time{}
	if next.State == record.RolloutUpdating || next.State == record.RolloutFailed {
		next.Stored.Changed = time.Now().UTC()
	}
	var err error
	if next.Stored.Index == 0 {
		if _, err = r.create(ctx, key, encodeRollout(next), 0); err == nil {
			// Delete the key again if the unit was just destroyed. Otherwise a later unit with
			// the same name would inherit the rollout.
			if err = r.checkExists(ctx, next.Unit); err != nil {
				return errors.Join(err, r.delete(ctx, key, kv.DeleteOptions{}))
			}
		}
	} else {
		_, err = r.compareAndSwap(ctx, key, encodeRollout(next), kv.Condition{PrevIndex: next.Stored.Index}, 0)
	}
	if conditionFailed(err) || errors.Is(err, kv.ErrKeyExists) {
		err = ErrRolloutChanged
	}
	return about("unit "+next.Unit, err)
}

// SwapFile is a compare-and-swap of a unit's file. The new file must already be in the
// registry. If the unit has neither the old nor the new file, SwapFile fails with
// ErrRolloutChanged.
func (r *Registry) SwapFile(ctx context.Context, name string, from, to unit.Hash) error {
	f, err := r.File(ctx, to)
	if err != nil {
		return fmt.Errorf("unit %s: %w", name, err)
	}
	key := r.keys.object(name)
	ev, err := r.read(ctx, key, false)
	if err != nil {
		return fmt.Errorf("unit %s: %w", name, err)
	}
	o, err := decodeUnitObject(ev.Node.Value)
	switch {
	case err != nil:
		return fmt.Errorf("unit %s: %w", name, err)
	case o.UnitHash == to:
		return nil
	case o.UnitHash != from:
		return fmt.Errorf("unit %s: %w", name, ErrRolloutChanged)
	}
	old, err := r.File(ctx, from)
	if err != nil {
		return fmt.Errorf("unit %s: %w", name, err)
	}
	p := o.After(o.ProfileOf(name, old).Links, o.ProfileOf(name, f).Links)
	object, err := objectOf(name, f, true, true, p)
	if err != nil { // a failed rollout returns to the file of an earlier version
		object, err = objectOf(name, f, true, false, p)
	}
	if err != nil {
		object, err = objectOf(name, f, false, false, p)
	}
	if err != nil {
		return err
	}
	object = level.KeepUnknownFields(ev.Node.Value, encode(o), object)
	_, err = r.write(ctx, "swap", key, f, func(ctx context.Context) (kv.Event, error) {
		return r.store.CompareAndSwap(ctx, key, object, kv.Condition{PrevIndex: ev.Node.ModifiedIndex}, kv.UpdateOptions{})
	})
	if conditionFailed(err) {
		err = ErrRolloutChanged
	}
	return about("unit "+name, err)
}

// File reads a unit file.
func (r *Registry) File(ctx context.Context, h unit.Hash) (*unit.File, error) {
	ev, err := r.read(ctx, r.keys.file(h), false)
	if err != nil {
		return nil, err
	}
	return decodeFile(ev.Node.Value)
}

// Rollouts reads the last rollout of each unit, sorted by unit.
func (r *Registry) Rollouts(ctx context.Context) ([]record.Rollout, error) {
	loaded, err := r.readRecords(ctx, r.keys.units())
	if err != nil {
		return nil, err
	}
	var list []record.Rollout
	for _, name := range slices.Sorted(maps.Keys(loaded.units)) {
		if rec := loaded.units[name]; rec.object != nil && rec.rollout != nil {
			list = append(list, *rec.rollout)
		}
	}
	return list, nil
}
