package record

import "time"

// Event is an entry in the history of the cluster.
type Event struct {
	// Index is the index of the store at which the event was recorded. A later record has a higher one.
	Index uint64 `json:"index,omitempty"`
	// Time is by the clock of the machine that has recorded the event.
	Time time.Time `json:"time"`
	Kind EventKind `json:"kind"`
	Unit string    `json:"unit,omitempty"`
	// Machine is the ID of the machine that the event is about. From is the ID of the machine that the
	// unit has left.
	Machine string `json:"machineID,omitempty"`
	From    string `json:"fromMachineID,omitempty"`
	// MachineName and FromName are the names that these machines had at the time.
	MachineName string `json:"machine,omitempty"`
	FromName    string `json:"fromMachine,omitempty"`
	// Text is a sentence with the names and the reason. It can contain control characters.
	Text string `json:"text"`
	// Author is set for EventChange: a user such as "ann on m1", or "grant ci".
	Author string `json:"author,omitempty"`
	// Problem is true if something has gone wrong.
	Problem bool `json:"problem,omitempty"`
	// ID names the occurrence. The history ignores a second event with the same ID, so a retry is safe.
	// Default: a random ID. Readers do not get it back.
	ID string `json:"-"`
}

// EventKind is an Event in one word. Later versions may add kinds.
type EventKind string

// The kinds of event.
const (
	EventMachineUp    EventKind = "machine-up"    // has joined or returned
	EventMachineDown  EventKind = "machine-down"  // has shut down, or was removed
	EventMachineLost  EventKind = "machine-lost"  // has stopped without notice
	EventMachineState EventKind = "machine-state" // was cordoned, drained or opened
	EventMove         EventKind = "move"          // a unit has left a machine or got one again, or its move has failed
	EventFailure      EventKind = "failure"       // a unit has stopped working
	EventRecovery     EventKind = "recovery"      // a unit works again
	EventRestart      EventKind = "restart"
	EventRollout      EventKind = "rollout"
	EventReboot       EventKind = "reboot" // a step of a planned reboot, or a halt of all reboots
	EventBoot         EventKind = "boot"
	EventUpdate       EventKind = "update" // a machine runs another version of Strake or of its operating system
	EventQuorum       EventKind = "quorum" // the store had no quorum
	EventStore        EventKind = "store"  // a machine has given up its bad data of the store
	EventAlert        EventKind = "alert"  // an alert was sent
	EventData         EventKind = "data"   // a fail-over or a restore has replaced data, or old data has gone
	EventUnload       EventKind = "unload" // a unit has left its machine because it is inactive
	EventChange       EventKind = "change" // a person or a program has asked for something
)
