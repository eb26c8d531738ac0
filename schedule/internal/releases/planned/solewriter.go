package planned

import (
	"slices"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file finds the units that must not run twice because they write a network volume. No record keeps such
// a unit on one machine, and most programs damage files that a second copy of them writes.

// NetworkVolumeOf returns a network volume that a unit writes, and that none of its replicas among the other units writes.
// It returns "" if there is none, and for a unit that is global, runs only once, or has its own value of AtMostOnce=.
func NetworkVolumeOf(u record.Unit, others []record.Unit) string {
	if u.Profile.NetworkVolumes == nil || u.Global() || u.Options.Once || u.File.Value("X-Fleet", "AtMostOnce") != "" {
		return ""
	}
	for _, volume := range u.Profile.NetworkVolumes {
		isShared := slices.ContainsFunc(others, func(other record.Unit) bool {
			return slices.Contains(other.Profile.NetworkVolumes, volume) && isReplica(other, u)
		})
		if !isShared {
			return volume
		}
	}
	return ""
}

// SoleWriterFindings names the sole writers that lack a lease. A plan gives none to an instance of a template, and an upgrade
// changes no stored unit.
func SoleWriterFindings(units []record.UnitSummary) (all []record.Finding) {
	var writers []record.Unit
	for _, u := range units {
		if u.Profile.NetworkVolumes != nil && u.DesiredState != record.Inactive && !u.Profile.Compose.OneOff {
			writers = append(writers, u.Unit)
		}
	}
	for _, u := range writers {
		volume := NetworkVolumeOf(u, writers)
		if volume == "" || !unit.Name(u.Name).RunsProcesses() {
			continue
		}
		advice := "Apply it again, which adds AtMostOnce=yes. If two copies may write at once, set AtMostOnce=no."
		if unit.Name(u.Name).Instance() != "" {
			advice = "Set AtMostOnce=yes. If two copies may write at once, set AtMostOnce=no."
		}
		all = append(all, record.Finding{
			Code:    code.LeaseMissing,
			Subject: u.Name,
			Text:    u.Name + " writes the network volume " + volume + ", and would run twice if its machine were cut off",
			Advice:  advice,
		})
	}
	return all
}

// isReplica reports whether the other unit is a further instance of u. The first replica of a Compose service has no "@".
func isReplica(other, u record.Unit) bool {
	a, b := unit.Name(other.Name), unit.Name(u.Name)
	return a != b && a.Prefix() == b.Prefix() && a.Suffix() == b.Suffix() && other.DesiredState != record.Inactive
}
