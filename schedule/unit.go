package schedule

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/constraint"
)

// Unit describes a unit for the scheduler. The fields have the meaning of the options of
// the same name in the [X-Fleet] section of a unit file.
type Unit struct {
	Name string
	// Active must be true, or the unit gets no machine. An inactive unit uses no
	// resources, conflicts with no unit, and is not in Plan.Unplaced.
	Active bool
	// Generation says how old the unit is: an older unit has a smaller value. If two
	// units of equal priority cannot share a machine, the newer one leaves. You can use
	// the index at which etcd created the unit.
	//
	// Generation is no queue: it does not order the units that wait for a machine. So a
	// newer large job can be placed before an older small one. Priority sets that order.
	Generation uint64
	// Priority is a number from -1000 to 1000. Units with a higher priority are placed
	// first. If two units cannot share a machine, the unit with the lower priority
	// leaves.
	Priority int
	// MachineID restricts the unit to one machine. It is the full machine ID or its first
	// 8 characters.
	MachineID string
	// Metadata restricts the unit to some machines. It maps each required key to the
	// allowed values.
	Metadata map[string][]string
	// MachineOf names other units that must run on the same machine. All these units are
	// placed together. If one of them is global, any machine that runs the global unit is
	// allowed.
	MachineOf []string
	// Conflicts are patterns for unit names, as in path.Match. The unit never shares a
	// machine with another unit whose name matches. It does not matter which unit was there
	// first. A malformed pattern matches no name.
	Conflicts []string
	// Replaces are patterns for unit names, as in path.Match. This unit can take the
	// machine of a unit whose name matches. The replaced unit then moves to another
	// machine. If units replace each other, directly or in a ring, they all stay. Global
	// units are never replaced.
	Replaces []string
	// Global units run on every machine that admits them, see AdmitsGlobal, and are
	// never in Cluster.Placed. They ignore MachineOf and Replaces.
	Global bool
	// Request has the resources that are reserved for the unit. The requests on a machine
	// never exceed its capacity. Estimate has the resources that the unit will probably
	// use in addition. It only influences which machine is best.
	Request, Estimate Resources
	// Require restricts the unit to machines whose metadata meet a condition.
	Require *constraint.Expr
	// Prefer are conditions that should be met, or avoided, if possible.
	Prefer []Preference
	// SoftConflicts are patterns as in Conflicts. The unit avoids machines with matching
	// units, but runs there if no other machine is possible.
	SoftConflicts []string
	// Ports are the ports that the unit needs. Two units with the same port never share a
	// machine. DynamicPorts is the number of additional ports. The scheduler chooses them from
	// Machine.PortRange and reports them in Step.Ports. The caller must pass them back in
	// Unit.Given as long as the unit stays on the machine.
	Ports        []Port
	DynamicPorts int
	Given        []uint16
	// Spread keeps the units of a group apart.
	Spread Spread
	// MaxPerMachine limits how many units of the spread group share a machine. 0 means no
	// limit. If the active units of the group have different limits, the smallest one
	// applies.
	MaxPerMachine int
	// A NotPreemptible unit never moves to make room for other units, and never in a
	// rebalance. A NotMovable unit stays on a draining machine. It only moves if a unit
	// of higher priority preempts it.
	NotPreemptible, NotMovable bool
	// If Hold is set, a rebalance does not move the unit. This is useful for a unit that
	// has just started.
	Hold bool
	// A Lasting unit does not end by itself, as a service. A unit that would only fit without it keeps no room free.
	Lasting bool
}

// Preference is a condition with a weight from -100 to 100. For each machine, the
// scheduler adds the weights of all conditions that the machine meets. The machine with
// the largest sum is the best.
type Preference struct {
	Weight int
	Expr   *constraint.Expr
}

// Port is a TCP or UDP port of a machine.
type Port struct {
	Number uint16
	UDP    bool
}

// String returns "80" or "53/udp".
func (p Port) String() string {
	if p.UDP {
		return fmt.Sprintf("%d/udp", p.Number)
	}
	return fmt.Sprint(p.Number)
}

// Spread spreads the active units of a group evenly over domains, for example over zones.
type Spread struct {
	// Keys are the metadata keys that define the domains, the widest first: for example
	// zone, then rack. Machines with equal values are in one domain. A machine without
	// one of the keys is in no domain.
	Keys []string
	// MaxSkew limits how many more units one domain can have than the domain with the
	// fewest units. Domains where the unit cannot run are ignored. If MaxSkew is 0, the
	// units are spread as evenly as possible, but an uneven spread never prevents a
	// placement.
	MaxSkew int
	// Group is the name of the group. By default, all instances of a template are a
	// group, and any other unit is alone in its group.
	Group string
}

