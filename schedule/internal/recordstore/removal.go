package recordstore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/internal/releases/remains"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file gives up the data of an application, see record.Removal. RequestRemoval writes in this order:
//
//  1. The note with the traces, so that a further request finds what is left.
//  2. The removal, not yet ready. The machines then make no kept data of its volumes.
//  3. The end of the releases, of the kept data, of the groups and of the records of the volumes.
//  4. The removal, ready. Each machine deletes its part.
//  5. The end of the secrets, and of the note.
//
// If the request ends before step 4, the data of the groups becomes kept data.

const (
	removalPrefix = "removal-"
	// The lives of a removal that is not ready, of one with work, and of a finished one.
	preparedLife = 5 * time.Minute
	pendingLife  = 30 * 24 * time.Hour
	finishedLife = 24 * time.Hour
)

// Removals is sorted by ID.
func (r *Registry) Removals(ctx context.Context) ([]record.Removal, error) {
	return readPart(ctx, r, (*Cache).Removals, r.keys.key(groupsDir))
}

// Removals is like [Registry.Removals].
func (c *Cache) Removals() []record.Removal {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.SortedFunc(maps.Values(c.records.groups.removals), func(a, b record.Removal) int { return cmp.Compare(a.ID, b.ID) })
}

// GroupsAndRemovals reads both at one moment.
func (r *Registry) GroupsAndRemovals(ctx context.Context) (record.VolumeGroups, []record.Removal, error) {
	c, err := readPart(ctx, r, func(c *Cache) *Cache { return c }, r.keys.key(groupsDir))
	if err != nil {
		return nil, nil, err
	}
	return c.VolumeGroups(), c.Removals(), nil
}

func (r *groupRecords) setRemoval(name string, n *kv.Node) {
	delete(r.removals, name)
	if removal := (record.Removal{}); n != nil && json.Unmarshal([]byte(n.Value), &removal) == nil && removalPrefix+removal.ID == name {
		r.removals[name] = removal
	}
}

// UpdateRemovalPart changes the work of a machine, if it has some. The change reports whether the machine has finished.
func (r *Registry) UpdateRemovalPart(ctx context.Context, id, machine string, change func(*record.RemovalPart) (isDone bool)) error {
	return update(ctx, r, r.keys.key(groupsDir, removalPrefix+id), func(removal *record.Removal) (time.Duration, error) {
		if part, isPending := removal.Pending[machine]; isPending && change(&part) {
			delete(removal.Pending, machine)
		} else if isPending {
			removal.Pending[machine] = part
		}
		return lifeOf(*removal), nil
	}, "Name")
}

func lifeOf(removal record.Removal) time.Duration {
	switch {
	case !removal.IsReady:
		return preparedLife
	case len(removal.Pending) > 0:
		return pendingLife
	}
	return finishedLife
}

// CancelRemovals is for a restored cluster, whose user wants data back.
func (r *Registry) CancelRemovals(ctx context.Context) error {
	all, err := r.Removals(ctx)
	for _, removal := range all {
		err = errors.Join(err, r.delete(ctx, r.keys.key(groupsDir, removalPrefix+removal.ID), kv.DeleteOptions{}))
	}
	return err
}

// DropVolume deletes a forgotten record whose files are gone.
func (r *Registry) DropVolume(ctx context.Context, name, machine string) error {
	_, err := r.updateVolume(ctx, name, func(copies []record.Volume) ([]record.Volume, error) {
		return slices.DeleteFunc(copies, func(v record.Volume) bool { return v.Machine == machine && v.Forgotten }), nil
	})
	return err
}

// RequestRemoval gives up all that [Registry.Remains] lists to go, and returns the work of the machines. The units must be
// destroyed. Confirmed has the items that a user has seen: a further volume or secret is an [*InvalidError], and then
// nothing has changed. After another error, repeat the request.
func (r *Registry) RequestRemoval(ctx context.Context, application record.ApplicationName, confirmed []record.Remnant) (record.Removal, error) {
	c, found, err := r.readRemains(ctx, application)
	if err != nil {
		return record.Removal{}, err
	}
	items := found.Items()
	removal := found.Removal(deleters(c.Layout()))
	removal.ID = epoch.Name()
	if err := cmp.Or(checkRemoval(c, removal), checkConfirmed(items, confirmed)); err != nil {
		return removal, err
	}
	store := func() error {
		_, err := r.set(ctx, r.keys.key(groupsDir, removalPrefix+removal.ID), encode(removal), lifeOf(removal))
		return err
	}
	if _, err := r.set(ctx, r.tracesKey(application), encode(found.Own), 0); err != nil {
		return removal, err
	}
	if err := store(); err != nil {
		return removal, err
	}
	if err := r.giveUp(ctx, c, found, items); err != nil {
		return removal, err
	}
	removal.IsReady = true
	if err := store(); err != nil {
		return removal, err
	}
	for _, item := range items {
		isSecret := item.Kind == record.RemnantSecret || item.Kind == record.RemnantCertificate
		if isSecret && item.Stays == "" {
			err = errors.Join(err, r.RemoveSecret(ctx, item.Name))
		}
	}
	if err != nil {
		return removal, err
	}
	return removal, r.delete(ctx, r.tracesKey(application), kv.DeleteOptions{})
}

