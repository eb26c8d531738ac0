// Package engineparts has the settings that only package parts gives to an engine, and the counters that only package
// enginemetrics reads.
package engineparts

import (
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
)

// Config connects an engine with the other parts of its machine. All fields are optional.
type Config struct {
	// Registration is that of the agent of this machine. It returns nil until the machine has joined. The leadership
	// then hangs on the machine's lease, and needs no writes. Stop the agent when the engine ends. Default: the engine
	// renews a TTL.
	Registration func() *recordstore.Registration
	// Images pulls the images for AutoUpdate=registry. Default: no such updates.
	Images backend.ImageSource
	// Visits lets a rollout fail if it breaks a site with Host=. The leader then sends requests to the backends of such
	// sites. Default: a trial looks only at units.
	Visits sitecheck.VisitSource
}
