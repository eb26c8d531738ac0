package recordstore

import (
	"context"
	"errors"
	"slices"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/schedule/record"
)

// isRun reports whether a unit is from "fleetctl run". A user may give such a name to another unit, too.
func (r *Registry) isRun(ctx context.Context, name string) (bool, error) {
	if !composefile.MayBeOneOff(name) {
		return false, nil
	}
	u, err := r.Unit(ctx, name)
	if errors.Is(err, errCorrupt) {
		return false, nil
	}
	return u.Profile.Compose.OneOff, err
}

// dropRun takes the destroyed unit of a "fleetctl run" out of the records of its volumes.
func (r *Registry) dropRun(ctx context.Context, run string) error {
	records, err := r.Volumes(ctx)
	if err != nil {
		return err
	}
	for _, v := range records {
		if !v.UsedBy(run) {
			continue
		}
		_, err := r.updateVolume(ctx, v.Name, func(copies []record.Volume) ([]record.Volume, error) {
			for i := range copies {
				copies[i].Users = usersAfterRun(copies, i, run)
			}
			return copies, nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// usersAfterRun returns the users of one copy without a run. If no other user binds the data as the run did, the
// service of the run takes its place.
func usersAfterRun(copies []record.Volume, index int, run string) []record.VolumeUser {
	here := copies[index]
	users := slices.DeleteFunc(slices.Clone(here.Users), func(u record.VolumeUser) bool { return u.Unit == run })
	for _, heir := range here.Users {
		bindsAsWell := func(u record.VolumeUser) bool { return heir.Free || !u.Free }
		if heir.Unit != run || slices.ContainsFunc(users, bindsAsWell) {
			continue
		}
		heir.Unit = composefile.ServiceOfOneOff(run)
		hasOtherCopy := func(c record.Volume) bool { return c.Machine != here.Machine && !c.Forgotten && c.UsedBy(heir.Unit) }
		heir.Left = slices.ContainsFunc(copies, hasOtherCopy)
		users = append(users, heir)
	}
	return users
}