// canDelete is false for a machine with fleetd.
func canDelete(m record.Machine) bool {
	return m.Facts[label.PoolFact]+m.Facts[label.PoolLacksFact] != ""
}

// deleters returns the machines that may have networks, images or snapshots that no record names.
func deleters(l *layout.Layout) (ids []string) {
	for id := range l.Names {
		if m, isUp := l.Machines[id]; !isUp || canDelete(m) {
			ids = append(ids, id)
		}
	}
	return ids
}

func checkRemoval(c *Cache, removal record.Removal) error {
	l := c.Layout()
	for _, u := range c.Units() {
		if remains.IsOf(u, removal.Application) {
			return invalid.Errorf("no data was deleted, because %s has the unit %s", removal.Application, u.Name)
		}
	}
	if present := c.History(removal.Application).Present(); present.IsUnderWay() {
		return invalid.Errorf("no data was deleted, because %s is under way", present.Release)
	}
	for _, m := range c.Moves() {
		isRead := m.Group.Source != nil && m.Group.Source.Application == removal.Application
		if !m.Finished() && (isRead || slices.ContainsFunc(removal.Volumes, m.Carries)) {
			return invalid.Errorf("no data was deleted: first wait for the %s", m.Describe(l.MachineName))
		}
	}
	for id := range removal.Pending {
		if m, isUp := l.Machines[id]; isUp && !canDelete(m) {
			return invalid.Errorf("no data was deleted, because %s cannot delete volumes: that needs strake in place of fleetd", m.Name())
		}
	}
	return nil
}

func checkConfirmed(items, confirmed []record.Remnant) error {
	for _, item := range items {
		isSeen := slices.ContainsFunc(confirmed, func(o record.Remnant) bool { return o.Kind == item.Kind && o.Name == item.Name && o.Stays == "" })
		isPrecious := item.Kind == record.RemnantVolume || item.Kind == record.RemnantSecret
		if isPrecious && item.Stays == "" && !isSeen {
			return invalid.Errorf("no data was deleted, because the plan lacks the %s %s: run the command again", item.Kind, item.Name)
		}
	}
	return nil
}

// giveUp does step 3.
func (r *Registry) giveUp(ctx context.Context, c *Cache, found remains.Cluster, items []record.Remnant) (err error) {
	if err := r.endReleases(ctx, c.History(found.Own.Application)); err != nil {
		return err
	}
	for _, item := range items {
		switch isVolume := item.Kind == record.RemnantVolume; {
		case item.Stays != "" && isVolume:
			err = r.disown(ctx, found, item)
		case item.Stays != "":
		case isVolume:
			err = r.forgetForRemoval(ctx, c.Layout(), item.Place)
		case item.Kind == record.RemnantKept, item.Kind == record.RemnantPoint:
			if err = r.ForgetKept(ctx, item.Name); errors.As(err, new(*record.InvalidError)) { // it has just ended
				err = nil
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// endReleases deletes a history. The engine may trim it meanwhile, but a new release means that the application is back.
func (r *Registry) endReleases(ctx context.Context, h release.History) (err error) {
	for last := h.Present(); len(h.Entries) > 0; {
		if now := h.Present(); now.Number != last.Number || now.Content != last.Content {
			return invalid.Errorf("no data was deleted, because %s has just begun", now.Release)
		}
		h.Entries = nil
		if err := r.SetHistory(ctx, h); !errors.Is(err, record.ErrStaleRelease) {
			return err
		}
		if h, err = r.History(ctx, h.Application); err != nil {
			return err
		}
	}
	return nil
}

// forgetForRemoval keeps Volume.Application, so that a further request finds the files until they are gone.
func (r *Registry) forgetForRemoval(ctx context.Context, l *layout.Layout, p record.DataPlace) error {
	if err := r.leaveGroups(ctx, l, record.Move{From: p.Machine, Volumes: []unit.Volume{{Name: p.Volume}}}); err != nil {
		return err
	}
	_, err := r.updateVolume(ctx, p.Volume, func(copies []record.Volume) ([]record.Volume, error) {
		for i, v := range copies {
			if v.Machine == p.Machine {
				forgetVolume(&copies[i])
			}
		}
		return copies, nil
	})
	return err
}

// disown gives a volume that stays to the application that uses it, or to none.
func (r *Registry) disown(ctx context.Context, found remains.Cluster, item record.Remnant) error {
	var next record.ApplicationName
	if slices.ContainsFunc(found.Others, func(t remains.Traces) bool { return string(t.Application) == item.User }) {
		next = record.ApplicationName(item.User)
	}
	_, err := r.updateVolume(ctx, item.Name, func(copies []record.Volume) ([]record.Volume, error) {
		for i, v := range copies {
			if v.Application == found.Own.Application {
				copies[i].Application = next
			}
		}
		return copies, nil
	})
	return err
}
