//go:build linux

package diagnosis

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/status/outdated"
	"github.com/strakeproject/strake/schedule/record"
)

func (s Status) state(m MachineStatus) string {
	i := slices.IndexFunc(s.Fleet.Machines, func(r record.Machine) bool { return r.ID == m.ID })
	switch {
	case slices.Contains(s.Rebooting, m.ID):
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

// Problems returns a problem for each failure in the report.
func (m MachineStatus) Problems() (all []record.Finding) {
	for _, p := range slices.Sorted(maps.Keys(m.Failures)) {
		reason := m.Failures[p]
		advice := m.PartAdvice[p]
		switch p {
		case PartFirewall, PartPacketSize:
			reason, advice, _ = strings.Cut(reason, "\n") // these parts send their advice in a second line
		case PartStore:
			reason, _, _ = strings.Cut(reason, "\n") // the log has the errors of the single requests
		}
		all = append(all, record.Finding{
			Code:    code.PartFailed,
			Subject: p,
			Machine: m.Name,
			Text:    fmt.Sprintf("%s on %s: %s", p, m.Name, reason),
			Advice:  cmp.Or(advice, "On that machine, see: journalctl -u strake"),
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
			all = append(all, MachineWarning(code.UpgradeRolledBack, m.Name, text, "On that machine, see: journalctl -u strake -u strake-upgrade"))
		}
	}
	return all
}

// rootCause returns the one problem of this machine that explains all others, or nil.
func (s Status) rootCause() []record.Finding {
	switch {
	case s.AddressErr != nil:
		return []record.Finding{s.addressProblem()}
	case slices.ContainsFunc(s.Machines, s.showsRemoval):
		return []record.Finding{{
			Code:    code.MachineRemoved,
			Text:    cluster.ErrRemoved.Error(),
			Advice:  "Its units may also run elsewhere. To stop them, run: strake leave --force",
			Problem: true,
		}}
	}
	return nil
}

// showsRemoval reports whether the answer of m shows that this machine was removed from the cluster.
func (s Status) showsRemoval(m MachineStatus) bool {
	if s.StoreErr != nil && errors.Is(m.Err, cluster.ErrRemoved) {
		return true
	}
	return m.Machine == s.Self && m.Removed
}

// reachProblems explains why this machine does not reach another one, or its own daemon.
func (s Status) reachProblems(m MachineStatus) []record.Finding {
	advice := "Check its power, its network, its firewall, its address and \"systemctl status strake\"."
	switch {
	case m.PortErr != nil:
		text := fmt.Sprintf("%s cannot serve as a member of the store: %v", m.Name, m.PortErr)
		advice = "Open TCP ports 2379 and 2380 between all machines, and stop other programs that use them."
		return []record.Finding{machineProblem(code.MemberBlocked, m.Name, text, advice)}
	case m.Err == nil:
		return nil
	case m.State == "rebooting":
		advice = "It is rebooting for an update. If it does not return, check its console."
	case m.Machine == s.Self:
		advice = "This is the daemon of this machine. See: systemctl status strake, and journalctl -u strake"
	case IsAnswer(m.Err) || slices.ContainsFunc(s.Fleet.Machines, func(r record.Machine) bool { return r.ID == m.ID }):
	case s.StoreErr == nil:
		advice += " If it is lost for ever, run: strake remove " + m.Name
	}
	text := fmt.Sprintf("%s does not respond: %v", m.Name, m.Err)
	return []record.Finding{machineProblem(code.MachineUnreachable, m.Name, text, advice)}
}

// clockProblems compares each clock with the median. Of two clocks the later one counts as right, because
// a machine without a battery boots in the past.
func (s Status) clockProblems() (all []record.Finding) {
	known := slices.DeleteFunc(slices.Clone(s.Machines), func(m MachineStatus) bool { return m.Time.IsZero() })
	slices.SortFunc(known, func(a, b MachineStatus) int { return cmp.Compare(a.ClockOffset, b.ClockOffset) })
	for _, m := range known {
		median := known[len(known)/2]
		if (m.ClockOffset - median.ClockOffset).Abs() > stored.MaxClockOffset {
			text := fmt.Sprintf("the clock of %s shows %s UTC, but the clock of %s shows %s", m.Name, m.Time.UTC().Format(time.DateTime), median.Name, median.Time.UTC().Format(time.DateTime))
			advice := "Timers and reboot windows need the right time. On the machine that is wrong, run: timedatectl set-ntp true"
			all = append(all, machineProblem(code.ClockWrong, m.Name, text, advice))
		}
	}
	return all
}

// isClockConfirmed reports whether most of the machines that have told their time agree with this one.
func (s Status) isClockConfirmed() bool {
	known, agreeing := 0, 0
	for _, m := range s.Machines {
		if m.Time.IsZero() {
			continue
		}
		known++
		if m.ClockOffset.Abs() <= stored.MaxClockOffset {
			agreeing++
		}
	}
	return known == 0 || 2*agreeing > known
}

// IsAnswer reports whether a request with this result has reached a host.
func IsAnswer(err error) bool { return err == nil || errors.Is(err, syscall.ECONNREFUSED) }

// RestoreCommands give the only machine of a cluster a new address.
const RestoreCommands = "(umask 077; strake recovery-key >key) && strake backup --local backup && strake leave --force && strake restore --key-file key backup"

// addressProblem explains a host without its address.
func (s Status) addressProblem() record.Finding {
	if slices.ContainsFunc(s.Machines, func(m MachineStatus) bool { return m.Machine == s.Self && m.Err == nil }) {
		return record.Finding{
			Code:    code.MachineCloned,
			Text:    fmt.Sprintf("this host is a clone of %s, which runs at %s, so it starts nothing", s.Self.Name, s.Self.Addr),
			Advice:  "To make it a machine of its own, run \"strake leave --force\" here, which leaves " + s.Self.Name + " alone.\n  Then give it a new /etc/machine-id and host name, and join.",
			Problem: true,
		}
	}
	otherwise := "To use the new address, run \"strake leave --force\" here, and join again."
	if len(s.Machines) == 1 {
		otherwise = "To use the new address, which restarts all units:\n  " + RestoreCommands
	}
	return record.Finding{
		Code:    code.MachineNoAddress,
		Text:    s.AddressErr.Error(),
		Advice:  "Give it this address again, as a static address or a DHCP reservation; until then it starts nothing. " + otherwise,
		Problem: true,
	}
}

// IsCatchingUp reports whether the states of the machine are outdated, and its report names no cause.
func (m MachineStatus) IsCatchingUp() bool {
	return m.Outdated == outdated.Behind && m.Failures[PartStore] == "" && m.Failures[PartAgent] == ""
}

// OutdatedMachines returns the machines whose states in Fleet prove nothing.
func (s Status) OutdatedMachines() outdated.Machines {
	all := outdated.Machines{}
	for _, m := range s.Machines {
		if m.Outdated != "" {
			all[m.ID] = m.Outdated
		}
	}
	return all
}

func (s Status) outdatedProblems() (all []record.Finding) {
	for _, m := range s.Machines {
		if m.IsCatchingUp() {
			text := m.Name + " has not yet reported the current states of its units"
			all = append(all, machineProblem(code.MachineOutdated, m.Name, text, "If this lasts, see on that machine: journalctl -u strake"))
		}
	}
	return all
}
