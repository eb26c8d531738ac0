package registry

import (
	"context"

	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// Scope selects what a Cache contains. The zero value selects all units and machines, but no unit states.
type Scope struct {
	// Machine is a machine ID. If it is set, the Cache contains only what the agent of that machine needs.
	Machine string
	// States also selects the unit states. They change much more often than units and machines.
	States bool
}

// Changes names what was created, changed or removed. Read the new content from the Cache. All lists are sorted.
type Changes struct {
	Units    []string // names
	Machines []string // IDs
	States   []string // names of units whose state on a machine has changed
}

// Cache is a copy of the registry in memory. It watches the store to stay up to date. It is safe for concurrent use.
type Cache recordstore.Cache

// Follow returns a Cache, which watches the store until ctx ends or Close is called. The first call of TakeChanges
// reports all content as changed. Follow fails if the first read fails; later errors are logged and retried.
func (r *Registry) Follow(ctx context.Context, scope Scope) (*Cache, error) {
	c, err := r.records().Follow(ctx, recordstore.Scope(scope))
	return (*Cache)(c), err
}

func (c *Cache) cache() *recordstore.Cache { return (*recordstore.Cache)(c) }

// Close stops watching the store. The content of the cache remains readable.
func (c *Cache) Close() { c.cache().Close() }

// Changed returns a channel that has a value when there are changes for TakeChanges.
func (c *Cache) Changed() <-chan struct{} { return c.cache().Changed() }

// TakeChanges returns the changes since its last call.
func (c *Cache) TakeChanges() Changes {
	all := c.cache().TakeChanges()
	return Changes{Units: all.Units, Machines: all.Machines, States: all.States}
}

// Unit returns a unit. It reports false if the unit does not exist, is unreadable, or is not in the scope.
func (c *Cache) Unit(name string) (Unit, bool) { return c.cache().Unit(name) }

// Units returns all readable units in the scope, sorted by name.
func (c *Cache) Units() []Unit { return c.cache().Units() }

// Machine returns the machine with an ID, if it is registered.
func (c *Cache) Machine(id string) (Machine, bool) { return c.cache().Machine(id) }

// Machines returns all registered machines, sorted by ID.
func (c *Cache) Machines() []Machine { return c.cache().Machines() }

// States returns the states of a unit, sorted by machine. It needs Scope.States.
func (c *Cache) States(name string) []UnitState { return c.cache().States(name) }

// Services returns the frontends of the units that are launched or still stopping, sorted. It needs Scope.States.
func (c *Cache) Services() []record.Service { return c.cache().Services() }
