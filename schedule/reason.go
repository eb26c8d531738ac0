package schedule

import (
	"fmt"
	"slices"
	"strings"
)

// Code is the reason for a step or a refusal in one word. Codes do not change between
// versions, so programs may store and compare them.
type Code string

// Reasons why a machine refuses a unit, in the order in which they are tested. If several apply,
// a plan reports the first one.
const (
	CodeMachineLost   Code = "machine-lost"     // the machine is not in the cluster
	CodeCordoned      Code = "machine-cordoned" // the machine takes no new units
	CodeDraining      Code = "machine-draining" // units have to leave the machine
	CodeMachineID     Code = "machine-id"       // Unit.MachineID names another machine
	CodeDedicated     Code = "dedicated"        // Machine.Dedicated reserves it for other units
	CodeMetadata      Code = "metadata"         // Unit.Metadata does not match
	CodeRequire       Code = "require"          // Unit.Require does not match
	CodePeer          Code = "peer"             // a unit of MachineOf is not on the machine
	CodeConflict      Code = "conflict"         // Conflicts of this unit or of one on the machine
	CodeReplaced      Code = "replaced"         // a unit on the machine replaces this one
	CodeMaxPerMachine Code = "max-per-machine"  // MaxPerMachine of the spread group is reached
	CodePort          Code = "port"             // a port is in use, or the port range is too small
	CodeResource      Code = "resource"         // too little CPU, memory, disk or of a counter is free
	CodeSpread        Code = "spread"           // Spread.MaxSkew would be exceeded
	CodeReserved      Code = "reserved"         // a unit of higher priority waits for the room
)

// Other reasons for a step, or for having no machine.
const (
	CodeNew        Code = "new"          // the unit is active and had no machine
	CodeInactive   Code = "inactive"     // the unit is not active
	CodeNotMovable Code = "not-movable"  // Unit.NotMovable of the unit or of a peer
	CodePreempted  Code = "preempted"    // a unit of higher priority needs the place
	CodeRebalance  Code = "rebalance"    // the move improves the use of machines
	CodeGlobal     Code = "global"       // the unit is global, or makes room for a global unit
	CodeUnknown    Code = "unit-unknown" // the cluster has no such unit
)

// Reason is a Code with details for people.
type Reason struct {
	Code   Code   `json:"code"`
	Detail string `json:"detail,omitempty"`
}

// String returns "conflict: with db.service".
func (r Reason) String() string {
	if r.Detail == "" {
		return string(r.Code)
	}
	return string(r.Code) + ": " + r.Detail
}

// Explanation says why a unit can or cannot run, machine by machine.
type Explanation struct {
	Unit string `json:"unit"`
	// Global is set for a global unit. It runs on all machines that admit it.
	Global bool `json:"global,omitempty"`
	// Placed is the machine of the unit, "" if it has none or is global.
	Placed string `json:"placed,omitempty"`
	// Considered is the number of all machines. Admitting is the number of machines that
	// can run the unit.
	Considered int `json:"considered"`
	Admitting  int `json:"admitting,omitempty"`
	// Rejected has the reasons why machines refuse the unit, with the number of machines.
	// If a machine has several reasons, only the first reason counts.
	Rejected []Rejection `json:"rejected,omitempty"`
	// Nearest lists near misses: a few machines that refuse the unit for a single reason,
	// sorted by ID. A machine is omitted if its entry would only repeat the field Rejected.
	Nearest []NearMiss `json:"nearest,omitempty"`
	// WouldFitIf has changes of the cluster. Any one of them would give the unit a
	// machine. Only Explain sets this field.
	WouldFitIf []Change `json:"wouldFitIf,omitempty"`
	// Waits is set while units of lower priority wait behind this one.
	Waits *Wait `json:"waits,omitempty"`
	// Stays is the reason why the unit must not leave its draining machine.
	Stays *Reason `json:"stays,omitempty"`
	// Never is the reason why the unit needs no machine, for example because it is
	// inactive.
	Never *Reason `json:"never,omitempty"`
}

