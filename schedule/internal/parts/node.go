//go:build linux

package parts

import (
	"context"
	"io"
	"time"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/parts/agentparts"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/schedule/internal/status/outdated"
	"github.com/strakeproject/strake/unit"
)

// NodeConfig connects the agent, the engine and the API with the other parts of a node. All fields are optional.
type NodeConfig struct {
	// Agent is for the agent. Open sets the fields for the Runner, the volumes and the Confinement, and adds
	// its own facts and conditions.
	Agent agentparts.Config
	// DisableAgent keeps this machine out of the registry, so it runs no units.
	DisableAgent bool
	// Overlay lets the default Runner connect containers across machines. Default: none.
	Overlay *podmanhost.Overlay
	// MoveVolumes lets volumes move to this machine. All machines must serve their Volumes. Default: off.
	MoveVolumes bool
	// ShareImages lets this machine get images from the others. All machines must serve their Images. It needs
	// the default Runner. Default: off, so an image without a registry runs only on the machine that has it.
	ShareImages bool
	// BuildStore keeps what each image was built from. With it and ShareImages, this machine builds images.
	// Default: each machine builds the images of its units at their start.
	BuildStore kv.Store
	// Pool keeps the volumes of units with Copies=. The node must also call RunPool. Default: such units fail to load.
	Pool *PoolConfig
	// Visits lets a rollout fail if it breaks a site with Host=.
	Visits sitecheck.VisitSource
	// Findings adds the findings of the node to the status of the API.
	Findings backend.FindingSource
	// RetryOrders is the field of [backend.Sources].
	RetryOrders func(ctx context.Context, hosts []string) error
	// Outdated is like the field of [backend.Sources], for the other machines. Open adds this machine.
	Outdated outdated.Source
}

// PoolConfig turns on the options Copies= and Failover=. It needs root, the default Runner and MoveVolumes.
// All fields but Interval are required.
type PoolConfig struct {
	// Dir is the pool. Unless it is on btrfs, Open mounts the image Dir.img there. CacheDir is for backups.
	Dir, CacheDir string
	// Interval is the time between two copies of data that changes. Default: 30 s.
	Interval time.Duration
	// WriteStore writes a backup of the store. StoreVersion returns its v2 index and its v3 revision.
	WriteStore   func(context.Context, io.Writer) error
	StoreVersion func(context.Context) (index uint64, revision int64, _ error)
}

// Confinement sets the units of a machine apart, so that a firewall can tell their connections. The zero value
// changes nothing.
type Confinement struct {
	// Slice is that of systemd.Runner.SetSlice, and also gets the commands of HealthCheck=. It needs the default Runner.
	Slice string
	// BuildBridge is the Bridge of the options of a build.
	BuildBridge string
	// Barrier becomes agentparts.Config.Barrier.
	Barrier func(unit.Unit) string
}

// ImagesPath is the route at which a machine serves its Images, below Machine.Endpoint.
const ImagesPath = "/strake/v1/image"
