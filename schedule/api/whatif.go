package api

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/record"
)

// resolveMachines replaces the names and ID prefixes in assumptions by IDs, which every server knows.
func (c *Client) resolveMachines(ctx context.Context, assumptions []string) (resolved []string, err error) {
	if len(assumptions) == 0 {
		return nil, nil
	}
	names, err := c.Names(ctx)
	if err != nil {
		return nil, err
	}
	for _, text := range assumptions {
		words, i := strings.Fields(text), 0
		if len(words) == 3 { // NEW like MACHINE
			i = 2
		}
		if len(words) > 1 && words[1] != "active" && words[1] != "inactive" {
			switch id, err := names.Find(words[i]); {
			case errors.Is(err, record.ErrMachineNotFound): // it may be a new machine of an earlier assumption
			case err != nil:
				return nil, err
			case slices.ContainsFunc(resolved, func(earlier string) bool { return strings.HasPrefix(earlier, words[i]+" like ") }):
			case names[id].Down:
				return nil, fmt.Errorf("invalid assumption %q: machine %s is down", text, names.Of(id))
			default:
				words[i] = id
			}
		}
		resolved = append(resolved, strings.Join(words, " "))
	}
	return resolved, nil
}

// assume changes a cluster so that an assumption of a user is true:
//
//	MACHINE open, cordoned or draining   the machine has this state
//	MACHINE lost                         the machine has left the cluster
//	MACHINE KEY=VALUE                    the machine has this metadata; an empty VALUE removes KEY
//	MACHINE like MACHINE                 a new machine without units, equal to an existing one
//	UNIT active or inactive              the unit is started or stopped
//
// It does not modify the metadata maps of the machines, because other clusters can share
// them.
func assume(c *schedule.Cluster, names record.Names, assumption string) error {
	words := strings.Fields(assumption)
	if len(words) == 3 && words[1] == "like" {
		return addMachine(c, words[0], words[2])
	}
	if len(words) != 2 {
		return fmt.Errorf("invalid assumption %q: expect a machine or unit, and a change", assumption)
	}
	subject, change := words[0], words[1]
	if i := slices.IndexFunc(c.Machines, func(m schedule.Machine) bool { return m.ID == subject }); i >= 0 {
		return changeMachine(c, i, names.Of(subject), change)
	}
	i := slices.IndexFunc(c.Units, func(u schedule.Unit) bool { return u.Name == subject })
	switch {
	case i < 0:
		return fmt.Errorf("invalid assumption %q: no machine or unit has the name %s", assumption, subject)
	case change == "active":
		c.Units[i].Active = true
	case change == "inactive":
		c.Units[i].Active = false
	default:
		return fmt.Errorf("invalid assumption %q: expect active or inactive for a unit", assumption)
	}
	return nil
}

func changeMachine(c *schedule.Cluster, i int, name, change string) error {
	m := &c.Machines[i]
	if key, value, ok := strings.Cut(change, "="); ok && key != "" {
		m.Metadata = maps.Clone(m.Metadata)
		if m.Metadata == nil {
			m.Metadata = make(map[string]string)
		}
		if m.Metadata[key] = value; value == "" {
			delete(m.Metadata, key)
		}
		return nil
	}
	if change == "lost" {
		c.Machines = slices.Delete(c.Machines, i, i+1)
		return nil
	}
	var err error
	m.State, err = record.ParseMachineState(change)
	if err != nil {
		return fmt.Errorf("invalid assumption %q for machine %s: expect open, cordoned, draining, lost or KEY=VALUE", change, name)
	}
	return nil
}

func addMachine(c *schedule.Cluster, id, like string) error {
	i := slices.IndexFunc(c.Machines, func(m schedule.Machine) bool { return m.ID == like })
	if i < 0 {
		return fmt.Errorf("invalid assumption for machine %s: machine %s does not exist", id, like)
	}
	if slices.ContainsFunc(c.Machines, func(m schedule.Machine) bool { return m.ID == id }) {
		return fmt.Errorf("invalid assumption for machine %s: it already exists", id)
	}
	m := c.Machines[i]
	m.ID, m.State = id, schedule.Open
	c.Machines = append(c.Machines, m)
	return nil
}
