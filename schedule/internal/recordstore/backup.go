package recordstore

import (
	"context"
	"time"

	"github.com/strakeproject/strake/schedule/record"
)

// Repository reads the record of the backups.
func (r *Registry) Repository(ctx context.Context) (record.Repository, error) {
	return readPart(ctx, r, (*Cache).Repository, r.keys.key(groupsDir))
}

// Repository is like [Registry.Repository].
func (c *Cache) Repository() record.Repository {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.records.groups.repository
}

// UpdateRepository is like UpdateVolumeGroup.
func (r *Registry) UpdateRepository(ctx context.Context, change func(*record.Repository)) error {
	return update(ctx, r, r.keys.key(groupsDir, repositoryKey), func(v *record.Repository) (time.Duration, error) { change(v); return 0, nil })
}
