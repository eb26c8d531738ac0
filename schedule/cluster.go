package schedule

import (
	"errors"
	"fmt"
	"maps"
	"strings"
)

// Cluster is the input of a plan.
type Cluster struct {
	// Machines and Units may be in any order.
	Machines []Machine
	Units    []Unit
	// Placed maps the name of each placed unit to the ID of its present machine. It may
	// name units that are not in Units, and machines that are not in Machines.
	Placed map[string]string
}

// validate returns an error if a machine or placement is malformed, or if a machine is
// given twice. It does not check the units: loadState does.
func (c Cluster) validate() error {
	ids := make(map[string]bool, len(c.Machines))
	for _, m := range c.Machines {
		if err := m.validate(); err != nil {
			return err
		}
		if ids[m.ID] {
			return fmt.Errorf("machine %q is given twice", m.ID)
		}
		ids[m.ID] = true
	}
	for name, id := range c.Placed {
		if err := validatePlacement(name, id); err != nil {
			return err
		}
	}
	return nil
}

func validatePlacement(unit, machine string) error {
	if unit == "" || machine == "" {
		return fmt.Errorf("placement of unit %q on machine %q: neither may be empty", unit, machine)
	}
	return nil
}

// Machine is a machine that can run units. If Cluster.Placed names a machine that is not
// in Cluster.Machines, this machine is lost.
type Machine struct {
	ID string
	// Metadata is compared with Unit.Metadata and with conditions.
	Metadata map[string]string
	// Capacity is the amount of each resource that units may use. If it is nil, CPU,
	// memory and disk are unlimited.
	Capacity *Resources
	State    MachineState
	// Dedicated has the form "KEY=VALUE", or is empty. A dedicated machine refuses all
	// units that do not ask for this value in Metadata or Require.
	Dedicated string
	// PortRange is the first and the last port that the scheduler may give to units with
	// DynamicPorts. If it is zero, the machine has no such ports.
	PortRange [2]uint16
	// An Unfit machine keeps its units. It gets a unit only if no other machine can take it, and
	// none in a rebalance.
	Unfit bool
}

// MachineState says whether a machine keeps its units, and whether it takes new units.
type MachineState int

const (
	// Open machines take units.
	Open MachineState = iota
	// Cordoned machines keep their units and take no new units.
	Cordoned
	// Draining machines take no new units. Their units move to other machines that have
	// room. Global units stay.
	Draining
	// Evacuating machines are like Draining machines, but units with NotMovable or
	// MachineID leave, too. Such a unit stops if no other machine can run it.
	Evacuating
)

// losesUnits reports whether units have to leave the machine.
func (m *Machine) losesUnits() bool { return m.State == Draining || m.State == Evacuating }

func (m *Machine) validate() error {
	if m.ID == "" {
		return errors.New("machine without an ID")
	}
	switch m.State {
	case Open, Cordoned, Draining, Evacuating:
	default:
		return fmt.Errorf("machine %q: unknown state %d", m.ID, m.State)
	}
	if key, _, ok := strings.Cut(m.Dedicated, "="); m.Dedicated != "" && (!ok || key == "") {
		return fmt.Errorf("machine %q: dedicated is %q, want KEY=VALUE", m.ID, m.Dedicated)
	}
	if m.PortRange[0] > m.PortRange[1] {
		return fmt.Errorf("machine %q: ports from %d to %d are none", m.ID, m.PortRange[0], m.PortRange[1])
	}
	if m.Capacity != nil {
		if err := m.Capacity.validate(); err != nil {
			return fmt.Errorf("machine %q: capacity: %w", m.ID, err)
		}
	}
	return nil
}

func equalMachines(a, b *Machine) bool {
	return a.ID == b.ID &&
		a.State == b.State && a.Unfit == b.Unfit && a.Dedicated == b.Dedicated && a.PortRange == b.PortRange &&
		maps.Equal(a.Metadata, b.Metadata) &&
		(a.Capacity == nil) == (b.Capacity == nil) &&
		(a.Capacity == nil || equalResources(a.Capacity, b.Capacity))
}
