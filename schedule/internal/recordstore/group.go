package recordstore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
)

// VolumeGroups reads the records of all groups.
func (r *Registry) VolumeGroups(ctx context.Context) (record.VolumeGroups, error) {
	return readPart(ctx, r, (*Cache).VolumeGroups, r.keys.key(groupsDir))
}

// VolumeGroups is like [Registry.VolumeGroups]. Their slices must not be modified.
func (c *Cache) VolumeGroups() record.VolumeGroups {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.SortedFunc(maps.Values(c.records.groups.byID), func(a, b record.VolumeGroup) int { return cmp.Compare(a.ID, b.ID) })
}

// UpdateVolumeGroup changes a record with compare-and-swap. It calls change, perhaps several times, with the
// record or with the zero value, and writes only a difference. It fails with an [*InvalidError] if the change would
// break an invariant of the record.
func (r *Registry) UpdateVolumeGroup(ctx context.Context, id string, change func(*record.VolumeGroup) error) error {
	if err := checkSegment("ID of a volume group", id); err != nil {
		return err
	}
	return update(ctx, r, r.keys.key(groupsDir, id), func(g *record.VolumeGroup) (time.Duration, error) {
		before := *g
		before.Volumes = slices.Clone(g.Volumes)
		before.Holders = slices.Clone(g.Holders)
		before.Kept = slices.Clone(g.Kept)
		if err := change(g); err != nil {
			return 0, err
		}
		ttl := transition.Tidy(g)
		if err := transition.Check(id, before, *g); err != nil {
			return 0, err
		}
		return ttl, r.handOverBackup(ctx, before, *g)
	}, "name", "machineID", "Name")
}

// ForgetKept ends the record of kept data. Its machine then deletes it. Data that a lost machine has not yet
// reported stays, and gets a new record when the machine returns.
func (r *Registry) ForgetKept(ctx context.Context, name string) error {
	all, err := r.VolumeGroups(ctx)
	if err != nil {
		return err
	}
	_, id, err := all.Kept(name)
	if err != nil {
		return err
	}
	return r.UpdateVolumeGroup(ctx, id, func(g *record.VolumeGroup) error {
		transition.KeptForgotten(g, name)
		return nil
	})
}

// leaveGroups takes the volumes of a move out of the groups of its source.
func (r *Registry) leaveGroups(ctx context.Context, l *layout.Layout, m record.Move) (err error) {
	for _, old := range l.Groups {
		err = errors.Join(err, r.UpdateVolumeGroup(ctx, old.ID, func(g *record.VolumeGroup) error {
			transition.VolumesMoved(g, m)
			return nil
		}))
	}
	return err
}

// update changes a key with JSON by compare-and-swap, unless its value stays the same. It keeps the fields of later
// versions, for which ids identify the elements of lists.
func update[T any](ctx context.Context, r *Registry, key string, change func(*T) (ttl time.Duration, _ error), ids ...string) error {
	for {
		var v T
		var ttl time.Duration
		ev, err := r.read(ctx, key, false)
		isNew := errors.Is(err, kv.ErrKeyNotFound)
		if err == nil {
			err = json.Unmarshal([]byte(ev.Node.Value), &v)
		}
		before := encode(v)
		if err == nil || isNew {
			ttl, err = change(&v)
		}
		switch after := encode(v); {
		case err != nil || after == before:
			return err
		case isNew:
			_, err = r.create(ctx, key, after, ttl)
		default:
			_, err = r.compareAndSwap(ctx, key, level.KeepUnknownFields(ev.Node.Value, before, after, ids...), kv.Condition{PrevIndex: ev.Node.ModifiedIndex}, ttl)
		}
		if !conditionFailed(err) && !errors.Is(err, kv.ErrKeyExists) {
			return err
		}
	}
}

// groupRecords has the keys of groupsDir.
type groupRecords struct {
	byID       map[string]record.VolumeGroup
	repository record.Repository
	removals   map[string]record.Removal
}

func (r *groupRecords) set(name string, n *kv.Node) {
	if name == repositoryKey {
		if r.repository = (record.Repository{}); n != nil {
			_ = json.Unmarshal([]byte(n.Value), &r.repository) // an invalid value counts as missing
		}
		return
	}
	if strings.HasPrefix(name, removalPrefix) {
		r.setRemoval(name, n)
		return
	}
	delete(r.byID, name)
	if g := (record.VolumeGroup{}); n != nil && json.Unmarshal([]byte(n.Value), &g) == nil && g.ID == name {
		r.byID[name] = g
	}
}

// Histories reads the releases of all applications, to which the marks and the points of the groups refer.
func (r *Registry) Histories(ctx context.Context) ([]release.History, error) {
	return readPart(ctx, r, (*Cache).Histories, r.keys.key(applicationsDir))
}
