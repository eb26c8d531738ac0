package recordstore

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// unitList saves an agent from watching all units. It has the version of each unit that one
// machine needs: the units that are scheduled to it, the global units, and the templates that
// give them an application. The version is the index of the unit's last change.
//
// In fleet's key layout an agent has to watch all units to find its own. With 1,000 machines, the
// store then sends each change 1,000 times. Large clusters therefore work like this:
//
//  1. The leading engine watches all units, and writes a list for each machine.
//  2. While a machine has a list, its agent watches only the list.
//  3. When a version in the list changes, the agent reads the keys of this unit.
//
// The keys of the unit remain the only truth. So an outdated list can delay a change, but cannot
// start or stop a unit. Small clusters have no lists: their agents react one write earlier, and
// also while no engine leads.
type unitList map[string]uint64

// minListedMachines is the number of machines from which a cluster has unit lists.
const minListedMachines = 64

// PublishUnitLists tells the agents of a large cluster which of their units have changed. The
// leading engine must call it after each change of the cache, and again after an error. The cache
// must have the zero Scope.
func (c *Cache) PublishUnitLists(ctx context.Context) error {
	writes, ctx := errgroup.WithContext(ctx)
	writes.SetLimit(16)
	for id, list := range c.outdatedLists() {
		writes.Go(func() error {
			if list == nil {
				return c.reg.delete(ctx, c.reg.keys.unitList(id), kv.DeleteOptions{})
			}
			_, err := c.reg.set(ctx, c.reg.keys.unitList(id), encode(list), 0)
			return err
		})
	}
	return writes.Wait()
}

// outdatedLists returns the lists that differ from the store, by machine ID. A nil list must be
// deleted.
func (c *Cache) outdatedLists() map[string]unitList {
	c.mu.Lock()
	defer c.mu.Unlock()
	lists := c.desiredLists()
	for id, rec := range c.records.machines {
		switch list := lists[id]; {
		case rec.units == nil:
		case list == nil:
			lists[id] = nil
		case maps.Equal(list, rec.units):
			delete(lists, id)
		}
	}
	for _, batched := range c.records.batches { // a list brings the units of a batch at once
		for name := range batched {
			if rec := c.records.units[name]; rec != nil {
				delete(lists, rec.scheduled)
			}
		}
	}
	return lists
}

// desiredLists returns the lists that the store should have. The caller must hold mu.
func (c *Cache) desiredLists() map[string]unitList {
	lists := map[string]unitList{}
	if len(c.machines) < minListedMachines {
		return lists
	}
	for id, m := range c.machines {
		if m.TTL == 0 {
			// Use no lists while a machine runs fleet 1.0, which publishes no TTL. If that
			// machine became the leader, it would not update them.
			clear(lists)
			return lists
		}
		lists[id] = unitList{}
	}
	for name, rec := range c.records.units {
		switch {
		case !c.inScope(rec):
		case c.mayBeGlobal(rec):
			for _, list := range lists {
				list[name] = rec.version
			}
		case lists[rec.scheduled] != nil:
			lists[rec.scheduled][name] = rec.version
		}
		for id := range rec.supplies {
			if lists[id] != nil && c.inScope(rec) {
				lists[id][name] = rec.version
			}
		}
		if g := rec.secondRun; g != nil && lists[g.Machine] != nil {
			lists[g.Machine][name] = rec.version
		}
	}
	for _, list := range lists {
		c.addTemplates(list)
	}
	return lists
}

// addTemplates adds the templates that give a listed unit its application. The caller must hold mu.
func (c *Cache) addTemplates(list unitList) {
	for name := range list {
		if record.ApplicationOf(name, c.ownApplication) != c.ownApplication(name) {
			template := unit.Name(name).Template()
			list[template] = c.records.units[template].version
		}
	}
}

// followOwnUnits keeps the units of Scope.Machine up to date until ctx ends. It switches between a
// watch of all units and the list of the machine.
func (c *Cache) followOwnUnits(ctx context.Context, d *directory) {
	for ctx.Err() == nil {
		watching, stop := context.WithCancel(ctx)
		c.running.Go(func() {
			for ctx.Err() == nil && c.ownList() == nil {
				c.awaitList(ctx, nil)
			}
			stop()
		})
		c.follow(watching, d)
		c.followList(ctx, d)
	}
}

// followList watches the unitList of the machine, and reads each changed unit again. It returns
// when the list is deleted or ctx ends.
func (c *Cache) followList(ctx context.Context, d *directory) {
	read := unitList{} // the units in the cache are at least as new as these versions
	c.update(nil, func() {
		d.unwatched, d.local = true, localWrites{}
		clear(c.records.batches) // a list brings all units of a plan at once
		for name, rec := range c.records.units {
			if c.inScope(rec) || unit.Name(name).IsTemplate() {
				read[name] = 0
			} else {
				delete(c.records.units, name)
			}
		}
	})
	for list := c.ownList(); list != nil && ctx.Err() == nil; list = c.ownList() {
		if err := c.readListed(ctx, list, read); err != nil {
			c.backOff(ctx, d, err)
			continue
		}
		d.pause = 0
		// Poll while a cached unit is not in the list yet (version 0). If the unit is destroyed
		// before the engine lists it, no change of the list announces the removal.
		var again <-chan time.Time
		if slices.Contains(slices.Collect(maps.Values(read)), 0) {
			again = time.After(time.Second)
		}
		c.awaitList(ctx, again)
	}
}

// readListed reloads the units whose published version (first list) differs from the cached
// version (second list). It records the new versions in the second list.
func (c *Cache) readListed(ctx context.Context, list, read unitList) error {
	changed := maps.Clone(read)
	maps.Copy(changed, list)
	maps.DeleteFunc(changed, func(name string, _ uint64) bool { return read[name] != 0 && read[name] == list[name] })
	loaded := newRecords()
	for name := range changed {
		ev, err := c.reg.read(ctx, c.reg.keys.unit(name), true)
		if err != nil && !errors.Is(err, kv.ErrKeyNotFound) {
			return err
		}
		loaded.addTree(c.reg.keys, ev.Node)
	}
	files, err := c.filesOf(ctx, slices.Collect(maps.Values(loaded.units)))
	if err != nil {
		return err
	}
	c.update(files, func() {
		for name := range changed {
			rec := loaded.units[name]
			isListedTemplate := rec != nil && unit.Name(name).IsTemplate() && list[name] != 0
			isInScope := rec != nil && c.inScope(rec)
			if isInScope || isListedTemplate {
				c.records.units[name], read[name] = rec, list[name]
			} else {
				delete(c.records.units, name)
				delete(read, name)
			}
			c.noteUnit(name)
		}
	})
	return nil
}

// ownList returns the list of Scope.Machine, or nil if it has none.
func (c *Cache) ownList() unitList {
	c.mu.Lock()
	defer c.mu.Unlock()
	if rec := c.records.machines[c.scope.Machine]; rec != nil {
		return rec.units
	}
	return nil
}

// awaitList waits until the list may have changed, until the timeout, or until ctx ends.
func (c *Cache) awaitList(ctx context.Context, timeout <-chan time.Time) {
	select {
	case <-timeout:
	case <-c.machineChanged:
	case <-ctx.Done():
	}
}
