//go:build linux

// Package diagnosis makes the findings of a cluster from the store's records and the reports of the machines.
// It does no I/O, and reads no clock.
package diagnosis

import (
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/rollout"
	"github.com/strakeproject/strake/schedule/internal/sites/router"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/internal/status/alert"
	"github.com/strakeproject/strake/schedule/record"
)

// Status is what one machine has read from the store, and has heard from all machines.
type Status struct {
	// Problems and Warnings are set by Judge.
	Problems, Warnings []record.Finding
	// Machines are in the order of joining.
	Machines []MachineStatus
	Self     trust.Machine
	// AddressErr is set if this host lacks the address of Self.
	AddressErr error
	// Raised has the timers that follow from the timing of the cluster. It is zero for the default timing.
	Raised Timers

	// StoreErr is set if the store does not answer. The fields below are then empty.
	StoreErr  error
	Store     cluster.Status
	Level     cluster.Level
	Fleet     status.Overview
	Volumes   []record.Volume
	Services  []ServiceStatus
	Halt      *reboot.Halt     // nil unless reboots are halted
	Rebooting []string         // IDs of the machines that hold a slot for a reboot
	OS        rollout.Cluster  // of the machines that run the image
	Alerts    *alert.Stored    // nil without this setting
	HTTPS     *router.Settings // nil without router.SettingsSecret
}

// MachineStatus is the report of one machine, with what the caller has measured.
type MachineStatus struct {
	trust.Machine
	// State and Role are set by Judge.
	State, Role string

	// Err is set if the request for the report has failed.
	Err error
	Details
	// These are the fields of node.Report.
	Failures                  map[string]string
	NoUpdateSource, Switching bool
	RolledBack                string
	Time                      time.Time
	Timers                    Timers

	// PartAdvice has the next step after the failure of a part. Default: read the journal.
	PartAdvice  map[string]string
	ClockOffset time.Duration // from the local clock
	PortErr     error         // why it cannot serve as a member of the store
	Outdated    string        // why Status.Fleet may have its states from before a restart or an outage
	// HasReadStore is true if the machine has read from the store after Status.StoreErr. Failures cannot tell that:
	// it has the result of the last check, which may be from before the outage.
	HasReadStore bool
}

// The parts of a node whose failures have rules of their own.
const (
	PartAgent      = "agent"
	PartStore      = "store"
	PartFirewall   = "firewall"
	PartPacketSize = "packet size"
)

// Judge completes the status. Its findings are the only list: the command, the page, the API, alerts and
// metrics all show them. A cause comes before its effects. Only the data of a silent machine comes before that machine,
// because its finding tells what happens next.
func (s *Status) Judge(now time.Time) {
	for i, m := range s.Machines {
		s.Machines[i].State = s.state(m)
		s.Machines[i].Role = s.role(m)
	}
	var causes, effects []record.Finding
	for _, m := range s.Machines {
		proxyFails := m.Traffic != nil && m.Traffic.Proxy != ""
		for _, n := range m.Conditions.Findings(m.Name) {
			if n.Code == code.CannotServe && !proxyFails { // a dead machine or unit may explain it
				effects = append(effects, n)
			} else {
				causes = append(causes, n)
			}
		}
		for _, n := range m.Warnings {
			n.Problem = n.Code == code.StoreSalvaged // no other finding knows of a unit whose record is lost
			causes = append(causes, n)
		}
	}
	var ofLostData, ofFleet []record.Finding
	for _, n := range s.Fleet.Findings() {
		switch {
		case n.Code == code.VolumeUnreachable:
			ofLostData = append(ofLostData, n)
		case n.Code == code.JobMissed && !s.isClockConfirmed():
		default:
			ofFleet = append(ofFleet, n)
		}
	}
	s.Problems, s.Warnings = Split(slices.Concat(
		causes,
		ofLostData,
		s.machineProblems(),
		s.upgradeWarnings(),
		s.timingWarnings(),
		ofFleet,
		s.rebootWarnings(),
		s.OSFindings(now),
		s.judgeServices(now),
		s.publicPortWarnings(),
		s.storeAccessWarnings(),
		effects,
		s.judgeV3(),
		s.alertWarnings(),
	))
	if cause := s.rootCause(); cause != nil {
		s.Problems, _ = Split(cause)
	}
}

// Findings returns Problems and then Warnings.
func (s Status) Findings() []record.Finding { return slices.Concat(s.Problems, s.Warnings) }

// Split parts findings into problems and warnings, and keeps their order.
func Split(all []record.Finding) (problems, warnings []record.Finding) {
	for _, n := range all {
		if n.Problem {
			problems = append(problems, n)
		} else {
			warnings = append(warnings, n)
		}
	}
	return problems, warnings
}

// MachineWarning returns a warning about the named machine as a whole.
func MachineWarning(kind record.FindingCode, name, text, advice string) record.Finding {
	return record.Finding{Code: kind, Subject: name, Machine: name, Text: text, Advice: advice}
}

// machineProblem is like MachineWarning.
func machineProblem(kind record.FindingCode, name, text, advice string) record.Finding {
	n := MachineWarning(kind, name, text, advice)
	n.Problem = true
	return n
}

// merge appends a finding. If the list has it already, merge adds only its frontends.
func merge(all []record.Finding, n record.Finding) []record.Finding {
	i := slices.IndexFunc(all, func(other record.Finding) bool { return isSame(n, other) })
	if i < 0 {
		return append(all, n)
	}
	all[i].Frontends = distinct.Append(all[i].Frontends, n.Frontends...)
	return all
}

// isSame reports whether two findings differ at most in their frontends.
func isSame(a, b record.Finding) bool {
	hasSameWords := a.Message() == b.Message() && a.Advice == b.Advice
	return hasSameWords && status.IDOf(a) == status.IDOf(b) && a.Problem == b.Problem
}

// IsDrill is false while the store is unknown.
func (s Status) IsDrill() bool {
	return s.Fleet.Layout != nil && s.Fleet.Layout.Repository.History.Drill
}
