//go:build linux

package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/rollout"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/internal/alert"
	"github.com/strakeproject/strake/schedule/internal/sitecheck"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/node/internal/router"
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
	Fleet    status.Overview
	Halt     *reboot.Halt    // nil unless reboots are halted
	OS       rollout.Cluster // of the machines that run the image
	Services []ServiceStatus

	alerts        *alert.Stored    // nil without this setting
	httpsSettings *router.Settings // nil without router.SettingsSecret
	reboots       []page.RebootGroup
	volumes       []record.Volume
	self          trust.Machine
	localAddr     netip.Addr // see Config.localAddr
	addressGone   bool       // localAddr is no address of this host
}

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

	answered    time.Time     // by the local clock
	clockOffset time.Duration // from the local clock
	portErr     error
	outdated    string // why Status.Fleet may have its states from before a restart or an outage
}

// Report is what a node says about itself. Other versions read it, too.
type Report struct {
	// Failures has the reason for each part that does not work.
	Failures map[Part]string
	Applied  uint64 // raft index of the member, or 0
	PID      int
	Trusts   []trust.Machine
	MaxLevel int // see kv.MaxLevel
	// NoUpdateSource is true if reboots are on, but no known program asks for one.
	NoUpdateSource bool
	Time           time.Time `json:",omitzero"` // by the clock of the machine
	// OS is the version of the image, or "" on another system. NoOSUpdates is true if its update service is off.
	OS          string `json:",omitempty"`
	NoOSUpdates bool   `json:",omitempty"`
	// Alerts is nil if the machine has no receiver. Its error is not in Failures, which can roll back an update.
	Alerts *AlertReport `json:",omitempty"`
	// Traffic is nil without Config.Services. Its problems are not in Failures, either.
	Traffic *TrafficReport `json:",omitempty"`
	// V3 is nil on a spare. Its alarms are not in Failures, either.
	V3 *mvcc.Status `json:",omitempty"`
	// Conditions and Warnings are not in Failures, either. Other machines get them without the store.
	Conditions record.Conditions `json:",omitempty"`
	Warnings   Warnings          `json:",omitempty"`
	// StoreDamage is the reason why the member cannot run with its data, see [cluster.Node.Damaged].
	StoreDamage string `json:",omitempty"`
	// Integrity is zero on a spare.
	Integrity raftstore.Integrity `json:",omitzero"`
	// MTU is the MTU that the tunnel of the overlay assumes for the network below it. It is 0 without a tunnel.
	MTU int `json:",omitempty"`
	// Removed is true if the machine knows that it was removed from the cluster.
	Removed bool `json:",omitempty"`
	// CurrentFor is the time since [fleet.Fleet.LastOutdated]. It is nil on a witness.
	CurrentFor *time.Duration `json:",omitempty"`
	Timers     Timers         `json:",omitzero"`

	// Config.Program sets the other fields.
	Version    string
	Program    string // SHA-256 of the file
	Switching  bool   // an upgrade may still be rolled back
	RolledBack string // completes "the new version ..." if the last upgrade was rolled back

	sites sitecheck.Report // see reportWithSites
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
		if slices.ContainsFunc(s.Machines, MachineStatus.isCatchingUp) {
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
	asking.Go(func() { machines = c.examineAll(ctx, members) })
	if err == nil {
		s, err = c.readStore(reading, members)
	} else {
		members.set(cluster.Status{})
	}
	asking.Wait()
	if err != nil {
		s = Status{StoreErr: err}
	}
	s.Machines = machines
	s.Timing = c.Timing()
	s.self = c.id.Self()
	s.localAddr = c.cfg.localAddr()
	s.addressGone = lacksAddress(s.localAddr)
	for i, m := range s.Machines {
		if s.StoreErr == nil {
			s.Machines[i].outdated = whyOutdated(m.Report, m.Err, m.answered.Sub(begin))
		}
	}
	for i, m := range s.Machines {
		s.Machines[i].State, s.Machines[i].Role = s.state(m), s.role(m)
	}
	s.Fleet = s.outdatedMachines().Judge(s.Fleet)
	s.judge(time.Now())
	return s
}

// readStore returns the fields of a Status that come from the store. It sets the members as soon as it has them.
func (c *Client) readStore(ctx context.Context, members *pendingMembers) (s Status, err error) {
	reads, ctx := errgroup.WithContext(ctx)
	reads.Go(func() (err error) {
		s.Store, err = c.cluster.Status(ctx)
		members.set(s.Store)
		return err
	})
	reads.Go(func() (err error) { s.Level, err = c.cluster.Level(ctx); return err })
	reads.Go(func() (err error) { s.reboots, err = rebootGroups(ctx, c.Store()); return err })
	reads.Go(func() (err error) { s.OS, err = c.readOS(ctx); return err })
	reads.Go(func() (err error) { s.Halt, err = reboot.Halted(ctx, c.Store()); return err })
	reads.Go(func() (err error) { s.volumes, err = c.registry.Volumes(ctx); return err })
	reads.Go(func() (err error) { s.alerts, err = alert.Read(ctx, c.registry); return err })
	var units Status
	reads.Go(func() (err error) {
		if units.Fleet, err = c.registry.Overview(ctx); err != nil {
			return err
		}
		return c.readServices(ctx, &units)
	})
	err = reads.Wait()
	s.Fleet = units.Fleet
	s.Services = units.Services
	s.httpsSettings = units.httpsSettings
	return s, err
}

func (s Status) state(m MachineStatus) string {
	i := slices.IndexFunc(s.Fleet.Machines, func(r record.Machine) bool { return r.ID == m.ID })
	switch {
	case slices.ContainsFunc(s.reboots, func(g page.RebootGroup) bool { return slices.Contains(g.Holders, m.ID) }):
		return "rebooting"
	case m.Err != nil:
		return "unreachable"
	case i >= 0 && s.Fleet.Machines[i].State != schedule.Open:
		return record.FormatMachineState(s.Fleet.Machines[i].State)
	}
	return "up"
}

func (s Status) role(m MachineStatus) string {
	switch member, isMember := s.Store.On(m.Machine); {
	case s.StoreErr != nil:
		return "-"
	case !isMember:
		return "spare"
	case member.Learner:
		return "learner"
	case !member.Healthy:
		return "member (down)"
	}
	return "member"
}

func (s Status) machineProblems() (all []record.Finding) {
	if s.StoreErr != nil {
		all = append(all, s.storeProblem())
	}
	all = append(all, s.disputeProblems()...)
	all = append(all, s.clockProblems()...)
	for _, m := range s.Machines {
		all = append(all, s.damageProblems(m)...)
		all = append(all, s.reachProblems(m)...)
		if m.Err == nil && m.MaxLevel < s.Level.Current {
			text := fmt.Sprintf("%s runs a version that is too old for cluster level %d", m.Name, s.Level.Current)
			all = append(all, machineProblem(code.VersionTooOld, m.Name, text, "Run: strake upgrade --only "+m.Name))
		}
		isExplained := func(n record.Finding) bool { return s.explainsFailure(m, n) }
		all = append(all, slices.DeleteFunc(m.Problems(), isExplained)...)
	}
	return append(all, s.outdatedProblems()...)
}

// storeProblem advises a recovery only if no machine in reach has a quorum, and some machine is silent.
func (s Status) storeProblem() record.Finding {
	for _, m := range s.Machines {
		if m.Err == nil && m.Failures[partStore] == "" {
			return record.Finding{
				Code:    code.StoreUnreachable,
				Text:    fmt.Sprintf("%s reaches the store, but this command does not: %v", m.Name, s.StoreErr),
				Advice:  "Retry, and check TCP port 2379. If all members were replaced while this machine was off, leave and join again.",
				Problem: true,
			}
		}
	}
	advice := "Bring back a majority of the members, or the network to them."
	switch {
	case slices.ContainsFunc(s.Machines, func(m MachineStatus) bool { return m.Err != nil && m.Machine != s.self }):
		advice += "\n  Only if they are lost for ever, go on without them: strake recover"
	case slices.ContainsFunc(s.Machines, MachineStatus.isDamaged):
		advice = "Too few members have good data. To go on with the best data that is left, run: strake recover"
	}
	return record.Finding{
		Code:    code.NoQuorum,
		Text:    "this machine reaches no quorum of the store, so only units that are bound to it can start here",
		Advice:  advice,
		Problem: true,
	}
}

// Problems returns a problem for each failure in the report.
func (m MachineStatus) Problems() (all []record.Finding) {
	advice := map[Part]string{}
	for _, p := range new(Config).parts() {
		advice[p.name] = p.advice
	}
	for _, p := range slices.Sorted(maps.Keys(m.Failures)) {
		reason := m.Failures[p]
		if p == partFirewall || p == partPacketSize {
			reason, advice[p], _ = strings.Cut(reason, "\n")
		}
		all = append(all, record.Finding{
			Code:    code.PartFailed,
			Subject: string(p),
			Machine: m.Name,
			Text:    fmt.Sprintf("%s on %s: %s", p, m.Name, reason),
			Advice:  cmp.Or(advice[p], "On that machine, see: journalctl -u strake"),
			Problem: true,
		})
	}
	if m.Alerts != nil && m.Alerts.Err != "" {
		text := "alerts on " + m.Name + ": " + m.Alerts.Err
		all = append(all, machineProblem(code.AlertFailed, m.Name, text, "It retries. On that machine, run: strake alerts --test"))
	}
	return all
}

func (s Status) upgradeWarnings() (all []record.Finding) {
	for _, m := range s.Machines {
		if m.RolledBack != "" && !m.Switching {
			text := fmt.Sprintf("the last upgrade of %s was rolled back: the new version %s", m.Name, m.RolledBack)
			all = append(all, machineWarning(code.UpgradeRolledBack, m.Name, text, "On that machine, see: journalctl -u strake -u strake-upgrade"))
		}
	}
	return all
}
