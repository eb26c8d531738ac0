package registry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/kv"
)

// nameFact is the key of the name in Machine.Facts.
const nameFact = "hostname"

// Name returns the name to print: the fact "hostname", or else the first eight characters of the ID.
// A name with control characters is quoted.
func (m Machine) Name() string { return nameOf(m.Facts[nameFact], m.ID) }

func nameOf(host, id string) string {
	name := cmp.Or(host, id[:min(len(id), 8)])
	if quoted := strconv.Quote(name); quoted[1:len(quoted)-1] != name {
		return quoted
	}
	return name
}

// Names maps machine IDs to names. It has the registered machines and the machines that are down.
type Names map[string]NamedMachine

// NamedMachine is an entry of [Names].
type NamedMachine struct {
	// Name is the fact "hostname". It is empty if the machine has none, as with fleet 1.0.
	Name string `json:"name,omitempty"`
	// Down is true if the machine is not registered.
	Down bool `json:"down,omitempty"`
}

// NamesOf returns the names of registered machines.
func NamesOf(machines []Machine) Names {
	names := make(Names, len(machines))
	for _, m := range machines {
		names[m.ID] = NamedMachine{Name: m.Facts[nameFact]}
	}
	return names
}

// Of is like [Machine.Name], for any machine ID. It adds " (former)" if the machine is down, and another one
// has taken its name.
func (n Names) Of(id string) string {
	m := n[id]
	if m.Down && m.Name != "" {
		for _, other := range n {
			if !other.Down && other.Name == m.Name {
				return nameOf(m.Name, id) + " (former)"
			}
		}
	}
	return nameOf(m.Name, id)
}

// ErrMachineNotFound means that no machine has a name, ID or ID prefix.
var ErrMachineNotFound = errors.New("machine does not exist")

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
				id, found = candidate, append(found, fmt.Sprintf("%s (%s)", nameOf(m.Name, candidate), candidate))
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

// Names reads the names of all machines. The store remembers the name of a machine that is down.
func (r *Registry) Names(ctx context.Context) (Names, error) {
	return readPart(ctx, r, (*Cache).Names, r.keys.machines())
}

// Names is like [Registry.Names]. If Scope.Machine is set, it returns only that machine.
func (c *Cache) Names() Names {
	c.mu.Lock()
	defer c.mu.Unlock()
	names := make(Names, len(c.records.machines))
	for id, rec := range c.records.machines {
		if m := rec.named(); !m.Down || m.Name != "" {
			names[id] = m
		}
	}
	return names
}

// MachineName is like [Names.Of], without a copy of all names.
func (c *Cache) MachineName(id string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return nameOf(c.records.machines[id].named().Name, id)
}

func (m *machineRecord) named() NamedMachine {
	switch {
	case m == nil:
		return NamedMachine{Down: true}
	case m.object == nil:
		return NamedMachine{Name: m.name, Down: true}
	}
	return NamedMachine{Name: cmp.Or(m.object.Facts[nameFact], m.name)}
}

// CheckMachine returns ErrMachineNotFound unless a machine with this ID is or was registered.
func (r *Registry) CheckMachine(ctx context.Context, id string) error {
	isKnown, err := r.exists(ctx, r.keys.machine(id))
	if err == nil && !isKnown || checkSegment("machine ID", id) != nil {
		return ErrMachineNotFound
	}
	return err
}

// ForgetName removes the name of a machine that has left the cluster for good.
func (r *Registry) ForgetName(ctx context.Context, machine string) error {
	if err := checkSegment("machine ID", machine); err != nil {
		return err
	}
	return r.delete(ctx, r.keys.machineName(machine), kv.DeleteOptions{})
}

// storeName writes the name of the machine if the store has another one. A failure must not end the
// registration, so the next heartbeat tries again. The caller must hold mu.
func (reg *Registration) storeName(ctx context.Context) {
	if reg.name == "" || reg.name == reg.storedName {
		return
	}
	key := reg.r.keys.machineName(reg.id)
	ev, err := reg.r.read(ctx, key, false)
	if errors.Is(err, kv.ErrKeyNotFound) || err == nil && ev.Node.Value != reg.name {
		_, err = reg.r.set(ctx, key, reg.name, 0)
	}
	if err != nil {
		reg.r.log.Warn("storing the name of the machine failed, retrying", "err", err)
		return
	}
	reg.storedName = reg.name
}
