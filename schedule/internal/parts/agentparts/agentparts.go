// Package agentparts has the settings that only package parts gives to an agent.
package agentparts

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/machine/activity"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Config connects an agent with the other parts of its machine. All fields are optional.
type Config struct {
	// Facts returns the current value of Machine.Facts. The agent calls it at its start, and once per
	// TTL. Default: the facts do not change. A Runner that is a [unit.FactFinder] adds its own.
	Facts func(context.Context) map[string]string
	// Conditions returns what the machine cannot do now. It must not wait. The agent calls it every five
	// seconds. Default: none.
	Conditions func(context.Context) record.Conditions
	// Leases is the store of the Registry. With it and StateFile, the published states outlast a restart of the
	// agent on a slow network. Default: they must be published again within the TTL.
	Leases kv.Leaser
	// JobsDir gets a directory for each job with Once=yes. A reboot must empty it, so it belongs below /run.
	// The Runner must support ExecCondition=, as systemd does since version 243. Default: such jobs fail to load.
	JobsDir string
	// TimersDir is the directory in which systemd keeps the stamps of Persistent= timers. Default: a stamp
	// does not follow its timer to another machine.
	TimersDir string
	// StateFile keeps the units of the machine for a boot without a quorum. Its directory
	// must exist. Default: the agent starts nothing without the store.
	StateFile string
	// Copier gets the volumes that move to this machine. Default: such a move fails before a unit stops.
	Copier Copier
	// Pool keeps the volumes of units with Copies=. Default: such units fail to load.
	Pool Pool
	// Fencer ends a unit with AtMostOnce= that has lost its lease. Default: the Runner if it is one;
	// otherwise such units fail to load.
	Fencer unit.Fencer
	// Connections counts the open TCP connections of the unit that has a port of this machine. Default: a
	// unit with Expose= or Host= stops 5 seconds after its withdrawal.
	Connections func(ctx context.Context, port uint16) (int, error)
	// PrivateConnections is Connections for a port at the private address of a container, see [unit.State].
	PrivateConnections func(context.Context, netip.AddrPort) (int, error)
	// AwaitLastInstance lets a withdrawn unit stop before these 5 seconds have passed. It returns nil when clients have no
	// other instance to turn to, and all proxies hold the sites that need the unit, and have no open request for them.
	// Otherwise it waits until ctx ends. A Compose service that is not served also waits for it before a planned stop,
	// for at most 5 seconds. The routes are those of the running copy. Default: each served unit waits for that long.
	AwaitLastInstance func(ctx context.Context, name string, routes []unit.Route) error
	// AwaitWithdrawal is like AwaitLastInstance, for a unit whose clients have another instance. It returns nil when no
	// machine leads new clients to the unit, and no client of DNS may still have one of the addresses.
	AwaitWithdrawal func(ctx context.Context, name string, addresses []netip.Addr) error
	// Slots lets a unit continue the run of its stand-in. Default: the unit starts its new file once more.
	Slots Slots
	// Barrier returns why a unit must not run on this machine, or "". Such a unit stays loaded, and its state has the
	// reason. It must not wait. The agent asks after each change of its units, and every few seconds while it holds
	// one. Default: all units may run.
	Barrier func(unit.Unit) string
	// CheckSlice returns the slice of systemd for the commands of HealthCheck=. Default, and for "": they run in the
	// control group of the agent.
	CheckSlice func() string
	// Activity looks at the container of a service of systemd. Default: a start never counts as stalled.
	Activity func(service string) (activity.Sample, error)
	// FreeMemory returns the bytes that new processes can get. Default: there is room for each stand-in.
	FreeMemory func() (int64, error)
	// Dial connects to the ports of a unit with Expose= or Host=, to check its health. Default: a net.Dialer.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

// AloneAfter is the time for which a starting agent waits for the store before it uses Config.StateFile.
const AloneAfter = 10 * time.Second

// Slots is a part of the Runner. Both methods get the file that the stand-in of the unit runs. If an error is
// [errors.ErrUnsupported], nothing has changed.
type Slots interface {
	// Redirect leads the published ports and the aliases of a unit to its stand-in. It comes before the Unload.
	Redirect(ctx context.Context, u unit.Unit) error
	// Adopt replaces the Load and the Start that follow. Afterwards the stand-in is no longer loaded.
	Adopt(ctx context.Context, u unit.Unit) error
}

// Copier brings the volumes of a move to this machine. Package parts has one.
type Copier interface {
	// Copy only checks that a copy is possible while the move is preparing. While it is copying, Copy returns
	// nil when all volumes are verified, on disk and in place. It calls report on the caller's goroutine.
	Copy(ctx context.Context, m record.Move, report func(record.MoveProgress)) error
}

// ErrPoolBroken is the fault of all live data while its pool awaits a repair. No unit may run on that data.
var ErrPoolBroken = errors.New("the pool is broken")

// Pool keeps the volumes of the units with Copies= or Pool=auto, see [record.VolumeGroup]. Package parts has one.
type Pool interface {
	// Copier does the tasks for the moves of such volumes, and for all restores.
	Copier
	// Check returns why some volumes could not enter the pool. Their units may be running.
	Check(ctx context.Context, volumes []unit.Volume) error
	// Arrange brings want.Volumes of a unit into a group, and records its rules. Without an ID the group is
	// new, and without Copies the volumes leave the pool. No loaded unit uses them.
	Arrange(ctx context.Context, u unit.Unit, want record.VolumeGroup) error
	// Attach makes the place of a volume show live data, or returns a fault. An error is about the store, which
	// a machine that is alone does not ask.
	Attach(ctx context.Context, live string, v unit.Volume, isAlone bool) (fault, err error)
	// Shows is like Attach, but changes nothing.
	Shows(ctx context.Context, live string, v unit.Volume) (fault error)
	// Flush sends the last writes to the other machines.
	Flush(ctx context.Context) error
}
