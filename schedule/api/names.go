package api

import "strings"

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
