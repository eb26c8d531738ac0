package record

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/base/label"
)

// Name returns the name to print: the fact "hostname", or else the first eight characters of the ID.
// A name with control characters is quoted.
func (m Machine) Name() string { return label.MachineName(m.Facts[label.NameFact], m.ID) }

// Names maps machine IDs to names. It has the registered machines and the machines that are down.
type Names map[string]NamedMachine

// NamedMachine is an entry of [Names].
type NamedMachine struct {
	// Name is the fact "hostname". It is empty if the machine has none, as with fleet 1.0.
	Name string `json:"name,omitempty"`
	// Down is true if the machine is not registered.
	Down bool `json:"down,omitempty"`
}

// Of is like [Machine.Name], for any machine ID. It adds " (former)" if the machine is down, and another one
// has taken its name.
func (n Names) Of(id string) string {
	m := n[id]
	if m.Down && m.Name != "" {
		for _, other := range n {
			if !other.Down && other.Name == m.Name {
				return label.MachineName(m.Name, id) + " (former)"
			}
		}
	}
	return label.MachineName(m.Name, id)
}

// ErrMachineNotFound means that no machine has a name, ID or ID prefix.
var ErrMachineNotFound = errkind.NotFound(errors.New("machine does not exist"))

// Find returns the ID of the machine that a user means by an ID, a name or the start of an ID. Text that
// ends in "..." is never a name. The first of these steps that matches a machine decides:
//
//  1. The whole ID.
//  2. The names and ID prefixes of registered machines.
//  3. The names and ID prefixes of machines that are down.
//
// If that step matches several machines, the error lists them. If no step matches, it is ErrMachineNotFound.
func (n Names) Find(text string) (id string, err error) {
	if _, ok := n[text]; ok {
		return text, nil
	}
	prefix, isPrefix := strings.CutSuffix(text, "...")
	ids := slices.Sorted(maps.Keys(n))
	for _, down := range []bool{false, true} {
		var found []string
		for _, candidate := range ids {
			if m := n[candidate]; prefix != "" && m.Down == down && (strings.HasPrefix(candidate, prefix) || !isPrefix && m.Name == text) {
				id, found = candidate, append(found, fmt.Sprintf("%s (%s)", label.MachineName(m.Name, candidate), candidate))
			}
		}
		if len(found) == 1 {
			return id, nil
		}
		if len(found) > 1 {
			return "", fmt.Errorf("found more than one machine for %s: %s", text, strings.Join(found, ", "))
		}
	}
	return "", ErrMachineNotFound
}
