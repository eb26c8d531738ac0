package unittext

import (
	"slices"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Dependents returns the other launched units that systemd stops with the named ones.
func Dependents(units []record.Unit, names ...string) []string {
	stopped := slices.Clone(names)
	for i := 0; i < len(stopped); i++ {
		at := slices.IndexFunc(units, func(u record.Unit) bool { return u.Name == stopped[i] })
		follows := func(l unit.Link) bool {
			return at >= 0 && slices.Contains([]string{"Requires", "BindsTo", "PartOf", "Network"}, l.Key) && slices.Contains(units[at].Profile.Names, l.Name)
		}
		for _, u := range units {
			if u.DesiredState == record.Launched && !slices.Contains(stopped, u.Name) && slices.ContainsFunc(u.Profile.Needs, follows) {
				stopped = append(stopped, u.Name)
			}
		}
	}
	return slices.Sorted(slices.Values(stopped[len(names):]))
}
