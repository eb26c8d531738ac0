package recordstore

import (
	"context"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
)

// InPlace returns the coverage of a volume of a machine. With CoveredInPlace it also returns the volumes that are saved
// at one moment with it, sorted by name. With CoverageUndecided it returns only the volume itself.
func (c *Cache) InPlace(name, machine string) (layout.Coverage, []record.Volume) {
	groups := c.VolumeGroups()
	coverageOf := func(v record.Volume) layout.Coverage { return layout.CoverageOf(v, groups, c.Unit) }
	return layout.InPlace(c.volumesOn(machine), name, coverageOf)
}

func (c *Cache) volumesOn(machine string) (here []record.Volume) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, copies := range c.records.volumes {
		for _, v := range copies {
			if v.Machine == machine {
				here = append(here, v)
			}
		}
	}
	return here
}

// UpdateInPlaceBackup changes Volume.Backup with compare-and-swap, unless the record is gone or forgotten.
func (r *Registry) UpdateInPlaceBackup(ctx context.Context, name, machine string, change func(*record.InPlaceBackup)) error {
	_, err := r.updateVolume(ctx, name, func(copies []record.Volume) ([]record.Volume, error) {
		for i, v := range copies {
			if v.Machine == machine && !v.Forgotten {
				change(&copies[i].Backup)
			}
		}
		return copies, nil
	})
	return err
}
