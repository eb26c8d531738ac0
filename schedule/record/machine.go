package record

import (
	"cmp"
	"maps"
	"net/netip"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/label"
)

// Machine describes a machine of the cluster. The machine publishes the description itself,
// with Join.
type Machine struct {
	// ID is the content of /etc/machine-id.
	ID string
	// PublicIP is the address that is shown to users and that ssh connects to. The zero
	// Addr if unknown.
	PublicIP netip.Addr
	// Metadata are labels by which units select machines. In a Machine from a read,
	// they include those that were set through the API, and the map must not be
	// modified.
	Metadata map[string]string
	// Facts are labels that the machine detects itself, such as "arch" and "podman" (the Podman
	// version). Units select machines by them as by Metadata. If both have a key, Metadata
	// wins.
	Facts map[string]string
	// Capabilities are the capabilities of fleet 1.0, such as DISABLE_ENGINE.
	Capabilities map[string]bool
	Version      string // of the agent
	// Endpoint is the URL at which other machines reach the API of this machine, or "".
	Endpoint string
	// Capacity, Dedicated and PortRange have the same meaning as in schedule.Machine.
	// Capacity does not include what the machine reserves for itself.
	Capacity  *schedule.Resources
	Dedicated string
	PortRange [2]uint16
	// State is the state that an operator has set. A machine cannot register with one.
	State schedule.MachineState
	// TTL is how long the machine stays registered after its last heartbeat. It is 0
	// for a machine of fleet 1.0, which does not publish it. Join ignores it.
	TTL time.Duration
	// Identity distinguishes two machines that have the same ID by mistake. It must stay
	// the same when the agent restarts.
	Identity string
	// Moves is true if the agent does the tasks of a Move. Package agent sets it.
	Moves bool
	// Supplies is true if the agent reports whether it has the images and paths of its units. Package agent sets it.
	Supplies bool
	// Conditions tell what the machine cannot do now.
	Conditions Conditions
}

// Schedulable returns the machine in the form that package schedule uses.
func (m Machine) Schedulable() schedule.Machine {
	labels := m.Metadata
	if len(m.Facts) > 0 || m.Supplies {
		labels = maps.Collect(maps.All(m.Facts))
		maps.Copy(labels, m.Metadata)
	}
	if m.Supplies {
		labels[label.ID] = m.ID
	}
	return schedule.Machine{
		ID:        m.ID,
		Metadata:  labels,
		Capacity:  m.Capacity,
		State:     m.State,
		Dedicated: m.Dedicated,
		PortRange: m.PortRange,
		Unfit:     len(m.Conditions) > 0,
	}
}

// The names of machine states.
const (
	stateOpen     = "open"
	stateCordoned = "cordoned"
	stateDraining = "draining"
)

// FormatMachineState returns the name of a state: open, cordoned or draining.
func FormatMachineState(s schedule.MachineState) string {
	switch s {
	case schedule.Cordoned:
		return stateCordoned
	case schedule.Draining:
		return stateDraining
	}
	return stateOpen
}

// ParseMachineState returns the state with that name, or an [*InvalidError].
func ParseMachineState(name string) (schedule.MachineState, error) {
	for _, s := range []schedule.MachineState{schedule.Open, schedule.Cordoned, schedule.Draining} {
		if FormatMachineState(s) == name {
			return s, nil
		}
	}
	return schedule.Open, invalidf("invalid machine state %q: expect %s, %s or %s", name, stateOpen, stateCordoned, stateDraining)
}

// ServiceAddr returns the address at which other machines reach the served units of this one.
func (m Machine) ServiceAddr() netip.Addr {
	overlay, _ := netip.ParseAddr(m.Facts[label.OverlayFact])
	return cmp.Or(overlay, m.PublicIP)
}
