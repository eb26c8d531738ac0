// Package nodeparts has the settings that only package node gives to package fleet.
package nodeparts

import (
	"context"
	"io"
	"net/netip"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/sitecheck"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Config connects the agent, the engine and the API with the other parts of a node. All fields are optional.
type Config struct {
	// StateFile and Leases are those of agent.Config.
	StateFile string
	Leases    kv.Leaser
	// Pool keeps the volumes of units with Copies=. The node must also call RunPool. Default: such units fail to load.
	Pool *Pool
	// Facts, Conditions and Connections are those of agent.Config. Package fleet adds a failure of Podman.
	Facts       func(context.Context) map[string]string
	Conditions  func(context.Context) record.Conditions
	Connections func(ctx context.Context, port uint16) (int, error)
	// PrivateConnections and AwaitLastInstance are those of agent.Config.
	PrivateConnections func(context.Context, netip.AddrPort) (int, error)
	AwaitLastInstance  func(ctx context.Context, name string, routes []unit.Route) error
	// Visits is that of engine.Config.
	Visits sitecheck.VisitSource
	// Findings is that of [api.ServerConfig].
	Findings api.FindingSource
	// Outdated is like the field of [api.ServerConfig], for the other machines. Package fleet adds this machine.
	Outdated api.OutdatedSource
}

// Pool turns on the options Copies= and Failover=. It needs root, the default Runner and MoveVolumes.
// All fields but Interval are required.
type Pool struct {
	// Dir is the pool. Unless it is on btrfs, package fleet mounts the image Dir.img there. CacheDir is for backups.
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
	// Barrier is that of agent.Config.
	Barrier func(unit.Unit) string
}