// Wait names the units whose end is the shortest way to a machine. The end of others may come first.
type Wait struct {
	Machine string   `json:"machine"`
	Units   []string `json:"units"`
}

// String returns "for the end of a.service on m1".
func (w Wait) String() string {
	return "for the end of " + listNames(slices.Clone(w.Units)) + " on " + w.Machine
}

// Rejection is a reason, with the machines that refuse the unit for this reason.
type Rejection struct {
	Reason
	Machines int `json:"machines"`
	// Alone is the number of machines that have no other reason to refuse the unit.
	Alone int `json:"alone,omitempty"`
	// Sample has the first few machines by ID.
	Sample []string `json:"sample"`
	// Ports are the ports of the unit that are in use on these machines, such as "80" or "53/udp".
	Ports []string `json:"ports,omitempty"`
}

// NearMiss is a machine that refuses a unit for a single reason.
type NearMiss struct {
	Machine string `json:"machine"`
	Reason
}

// The maximum number of names in an Explanation.
const (
	sampleMachines = 5
	sampleNearest  = 3
	sampleUnits    = 3
)

// String returns the explanation as text, one fact a line:
//
//	web@3.service cannot be placed: 5 machines considered
//	  3  metadata       region is not in {eu-1}            m-01 m-02 m-05
//	  2  conflict       with web@1.service, web@2.service  m-03 m-04
//	nearest: m-03, but for conflict: with web@1.service
//	nearest: m-04, but for conflict: with web@2.service
func (e Explanation) String() string {
	var b strings.Builder
	b.WriteString(e.Summary())
	b.WriteByte('\n')
	countWidth, codeWidth, detailWidth := 1, 13, 0
	for _, r := range e.Rejected {
		countWidth = max(countWidth, len(fmt.Sprint(r.Machines)))
		codeWidth = max(codeWidth, len(r.Code))
		detailWidth = max(detailWidth, len(r.Detail))
	}
	for _, r := range e.Rejected {
		fmt.Fprintf(&b, "  %*d  %-*s  %-*s  %s", countWidth, r.Machines, codeWidth, r.Code, detailWidth, r.Detail, strings.Join(r.Sample, " "))
		if r.Machines > len(r.Sample) {
			b.WriteString(" ...")
		}
		b.WriteByte('\n')
	}
	for _, n := range e.Nearest {
		fmt.Fprintf(&b, "nearest: %s, but for %s\n", n.Machine, n.Reason)
	}
	if e.Waits != nil {
		fmt.Fprintf(&b, "waits: %s, ahead of lower priorities\n", e.Waits)
	}
	for _, c := range e.WouldFitIf {
		fmt.Fprintf(&b, "would fit: %s\n", c)
	}
	return b.String()
}

// Summary returns the first line of the text.
func (e Explanation) Summary() string {
	machines := fmt.Sprintf("%d machines considered", e.Considered)
	if e.Considered == 1 {
		machines = "1 machine considered"
	}
	switch {
	case e.Never != nil:
		return e.Unit + " is not to be placed: " + e.Never.String()
	case e.Global && e.Admitting > 0:
		return fmt.Sprintf("%s is global: %s, runs on %d", e.Unit, machines, e.Admitting)
	case e.Global:
		return e.Unit + " is global and runs nowhere: " + machines
	case e.Stays != nil:
		return fmt.Sprintf("%s stays on %s: %s", e.Unit, e.Placed, e.Stays)
	case e.Placed != "":
		return fmt.Sprintf("%s is placed on %s: %s, %d may run it", e.Unit, e.Placed, machines, e.Admitting)
	case e.Admitting > 0:
		return fmt.Sprintf("%s can be placed: %s, %d may run it", e.Unit, machines, e.Admitting)
	}
	return e.Unit + " cannot be placed: " + machines
}
