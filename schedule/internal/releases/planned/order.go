package planned

import (
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file decides whether a new file needs a restart, and whether it may start before the old one stops.

// IsRouting reports whether an option concerns only the way of the clients to a unit, or only the server.
func IsRouting(section, key string) bool {
	return section == "X-Fleet" && slices.Contains([]string{"Host", "LostHost", "AllowFrom", "Admit", "DrainTimeout", "UpdateOrder", "External"}, key)
}

// OnlyReroutes reports whether a running unit can take another file without a restart.
func OnlyReroutes(name string, old, next *unit.File) bool {
	if old == nil || next == nil || old.Hash() == next.Hash() {
		return false
	}
	if !slices.Equal(withoutRouting(old), withoutRouting(next)) {
		return false
	}
	before, _, errOld := unit.ParseOptions(name, old)
	after, _, errNext := unit.ParseOptions(name, next)
	return errOld == nil && errNext == nil && slices.Equal(before.PrivatePorts, after.PrivatePorts)
}

// withoutRouting returns the options of a file without those for routing, by section.
func withoutRouting(f *unit.File) []unit.Option {
	rest := slices.DeleteFunc(f.Options(), func(o unit.Option) bool { return IsRouting(o.Section, o.Name) })
	slices.SortStableFunc(rest, func(a, b unit.Option) int { return strings.Compare(a.Section, b.Section) })
	return rest
}

// WhyOneRun returns why a unit with these files must stop before it starts again on any machine, or "". All has the
// units of its cluster.
func WhyOneRun(all []record.Unit, files ...record.Unit) string {
	order := files[len(files)-1].Options.UpdateOrder
	if order == unit.StopFirst {
		return "its order is stop-first"
	}
	for _, u := range files {
		data := stored.PossibleData(u.Name, u.File)
		switch {
		case u.Options.AtMostOnce > 0:
			return "it has AtMostOnce="
		case u.Profile.Job:
			return "it is a job"
		case order == unit.StartFirst:
		case len(data) > 0:
			return "it has the volume " + data[0].Name
		case NetworkVolumeOf(u, all) != "":
			return "it writes " + NetworkVolumeOf(u, all)
		}
	}
	return ""
}

// WhyOneMachine returns why the units of a group must stop before they start on another machine, or "".
func WhyOneMachine(all, group []record.Unit) string {
	for _, u := range group {
		switch {
		case u.Options.AtMostOnce > 0:
			return u.Name + " has AtMostOnce="
		case len(u.Options.MachineOf) > 0:
			return u.Name + " has MachineOf="
		case len(stored.PossibleData(u.Name, u.File)) > 0:
			return u.Name + " writes data"
		case NetworkVolumeOf(u, all) != "":
			return u.Name + " writes a network volume"
		case u.Profile.Job:
			return u.Name + " is a job"
		}
	}
	return ""
}
