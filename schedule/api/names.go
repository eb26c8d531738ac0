package api

import (
	"path"
	"strings"

	"github.com/strakeproject/strake/unit"
)

// MatchMachines returns the machines that a user may mean: the one whose ID is name, or else all with
// this host name or whose ID begins with name. A shortened ID may end in "...".
func MatchMachines(machines []Machine, name string) (found []Machine) {
	for _, m := range machines {
		if m.ID == name {
			return []Machine{m}
		}
		if name != "" && (strings.HasPrefix(m.ID, strings.TrimSuffix(name, "...")) || m.Facts["hostname"] == name) {
			found = append(found, m)
		}
	}
	return found
}

// MatchUnits returns the units that a user may mean by a name, or by a pattern of [path.Match]. Without a
// unit type, a pattern matches all types, and a name means the service, or else all other types.
func MatchUnits(units []Unit, pattern string) (found []Unit) {
	full := unit.Mangle(pattern)
	for _, u := range units {
		name := u.Name
		if name == full {
			return []Unit{u}
		}
		if pattern != full {
			name = strings.TrimSuffix(name, unit.Name(name).Suffix())
		}
		if ok, _ := path.Match(pattern, name); ok || name == pattern { // a malformed pattern matches nothing
			found = append(found, u)
		}
	}
	return found
}
