package deploy

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// narrow returns the units for Folder.Only: the named services with their replicas and triggers, and all that
// they depend on. Of the pruned units it keeps only the surplus of these services.
func (p *Plan) narrow(units []Unit, names []string) ([]Unit, error) {
	if len(names) == 0 {
		return nil, flagtext.Errorf("{Folder.Only|--only} names no service")
	}
	parsed, err := parseUnits(units)
	if err != nil {
		return nil, err
	}
	all := unitList(parsed)
	isChosen := map[string]bool{} // by service
	var open unitList
	choose := func(is func(record.Unit) bool) (exists bool) {
		for _, u := range all.filter(is) {
			exists = true
			if !isChosen[firstReplica(u.Name)] {
				isChosen[firstReplica(u.Name)] = true
				open = append(open, u)
			}
		}
		return exists
	}
	for _, name := range names {
		if !choose(func(u record.Unit) bool { return slices.Contains(namesForOnly(u), name) }) {
			return nil, all.unknownService(name)
		}
	}
	for i := 0; i < len(open); i++ {
		u := open[i]
		choose(func(other record.Unit) bool { return isRequiredBy(other, u) })
		choose(func(other record.Unit) bool { return isTrigger(other.Name) && isRequiredBy(u, other) })
	}
	p.before.pruned = slices.DeleteFunc(p.before.pruned, func(name string) bool {
		return !isChosen[firstReplica(cmp.Or(p.before.units[name].Profile.ScheduleOf, name))]
	})
	return slices.DeleteFunc(units, func(u Unit) bool { return !isChosen[firstReplica(u.Name)] }), nil
}

func namesForOnly(u record.Unit) []string {
	return []string{cmp.Or(u.Profile.Compose.Name, unit.Name(u.Name).Prefix()), unit.Name(u.Name).Prefix(), u.Name}
}

// isRequiredBy reports whether a user cannot start without a unit.
func isRequiredBy(u, user record.Unit) bool {
	return user.Profile.Compose.Awaits(u.Name) || slices.ContainsFunc(user.Profile.Needs, func(l unit.Link) bool {
		isHard := l.IsRequired() || l.Key == "Network"
		namesIt := l.Name == u.Name || slices.Contains(u.Profile.Names, l.Name)
		return isHard && namesIt
	})
}

func (all unitList) unknownService(name string) error {
	var known []string
	for _, u := range all.withoutTriggers() {
		known = distinct.Append(known, namesForOnly(u)[0])
	}
	return errkind.NotFound(fmt.Errorf("the folder has no service %q; it has %s", name, strings.Join(known, ", ")))
}
