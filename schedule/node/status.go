//go:build linux

package node

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/rollout"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/status/alert"
	"github.com/strakeproject/strake/schedule/internal/status/diagnosis"
	"github.com/strakeproject/strake/schedule/record"
)

// Status is the state of the cluster, as one machine sees it. Its texts can contain control characters.
type Status struct {
	// Problems is empty if everything runs as desired. Warnings need no action at once.
	Problems, Warnings []record.Finding
	// Machines are in the order of joining.
	Machines []MachineStatus
	// Timing is the last known timing of the cluster, see [Client.SetTiming].
	Timing time.Duration
	// StoreErr is set if the store does not answer. The fields below are then empty.
	StoreErr error
	Store    cluster.Status
	Level    cluster.Level
	Fleet    record.Overview
	Halt     *reboot.Halt    // nil unless reboots are halted
	OS       rollout.Cluster // of the machines that run the image
	Services []ServiceStatus

	seen    diagnosis.Status
	reboots []page.RebootGroup
}

// Findings returns Problems and then Warnings.
func (s Status) Findings() []record.Finding { return slices.Concat(s.Problems, s.Warnings) }

// Applications tells for each application whether it works, its URLs, whether it would survive its machine, and the
// age of its backup. It is empty if the store does not answer. It plans the loss of each machine, and is not safe
// for concurrent use.
func (s Status) Applications() []record.Application { return s.seen.Applications() }

// MachineStatus is the state of one machine.
type MachineStatus struct {
	trust.Machine
	// State is "up", "unreachable", "rebooting", "cordoned" or "draining".
	State string
	// Role is "member", "member (down)", "learner" or "spare", and "-" without the store.
	Role string
	// Report is zero if the request for it has failed with Err.
	Report
	Err error

	seen diagnosis.MachineStatus
}

// Problems returns a problem for each failure in the report.
func (m MachineStatus) Problems() []record.Finding { return m.seen.Problems() }

// Report is what a node says about itself. Other versions read it, too.
type Report struct {
	// Failures has the reason for each part that does not work.
	Failures map[Part]string
	// NoUpdateSource is true if reboots are on, but no known program asks for one.
	NoUpdateSource bool
	Time           time.Time `json:",omitzero"` // by the clock of the machine
	// OS is the version of the image, or "" on another system.
	OS     string `json:",omitempty"`
	Timers Timers `json:",omitzero"`

	// Config.Program sets the other fields.
	Version    string
	Program    string // SHA-256 of the file
	Switching  bool   // an upgrade may still be rolled back
	RolledBack string // completes "the new version ..." if the last upgrade was rolled back
}

// fullReport is a Report as the machines send it.
type fullReport struct {
	Report
	diagnosis.Details
}

// Findings returns those of [Client.Status], as [api.Client.Findings] does.
func (c *Client) Findings(ctx context.Context) ([]record.Finding, error) {
	s, err := c.Status(ctx)
	return s.Findings(), err
}

// summarySource gives the status to the server of the API.
type summarySource struct{ *Client }

var _ backend.SummarySource = summarySource{}

func (c summarySource) Summary(ctx context.Context) ([]record.Application, []record.Finding, error) {
	s, err := c.Status(ctx)
	return s.Applications(), s.Findings(), err
}

// catchUpTime is the time for which Status waits until the store has the current states of all machines.
const catchUpTime = 5 * time.Second

// Status asks the store and all machines, for at most 20 seconds, or longer with a raised timing. A store or a machine
// that does not answer is a problem in the result. The only error is the end of ctx.
func (c *Client) Status(ctx context.Context) (s Status, err error) {
	reading, cancel := context.WithTimeout(ctx, c.timers().scale(15*time.Second))
	defer cancel()
	waiting, stop := context.WithTimeout(ctx, c.catchUpTime)
	defer stop()
	// If the time runs out, the problems of s name the machines that are still behind.
	_ = wait.Until(waiting, func() error {
		s = c.readStatus(ctx, reading)
		if slices.ContainsFunc(s.seen.Machines, diagnosis.MachineStatus.IsCatchingUp) {
			return errors.New("a machine is catching up")
		}
		return nil
	})
	return s, ctx.Err()
}

