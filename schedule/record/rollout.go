package record

import (
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/unit"
)

// Rollout is the replacement of a launched unit's file. A client requests it, and the
// engine carries it out. It stays in the registry until the next rollout of the unit.
type Rollout struct {
	Unit  string
	State RolloutState
	// New and Old are the hashes of the new and the old unit file.
	New, Old unit.Hash
	// Message is the reason of a failure, or what a pending rollout waits for.
	Message string
	// Machine is the ID of the machine on which the unit has failed, and Journal has the last log
	// lines of the unit there. They are empty if the rollout has failed for another reason.
	Machine string
	Journal []string
	// Machines tracks the rollout of a global unit, which proceeds machine by machine. It maps
	// a machine ID to the hash of the file that this machine uses instead of Unit.Hash.
	Machines map[string]unit.Hash
	// Failed is the time at which the unit itself has failed.
	Failed time.Time
	// Stored is opaque. It is for the registry, the engine and the agents.
	Stored stored.Rollout `json:"-"`
}

// RolloutState is the state of a Rollout.
type RolloutState string

// The states of a rollout.
const (
	// RolloutPending: the unit waits until other units of its group are available.
	RolloutPending RolloutState = "pending"
	// RolloutUpdating: the unit gets its new file, or has not yet proved to work with it.
	RolloutUpdating RolloutState = "updating"
	// RolloutComplete: the unit works with its new file.
	RolloutComplete RolloutState = "complete"
	// RolloutFailed: the unit keeps its old file, or gets it back.
	RolloutFailed RolloutState = "failed"
)

// RollingOut reports whether the engine has to work on a rollout of the unit. This includes a
// failed rollout whose old file is not yet back.
func (u Unit) RollingOut() bool {
	r := u.Rollout
	switch {
	case r == nil || r.State == RolloutComplete:
		return false
	case r.State != RolloutFailed || len(r.Machines) > 0:
		return true
	}
	return u.Hash == r.New && r.New != r.Old
}
