package transition

import (
	"slices"

	"github.com/strakeproject/strake/schedule/record"
)

// Cause is what stands behind an update. It is the zero value without releases, except for IsBack.
type Cause struct {
	// These fields are as in record.Update.
	Application record.ApplicationName
	Release, By int
	IsBack      bool
	// Files has the hashes in Release by unit.
	Files map[string]string
	// Origin is the release whose files By has.
	Origin int
}

// describe completes an update. An undo commits the release of its point, so the two must have the same files:
//
//   - Before a release, the files of the earlier one count. The version may still have units of a failed release.
//   - Before the change of a single unit, the point names the release only if the version agrees with it.
func (c Cause) describe(u *record.Update) {
	u.IsBack = c.IsBack
	u.Application = c.Application
	u.By = c.By
	if c.Release == 0 {
		return
	}
	before := []record.UnitVersion{}
	for _, v := range u.Before {
		hash, exists := c.Files[v.Unit]
		switch {
		case v.Application != c.Application:
		case !exists && (c.By != 0 || !v.Gone.IsZero()):
			continue
		case c.By == 0 && hash != v.Hash && v.State != record.Inactive:
			return
		case exists:
			v.Hash = hash
		}
		before = append(before, v)
	}
	u.Release = c.Release
	u.Before = before
}

// End describes the present data of a group, which a rollback is about to replace. See record.KeptData.End.
func (c Cause) End(g record.VolumeGroup) *record.Update {
	end := &record.Update{Before: g.Version}
	c.describe(end)
	return end
}

// HasPointBy reports whether a group has the data from before a release. One release leaves only one point: a second
// one would have a part of its work.
func HasPointBy(g record.VolumeGroup, application record.ApplicationName, number int) bool {
	isBy := func(k record.KeptData) bool {
		u := k.AsUpdate()
		return u != nil && number != 0 && u.Application == application && u.By == number
	}
	return slices.ContainsFunc(g.Kept, isBy) || g.Ended != nil && isBy(*g.Ended)
}
