package recordstore

import (
	"context"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
)

// Layout reads the units, machines and volumes.
func (r *Registry) Layout(ctx context.Context) (*layout.Layout, error) {
	c, err := r.snapshot(ctx)
	if err != nil {
		return nil, err
	}
	return c.Layout(), nil
}

// Layout returns the layout of the cache's content.
func (c *Cache) Layout() *layout.Layout { return c.LayoutOf(c.Units()) }

// LayoutOf is like Layout, with the given units. Unlike [NewLayout], it knows the names of machines that are down.
func (c *Cache) LayoutOf(units []record.Unit) *layout.Layout {
	l := layout.NewNamed(units, c.Machines(), c.Volumes(), c.Names())
	l.AddRecords(c.VolumeGroups(), c.Repository(), c.KeepsUnits)
	return l
}

// KeepsUnits reports whether a machine is cordoned or draining, also while it is down. It would not get units back,
// so those that no other machine can take stay scheduled to it when it is lost.
func (c *Cache) KeepsUnits(machine string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	rec := c.records.machines[machine]
	return rec != nil && rec.state != ""
}
