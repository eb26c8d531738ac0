// Package stored has the parts of a record that only the store and the layout read.
package stored

import (
	"strings"

	"github.com/strakeproject/strake/schedule/unitfile"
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