// readStatus reads the store until reading ends, and asks the machines meanwhile. On a far network its time is
// that of its round trips, so it asks the quorum once, and does all that it can in parallel.
func (c *Client) readStatus(ctx, reading context.Context) (s Status) {
	begin := time.Now()
	reading, err := friend.Of(c.cluster).ReadBarrier(reading)
	members := &pendingMembers{known: make(chan struct{})}
	var machines []MachineStatus
	var asking sync.WaitGroup
	asking.Go(func() { machines = c.examineAll(ctx, members, begin) })
	if err == nil {
		s, err = c.readStore(reading, members)
	} else {
		members.set(cluster.Status{})
	}
	asking.Wait()
	if errors.Is(err, kv.ErrInternal) { // the quorum has ended after the barrier
		err = cluster.ErrNoQuorum
	}
	if err != nil {
		s = Status{seen: diagnosis.Status{StoreErr: err}}
		c.askForStore(ctx, machines)
	}
	s.Timing = c.Timing()
	if s.Timing > DefaultTiming {
		s.seen.Raised = diagnosis.Timers(new(Config).timers(s.Timing))
	}
	s.seen.Self = c.id.Self()
	if local := c.cfg.localAddr(); lacksAddress(local) {
		s.seen.AddressErr = errAddressGone(s.seen.Self, local)
	}
	for _, m := range machines {
		if err != nil {
			m.seen.Outdated = "" // no states were read
		}
		s.seen.Machines = append(s.seen.Machines, m.seen)
	}
	s.seen.Fleet = s.seen.OutdatedMachines().Judge(s.seen.Fleet)
	s.seen.Judge(time.Now())
	s.publish(machines)
	return s
}

// publish fills the exported fields from the diagnosis.
func (s *Status) publish(machines []MachineStatus) {
	s.Problems = s.seen.Problems
	s.Warnings = s.seen.Warnings
	s.StoreErr = s.seen.StoreErr
	s.Store = s.seen.Store
	s.Level = s.seen.Level
	s.Fleet = s.seen.Fleet.Overview
	s.Halt = s.seen.Halt
	s.OS = s.seen.OS
	for i, m := range machines {
		m.State = s.seen.Machines[i].State
		m.Role = s.seen.Machines[i].Role
		s.Machines = append(s.Machines, m)
	}
	for _, seen := range s.seen.Services {
		s.Services = append(s.Services, ServiceStatus{Service: seen.Service, Holders: seen.Holders, Certificate: seen.Certificate, seen: seen})
	}
}

// readStore returns a Status whose diagnosis has what comes from the store. It sets the members as soon as it has them.
func (c *Client) readStore(ctx context.Context, members *pendingMembers) (s Status, err error) {
	reads, ctx := errgroup.WithContext(ctx)
	reads.Go(func() (err error) {
		s.seen.Store, err = c.cluster.Status(ctx)
		members.set(s.seen.Store)
		return err
	})
	reads.Go(func() (err error) { s.seen.Level, err = c.cluster.Level(ctx); return err })
	reads.Go(func() (err error) { s.reboots, err = rebootGroups(ctx, c.Store()); return err })
	reads.Go(func() (err error) { s.seen.OS, err = c.readOS(ctx); return err })
	reads.Go(func() (err error) { s.seen.Halt, err = reboot.Halted(ctx, c.Store()); return err })
	reads.Go(func() (err error) { s.seen.Volumes, err = c.registry.Volumes(ctx); return err })
	reads.Go(func() (err error) { s.seen.Alerts, err = alert.Read(ctx, c.registry); return err })
	reads.Go(func() (err error) {
		if s.seen.Fleet, err = c.registry.Overview(ctx); err != nil {
			return err
		}
		return c.readServices(ctx, &s.seen)
	})
	err = reads.Wait()
	for _, g := range s.reboots {
		s.seen.Rebooting = append(s.seen.Rebooting, g.Holders...)
	}
	return s, err
}