const lowestPriority = -1000

// spreadGroup returns the name of the unit's spread group.
func (u *Unit) spreadGroup() string { return GroupOf(u.Name, u.Spread.Group) }

// GroupOf returns the name of a unit's group. spreadGroup is the value of Spread.Group.
func GroupOf(name, spreadGroup string) string {
	if spreadGroup != "" {
		return spreadGroup
	}
	if i := strings.IndexByte(name, '@'); i >= 0 {
		return name[:i+1]
	}
	return name
}

// validate refuses a malformed unit.
func (u *Unit) validate() error {
	if u.Name == "" {
		return errors.New("unit without a name")
	}
	if u.Priority < lowestPriority || u.Priority > -lowestPriority {
		return fmt.Errorf("unit %q: priority is %d, want %d to %d", u.Name, u.Priority, lowestPriority, -lowestPriority)
	}
	for _, p := range u.Prefer {
		if p.Weight < -100 || p.Weight > 100 {
			return fmt.Errorf("unit %q: weight of preference %q is %d, want -100 to 100", u.Name, p.Expr, p.Weight)
		}
	}
	for i, n := range [...]int{u.DynamicPorts, u.MaxPerMachine, u.Spread.MaxSkew} {
		if n < 0 || n > math.MaxUint16 {
			name := [...]string{"dynamic ports", "max per machine", "max skew"}[i]
			return fmt.Errorf("unit %q: %s is %d, want 0 to %d", u.Name, name, n, math.MaxUint16)
		}
	}
	if u.Global && (len(u.Spread.Keys) > 0 || u.MaxPerMachine > 0 || u.DynamicPorts > 0) {
		return fmt.Errorf("unit %q: a global unit has no spread, no limit per machine and no dynamic ports", u.Name)
	}
	if err := u.Request.validate(); err != nil {
		return fmt.Errorf("unit %q: request: %w", u.Name, err)
	}
	if err := u.Estimate.validate(); err != nil {
		return fmt.Errorf("unit %q: estimate: %w", u.Name, err)
	}
	return nil
}

// staysBefore decides which unit stays if u and v cannot share a machine. It returns true
// if u stays. The unit with the higher priority stays, then the older unit, then the unit
// with the lesser name.
func (u *Unit) staysBefore(v *Unit) bool {
	if u.Priority != v.Priority {
		return u.Priority > v.Priority
	}
	if u.Generation != v.Generation {
		return u.Generation < v.Generation
	}
	return u.Name < v.Name
}

func equalUnits(a, b *Unit) bool {
	return a.Name == b.Name &&
		a.Active == b.Active &&
		a.Generation == b.Generation &&
		a.Priority == b.Priority &&
		a.MachineID == b.MachineID &&
		equalMetadata(a.Metadata, b.Metadata) &&
		slices.Equal(a.MachineOf, b.MachineOf) &&
		slices.Equal(a.Conflicts, b.Conflicts) &&
		slices.Equal(a.Replaces, b.Replaces) &&
		a.Global == b.Global &&
		equalResources(&a.Request, &b.Request) &&
		equalResources(&a.Estimate, &b.Estimate) &&
		equalExprs(a.Require, b.Require) &&
		slices.EqualFunc(a.Prefer, b.Prefer, func(p, q Preference) bool { return p.Weight == q.Weight && equalExprs(p.Expr, q.Expr) }) &&
		slices.Equal(a.SoftConflicts, b.SoftConflicts) &&
		slices.Equal(a.Ports, b.Ports) &&
		a.DynamicPorts == b.DynamicPorts && slices.Equal(a.Given, b.Given) &&
		slices.Equal(a.Spread.Keys, b.Spread.Keys) && a.Spread.MaxSkew == b.Spread.MaxSkew && a.Spread.Group == b.Spread.Group &&
		a.MaxPerMachine == b.MaxPerMachine &&
		a.NotPreemptible == b.NotPreemptible && a.NotMovable == b.NotMovable && a.Hold == b.Hold && a.Lasting == b.Lasting
}

func equalMetadata(a, b map[string][]string) bool {
	return maps.EqualFunc(a, b, slices.Equal[[]string])
}

func equalExprs(a, b *constraint.Expr) bool { return a == b || a.String() == b.String() }
