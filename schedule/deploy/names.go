package deploy

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/api"
)

// ResolveName returns the unit that a user's argument means: db.container for "db" if that is the only such
// unit, and else db.service. Use it to read a unit. A change must not guess: a second "destroy backup" would
// remove the timer.
func ResolveName(units []api.Unit, arg string) string {
	found := api.MatchUnits(units, filepath.Base(arg))
	isPattern := strings.ContainsAny(arg, "*?[")
	if len(found) == 1 && !isPattern {
		return found[0].Name
	}
	return parseUnitArg(arg).name
}

// CheckNames is for a change that skips missing units. It fails if an argument names no unit, but means a unit that
// the change would leave running: by a short name, as the service of a container, or as a container of a pod.
func CheckNames(units []api.Unit, args []string) error {
	isGiven := map[string]bool{}
	for _, arg := range args {
		isGiven[parseUnitArg(arg).name] = true
	}
	for _, arg := range args {
		name := parseUnitArg(arg).name
		if slices.ContainsFunc(units, func(u api.Unit) bool { return u.Name == name }) {
			continue
		}
		resolved := ResolveName(units, arg)
		for _, u := range units {
			stored, _ := u.Stored() // an invalid file has no other names
			isMeant := u.Name == resolved || slices.Contains(stored.Profile.Names, name)
			if isMeant && !isGiven[u.Name] {
				return fmt.Errorf("%s is no unit of the cluster. Use %s instead", arg, u.Name)
			}
		}
	}
	return nil
}
