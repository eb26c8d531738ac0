package release

import (
	"slices"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// isInTheWay reports whether the change of a unit takes over a name, a port or the data of a pruned one.
func isInTheWay(pruned, old, next record.Unit) bool {
	takes := func(u record.Unit) bool {
		isBound := len(u.Profile.Volumes)+len(u.Profile.Shares) > 0 // else another machine may have the port free
		return overlap(pruned.Profile.Names, u.Profile.Names) ||
			isBound && overlap(pruned.Options.Ports, u.Options.Ports) ||
			overlap(WrittenData(pruned), WrittenData(u))
	}
	return takes(next) && !takes(old)
}

func overlap[T comparable](a, b []T) bool {
	return slices.ContainsFunc(a, func(item T) bool { return slices.Contains(b, item) })
}

// Takes returns the frontends that a unit gets with its next file, and that one of some other units has.
func Takes(old, next record.Unit, others []record.Unit) (taken []unit.Frontend) {
	for _, r := range next.Options.Routes {
		has := func(u record.Unit) bool { return layout.HasFrontend(u, r.Frontend) }
		isOfOther := slices.ContainsFunc(others, func(u record.Unit) bool { return record.SiteOwner(u.Name) != record.SiteOwner(next.Name) && has(u) })
		if !has(old) && isOfOther {
			taken = append(taken, r.Frontend)
		}
	}
	return taken
}

// WrittenData returns the names of the volumes that a unit writes, also of those that do not bind it.
func WrittenData(u record.Unit) []string {
	names := slices.Clone(u.Profile.NetworkVolumes)
	for _, v := range u.Profile.WithState().Volumes {
		if !v.ReadOnly {
			names = append(names, v.Name)
		}
	}
	return names
}
