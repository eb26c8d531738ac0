package release

import (
	"slices"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// UndoTarget returns the release from before the last change of some units, for the undo of their rollouts. It
// returns 0 if no kept release has given them another file, as just after an upgrade of the cluster. The map has the
// content of each release by number.
//
// The undo is repeated if that change has gone back itself. It is also repeated if no release has brought a new file
// since a rollback: a client of version 0.4.0 asks for one unit after the other.
func (h History) UndoTarget(units []record.Unit, contents map[int]Content) (number int, isRepeated bool) {
	if present := h.Present(); !present.IsUnderWay() && slices.ContainsFunc(units, hasOwnRollout) {
		return present.Number, false
	}
	hasNewerFiles := false
	for _, e := range slices.Backward(h.Entries) {
		if e.Cause == record.ByRollback && !hasNewerFiles {
			return 0, true
		}
		changed := slices.DeleteFunc(slices.Clone(units), func(u record.Unit) bool { return !replaces(e, u.Name, contents) })
		switch {
		case len(changed) == 0:
			hasNewerFiles = hasNewerFiles || bringsFiles(e.Release)
		case e.Cause.GoesBack():
			return 0, true
		case e.Cause == record.ByObservation && slices.ContainsFunc(changed, IsUndone):
			return 0, true
		default:
			return h.Numbered(e.Base).Number, false
		}
	}
	return 0, false
}

// IsUndone reports whether the last rollout of a unit takes back an earlier one, and has not failed.
func IsUndone(u record.Unit) bool {
	return u.Rollout != nil && u.Rollout.Stored.IsUndo && u.Rollout.State != record.RolloutFailed
}

// hasOwnRollout is true for the change of a single unit, which becomes a release only at its end.
func hasOwnRollout(u record.Unit) bool {
	return u.RollingOut() && u.Rollout.State != record.RolloutFailed && !IsUndone(u)
}

// replaces reports whether a release has given a unit another file. For an instance that was added later, the other
// instances count. The number of instances in a template does not.
func replaces(e Entry, name string, contents map[int]Content) bool {
	content := contents[e.Number]
	differs := func(m Member) bool {
		return slices.ContainsFunc([]int{e.Base, e.Number - 1}, func(earlier int) bool {
			old := contents[earlier].Member(m.Name)
			return old.Name != "" && old.Hash != m.Hash
		})
	}
	switch own := content.Member(name); {
	case unit.Name(name).IsTemplate() && e.Cause == record.ByScale:
		return false
	case own.Name != "":
		return differs(own)
	}
	return slices.ContainsFunc(content.Units, func(m Member) bool { return layout.AreSiblings(m.Name, name) && differs(m) })
}

// bringsFiles reports whether a release adds or changes a file. A further instance is nothing new.
func bringsFiles(r record.Release) bool {
	isFile := func(d record.Difference) bool { return !d.IsSecret && !d.IsGone }
	isCutShort := r.DifferenceCount > len(r.Differences)
	return r.Cause != record.ByScale && (isCutShort || slices.ContainsFunc(r.Differences, isFile))
}
