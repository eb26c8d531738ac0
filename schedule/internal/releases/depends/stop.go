package depends

import (
	"slices"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Behind returns the Compose services that the units of a [record.SiteOwner] depend on, directly or not, without jobs.
// The function returns the launched units of an owner. A unit with Requires= needs no such list: it stops with the
// other unit.
func Behind(owner string, unitsOf func(owner string) []record.Unit) (all []record.Unit) {
	owners := []string{owner}
	for i := 0; i < len(owners); i++ {
		for _, u := range unitsOf(owners[i]) {
			if i > 0 && !isJob(u) {
				all = append(all, u)
			}
			for _, d := range u.Profile.Compose.DependsOn {
				owners = distinct.Append(owners, record.SiteOwner(d.Unit))
			}
		}
	}
	return all
}

func isJob(u record.Unit) bool { return u.Profile.Job || u.Profile.Oneshot }

// Stop is what the stop of some units does to the other units, and to the sites.
type Stop struct {
	// Deprived has the services that run on, and lose the last instance of a service behind them.
	Deprived []string
	Sites    []Site
}

// Site is a frontend that a stop affects.
type Site struct {
	unit.Frontend
	Fate Fate
}

// Fate is what a stop leaves of a site.
type Fate int

// The fates, worst first.
const (
	SiteDown     Fate = iota // no working unit is left
	SiteDeprived             // only units of Stop.Deprived are left
	SiteServed
)

// PredictStop takes all units of a cluster. The names must include the units that systemd stops with the others.
func PredictStop(units []record.UnitSummary, names []string) (s Stop) {
	launched := map[string][]record.Unit{}
	goesOn := map[string]bool{} // by owner
	for _, u := range units {
		if owner := record.SiteOwner(u.Name); u.DesiredState == record.Launched {
			launched[owner] = append(launched[owner], u.Unit)
			goesOn[owner] = goesOn[owner] || u.Verdict.Kind == record.Working && !slices.Contains(names, u.Name)
		}
	}
	unitsOf := func(owner string) []record.Unit { return launched[owner] }
	isLost := func(u record.Unit) bool { return slices.Contains(names, u.Name) && !goesOn[record.SiteOwner(u.Name)] }

	var affected []unit.Frontend
	best := map[unit.Frontend]Fate{}
	for _, u := range units {
		fate := SiteServed
		switch {
		case u.DesiredState != record.Launched:
			continue
		case slices.Contains(names, u.Name):
			fate = SiteDown
		case !isJob(u.Unit) && slices.ContainsFunc(Behind(record.SiteOwner(u.Name), unitsOf), isLost):
			fate = SiteDeprived
			s.Deprived = append(s.Deprived, u.Name)
		}
		for _, route := range u.Options.Routes {
			if fate != SiteServed {
				affected = distinct.Append(affected, route.Frontend)
			}
			if u.Verdict.Kind == record.Working {
				best[route.Frontend] = max(best[route.Frontend], fate)
			}
		}
	}
	for _, f := range affected {
		s.Sites = append(s.Sites, Site{f, best[f]})
	}
	return s
}
