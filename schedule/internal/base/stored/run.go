package stored

import (
	"fmt"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/base/wording"
)

// Serving tells how willing a served unit is to take new connections. It is empty if the unit is down, or
// unhealthy for another reason than a slow answer. Only the most willing instances get connections, so the last
// instance serves until its end.
type Serving string

// The values of Serving, the most willing one first.
const (
	ServingReady     Serving = "ready"
	ServingTrial     Serving = "trial"     // healthy, but a move or a rollout has not confirmed it yet
	ServingWithdrawn Serving = "withdrawn" // about to stop
	ServingUnchecked Serving = "unchecked" // active, but no health check has ended yet, or its web server is slow to answer
)

// Run is what an agent has observed of a unit over time. With it, a verdict needs no clock.
type Run struct {
	// Known is false in the states of agents that do not report a Run.
	Known bool `json:"known"`
	// Started is true if the agent has started the unit, and is not about to start it again.
	Started bool `json:"started,omitempty"`
	// Request is the last Unit.StartRequest that the agent has seen.
	Request uint64 `json:"request,omitempty"`
	// Crashes counts the short runs in a row. The first of them has ended at FirstCrash.
	Crashes    int       `json:"crashes,omitempty"`
	FirstCrash time.Time `json:"firstCrash,omitzero"`
	// Hung is true if the start takes longer than record.Unit.StartLimit.
	Hung bool `json:"hung,omitempty"`
	// Stall is set if a Compose service has not been healthy yet, and no longer works on its start. It completes a
	// sentence about the unit.
	Stall string `json:"stall,omitempty"`
	// Heals counts the restarts by the agent since the unit has last worked for a while.
	Heals int `json:"heals,omitempty"`
	// Steady is true if a unit with a move or a rollout has worked for its HealthGrace. Only its machine
	// can tell: the state of a dead machine stays until it expires.
	Steady bool `json:"steady,omitempty"`
	// Fetched is the ID of a Rollout whose secrets and images the machine has looked for. FetchError
	// says what is missing.
	Fetched    string `json:"fetched,omitempty"`
	FetchError string `json:"fetchError,omitempty"`
	// LacksMemory comes with Fetched. It is true if the machine cannot hold the unit twice.
	LacksMemory bool `json:"lacksMemory,omitempty"`
	// Serving is set for an active copy with Expose= or Host=. Routes are the routes of its file, which may
	// no longer be the file of the unit; see FormatRoutes.
	Serving Serving `json:"serving,omitempty"`
	Routes  string  `json:"routes,omitempty"`
	// NoLease tells why the machine lacks the lease of a unit with AtMostOnce=.
	NoLease string `json:"noLease,omitempty"`
	// Unchecked is true while an active unit has neither passed nor failed its health check. For a Compose
	// service without HealthTimeout=, it is true until the first pass.
	Unchecked bool `json:"unchecked,omitempty"`
	// Images has REPOSITORY@DIGEST for each image of the unit, separated by spaces.
	Images string `json:"images,omitempty"`
	// Data keeps the unit from being loaded. A run that has begun on the right data goes on.
	Data DataFault `json:"data,omitzero"`
	// Copying is true while data of the unit enters or leaves the pool.
	Copying bool `json:"copying,omitempty"`
	// BlockedBy is the code of the finding from the check that keeps the unit from running on the machine.
	BlockedBy string `json:"hold,omitempty"`
	// Done is true if a Compose service has exited with 0, and needs no further run.
	Done bool `json:"done,omitempty"`
	// Finishing is true for a job whose present run keeps the previous file, and for its timers, which pause meanwhile.
	Finishing bool `json:"finishing,omitempty"`
}

// DataFault says that the files of a volume are not the data that its record names. The zero value is no fault.
type DataFault struct {
	Volume string `json:"volume"`
	// Reason completes a sentence about the volume: "is missing", "is an old copy".
	Reason string `json:"reason"`
	// MovedTo is the name of the machine to which a move has taken the data, or "".
	MovedTo string `json:"movedTo,omitempty"`
	// Unreadable is true if the machine cannot tell what it has.
	Unreadable bool `json:"unreadable,omitempty"`
	// GivenUp is true if the files are an old copy, and a user has forgotten the newer data.
	GivenUp bool `json:"givenUp,omitempty"`
	// Code is the code of its finding.
	Code string `json:"code,omitempty"`
}

// String returns the fault as a sentence.
func (f DataFault) String() string {
	if f.MovedTo != "" {
		return fmt.Sprintf("volume %s %s: the data has moved to %s", f.Volume, f.Reason, f.MovedTo)
	}
	return fmt.Sprintf("volume %s %s", f.Volume, f.Reason)
}

// Advice returns the next step.
func (f DataFault) Advice() string {
	accept := "fleetctl volume accept " + wording.ShellWord(f.Volume)
	if f.GivenUp {
		return "To start empty, remove that volume on the machine, or put an empty folder in its place.\n  To go on with the old copy, run: " + accept
	}
	switch f.Code {
	case code.DataUnreadable:
		return "Check the disk and Podman on that machine."
	case code.DataNotInPool, code.DataUnwritable:
		return "See the problem of its volume in: strake status"
	case code.DataMoved:
		return fmt.Sprintf("To use the data on %s, run: %s %s\n  Only if that is lost, go on with the old copy: %[2]s", f.MovedTo, accept, wording.ShellWord(f.MovedTo))
	case code.DataReplaced:
		return "The record names other files. Put those back, or go on with these: " + accept
	}
	return "Mount its disk, or put the data back.\n  To go on with the files that you have restored from a backup, run: " + accept
}
