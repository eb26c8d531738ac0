package release

import (
	"time"

	"github.com/strakeproject/strake/schedule/record"
)

// Request asks for a release that differs from the present one in some units and secrets.
type Request struct {
	Application record.ApplicationName
	// Seen is as in record.Rollback.
	Seen           int
	Cause          record.ReleaseCause
	Author, Commit string

	// Put has the Name, File, Hash and DesiredState of each unit to add or to replace. A unit without a File has the
	// stored file with that Hash. An instance without an OwnApplication keeps its own, or inherits that of its template.
	Put []record.Unit
	// Remove, StartAgain and Grace are as in Work.
	Remove, StartAgain []string
	Grace              time.Duration
	// Secrets has new values by name.
	Secrets map[string][]byte
	// Continues and TakeOver are as in proposal.Proposal.
	Continues []record.ApplicationName
	TakeOver  bool
}
