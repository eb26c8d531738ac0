// Package stored has the parts of a record that only the store, the engine, the agents and their rules read.
package stored

import (
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/unitfile"
	"github.com/strakeproject/strake/unit"
)

// Key is the version of the key from which a record was read. A conditional write names it.
type Key struct {
	Index uint64 // ModifiedIndex; 0 in a new record
	Value string // a write keeps its unknown fields
}

// Unit is the part of a unit that its file and its states do not give.
type Unit struct {
	Derive     unitfile.Derive
	Provenance Provenance
	PortsBack  []uint16 // on the source of its move
	Runs       Key

	// StartRequest grows with each call of RequestStart. It is 0 when the request has expired.
	StartRequest uint64
	// InBatch is true between BeginBatch and EndBatch.
	InBatch bool
	// Leaving is the ID of the unit's previous machine until the unit has stopped there.
	Leaving string
	// SecondRun is the second copy of the unit, or nil. In a Cache for the machine of that copy, File and Ports
	// are those of the copy.
	SecondRun *SecondRun
	// Supplies is by machine ID. It must not be changed.
	Supplies map[string]Supply
}

// Rollout is the part of a rollout that only the store, the engine and the agents read.
type Rollout struct {
	Key

	// Keeps are the units of the same group that worked before. They must work afterwards, too.
	Keeps []string
	// ID is set if the new file has secrets or images, which the agents fetch first. It is random.
	ID string
	// Changed is the time of the last write in the states updating and failed.
	Changed time.Time
	// IsUndo is true if the rollout takes back the one before it.
	IsUndo bool
	// IsProven is true if another instance has passed its trial with the new version. This one then counts as available, and
	// gets traffic, as soon as it works.
	IsProven bool
	// Links are those of the new file. They are nil if they are unchanged.
	Links *unit.Links
}

// Overview is the part of an overview that only package status reads.
type Overview struct {
	Layout any // a *layout.Layout, whose package imports the records
	Causes int // the first Notices are about data, and may explain why units are down
}

// PlainImageName returns one form for all spellings of the name of a loaded image. The key of its record depends on it.
func PlainImageName(name string) string {
	name = strings.TrimPrefix(name, "localhost/")
	name = strings.TrimPrefix(name, "docker.io/")
	name = strings.TrimPrefix(name, "library/")
	if !strings.Contains(name[strings.LastIndex(name, "/")+1:], ":") {
		name += ":latest"
	}
	return name
}
