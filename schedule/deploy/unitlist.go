package deploy

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/internal/text/usertext"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// unitList has the lookups of names that a Resolver, a Run and a scale plan share. It is sorted by name.
type unitList []record.Unit

func newUnitList(units []api.Unit) (all unitList) {
	for _, u := range units {
		stored, _ := u.Stored() // an invalid file has no other names
		all = append(all, stored)
	}
	slices.SortFunc(all, func(a, b record.Unit) int { return strings.Compare(a.Name, b.Name) })
	return all
}

func (c cluster) list() (all unitList) {
	for _, name := range slices.Sorted(maps.Keys(c.units)) {
		all = append(all, c.units[name])
	}
	return all
}

func (all unitList) filter(keep func(record.Unit) bool) (kept unitList) {
	for _, u := range all {
		if keep(u) {
			kept = append(kept, u)
		}
	}
	return kept
}

func (all unitList) names() (names []string) {
	for _, u := range all {
		names = append(names, u.Name)
	}
	return names
}

// prefixes returns "web" once for web.container and web@2.container.
func (all unitList) prefixes() (prefixes []string) {
	for _, u := range all {
		prefixes = distinct.Append(prefixes, unit.Name(u.Name).Prefix())
	}
	return prefixes
}

func (all unitList) applications() (names []string) {
	for _, u := range all {
		if u.Application != "" {
			names = distinct.Append(names, string(u.Application))
		}
	}
	slices.Sort(names)
	return names
}

func isMember(u record.Unit, application string) bool {
	return application != "" && release.IsMember(u, record.ApplicationName(application))
}

func (all unitList) unknownApplication(name string) error {
	err := fmt.Errorf("application %q %w", name, ErrNoApplication)
	if meant := usertext.Suggest(name, all.applications()); meant != "" {
		return fmt.Errorf("%w, did you mean %q?", err, meant)
	}
	return err
}

// groupBy splits the units by a key, and keeps their order.
func (all unitList) groupBy(key func(unit.Name) string) (groups []unitList) {
	for _, u := range all {
		i := slices.IndexFunc(groups, func(g unitList) bool { return key(unit.Name(g[0].Name)) == key(unit.Name(u.Name)) })
		if i < 0 {
			i = len(groups)
			groups = append(groups, nil)
		}
		groups[i] = append(groups[i], u)
	}
	return groups
}

// services returns the units that a name without a type means, one list for each type.
func (all unitList) services(stem string) []unitList {
	named := all.filter(func(u record.Unit) bool {
		name := unit.Name(u.Name)
		isReplica := name.Prefix() == stem && u.Profile.Compose.IsSet()
		return isReplica || name.Stem() == stem
	})
	if len(named) == 0 { // without an application, fleet's meaning stays: none
		named = all.filter(func(u record.Unit) bool { return unit.Name(u.Name).Prefix() == stem && u.Application != "" })
	}
	return named.withoutTriggers().groupBy(unit.Name.Suffix)
}

// composeServices returns the replicas of each service that has a name in its Compose file.
func (all unitList) composeServices(name string) []unitList {
	return all.filter(func(u record.Unit) bool {
		s := u.Profile.Compose
		return s.IsSet() && s.Name == name && !s.OneOff
	}).groupBy(unit.Name.Prefix)
}

// withoutTriggers returns all units if all are triggers.
func (all unitList) withoutTriggers() unitList {
	if main := all.filter(func(u record.Unit) bool { return !isTrigger(u.Name) }); len(main) > 0 {
		return main
	}
	return all
}

// withTriggers returns the units of a service, and those that start it.
func (all unitList) withTriggers(service unitList) unitList {
	isOwn := map[string]bool{}
	isStarted := map[string]bool{}
	for _, u := range service {
		isOwn[u.Name] = true
		isStarted[u.Profile.Service] = true
	}
	startsService := func(l unit.Link) bool { return l.Key == "Unit" && isStarted[l.Name] }
	return all.filter(func(u record.Unit) bool { return isOwn[u.Name] || slices.ContainsFunc(u.Profile.Needs, startsService) })
}

