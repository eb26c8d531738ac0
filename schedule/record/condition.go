package record

import (
	"cmp"
	"maps"
	"slices"

	"github.com/strakeproject/strake/internal/code"
)

// Condition is something that a machine cannot do now. Such a machine gets a unit only if no other machine can
// take it. The units that work there stay.
type Condition string

// The conditions. Each completes a sentence about the machine.
const (
	CannotWrite      Condition = "cannot write"
	CannotContain    Condition = "cannot run containers"
	CannotServe      Condition = "cannot serve" // its floating addresses go to a machine that can
	KeepsGettingLost Condition = "keeps getting lost"
	PoolFull         Condition = "has a full pool"
	PoolBroken       Condition = "has a broken pool"
	BootDisabled     Condition = "would start no unit after a reboot"
)

// Conditions has the reason for each condition of a machine.
type Conditions map[Condition]string

// BreaksUnits reports whether a condition explains why units fail on the machine.
func (c Conditions) BreaksUnits() bool {
	return cmp.Or(c[CannotWrite], c[CannotContain], c[PoolFull], c[PoolBroken]) != ""
}

// describe returns the code and the next step for a condition.
func (c Condition) describe() (_ FindingCode, advice string) {
	switch c {
	case CannotWrite:
		return code.CannotWrite, "On that machine, free space or repair the disk. See: df -h, df -i, and journalctl -k"
	case CannotContain:
		return code.CannotContain, "On that machine, see: podman ps, df -h, and journalctl -k"
	case CannotServe:
		return code.CannotServe, "If it reaches no server, the machine of that server is down, or the network between them fails. On the machine that cannot serve, see: journalctl -u strake -u ingress"
	case PoolFull:
		return code.PoolFull, "Delete files in a large volume, move it away, or free other space on that disk. For the sizes, see: fleetctl volume list\n" +
			"  Deleted files free their space within a minute, unless a snapshot is named above. To give that up: fleetctl volume forget --kept NAME"
	case PoolBroken:
		return code.PoolBroken, "Strake stops its units, and mounts it again when the disk takes writes. If that does not happen, reboot the machine: " +
			"that loses nothing. For the cause, see on that machine: journalctl -k"
	case BootDisabled:
		return code.BootDisabled, "On that machine, run: systemctl enable strake"
	case KeepsGettingLost:
		return code.MachineUnsteady, "Check its power, its network and its load. It gets new units again after half an hour without a loss. See: fleetctl events"
	}
	return code.MachineUnfit, "On that machine, see: strake status" // a condition of a later version
}

// Findings returns a finding for each condition of the named machine.
func (c Conditions) Findings(machine string) (all []Finding) {
	for _, condition := range slices.Sorted(maps.Keys(c)) {
		kind, advice := condition.describe()
		all = append(all, Finding{
			Code:    kind,
			Subject: machine,
			Machine: machine,
			Text:    machine + " " + string(condition) + ": " + c[condition],
			Advice:  advice,
			Problem: condition != KeepsGettingLost,
		})
	}
	return all
}