// deployedService returns the first replica of a Compose service, by its name in the file or in the cluster. The project
// may be "".
func (all unitList) deployedService(project, name string) (record.Unit, error) {
	services := all.filter(func(u record.Unit) bool {
		s := u.Profile.Compose
		isInProject := project == "" || s.Project == project
		return s.IsSet() && isInProject && unit.Name(u.Name).Instance() == ""
	})
	found := services.filter(func(u record.Unit) bool { return u.Profile.Compose.Name == name })
	if len(found) == 0 {
		found = services.filter(func(u record.Unit) bool { return u.Name == name || unit.Name(u.Name).Stem() == name })
	}
	var projects, known []string
	for _, u := range found {
		projects = append(projects, u.Profile.Compose.Project)
	}
	for _, u := range services {
		known = append(known, u.Profile.Compose.Name)
	}
	switch {
	case len(found) > 1:
		return record.Unit{}, flagtext.Errorf("the projects %s have the service %s: {set Folder.Name|add --name}", strings.Join(projects, " and "), name)
	case len(found) == 1:
		return found[0], nil
	case project == "":
		return record.Unit{}, fmt.Errorf("the service %q is %w", name, ErrNotDeployed)
	case known == nil:
		return record.Unit{}, fmt.Errorf("the project %s is %w", project, ErrNotDeployed)
	}
	return record.Unit{}, fmt.Errorf("the service %q is %w; the project %s has %v", name, ErrNotDeployed, project, known)
}

// template returns the template that "web", "web@", "web.container" or "web@.container" means.
func (all unitList) template(arg string) (record.Unit, error) {
	n := unit.Name(unit.Mangle(arg))
	hasType := string(n) == arg
	if err := unit.CheckName(string(n)); err != nil {
		return record.Unit{}, fmt.Errorf("%q is not the name of a template: %w", arg, err)
	}
	isMeant := func(u record.Unit) bool {
		other := unit.Name(u.Name)
		isOfType := !hasType || other.Suffix() == n.Suffix()
		return isOfType && other.Prefix() == n.Prefix()
	}
	templates := all.filter(func(u record.Unit) bool { return unit.Name(u.Name).IsTemplate() })
	found := templates.filter(isMeant)
	services := all.filter(func(u record.Unit) bool {
		s := u.Profile.Compose
		isNamed := isMeant(u) || s.Name == arg
		return isNamed && s.IsSet()
	})
	switch {
	case len(found) == 0 && len(services) > 0:
		return record.Unit{}, fmt.Errorf("%s %w: set deploy.replicas of the service %s, and run fleetctl apply", arg, ErrComposeReplicas, services[0].Profile.Compose.Name)
	case n.Instance() != "":
		return record.Unit{}, fmt.Errorf("%s is an instance: give the name of its template, %s", arg, n.Prefix())
	case len(found) > 1:
		return record.Unit{}, &AmbiguousError{Name: arg, Choices: found.names()}
	case len(found) == 1 && found[0].File == nil:
		return record.Unit{}, fmt.Errorf("the stored file of %s is invalid: submit it again", found[0].Name)
	case len(found) == 1:
		return found[0], nil
	}

	advice := "store it first with fleetctl submit or fleetctl apply"
	for _, u := range all.filter(isMeant) {
		if single := unit.Name(u.Name); single.Instance() == "" {
			advice = fmt.Sprintf("%s is a single unit, and a template has a name such as %s@%s", single, single.Prefix(), single.Suffix())
		}
	}
	if meant := usertext.Suggest(n.Prefix(), templates.prefixes()); meant != "" && meant != n.Prefix() {
		advice = fmt.Sprintf("did you mean %q?", meant)
	}
	missing := n.Prefix() + "@"
	if hasType {
		missing += n.Suffix()
	}
	return record.Unit{}, errkind.NotFound(fmt.Errorf("the cluster has no template %s: %s", missing, advice))
}
