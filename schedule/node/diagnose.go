//go:build linux

package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/record"
)

// pendingMembers is the status of the store, which is read while the machines report. It is empty after an error.
type pendingMembers struct {
	known  chan struct{} // closed by set
	status cluster.Status
}

func (p *pendingMembers) set(s cluster.Status) {
	p.status = s
	close(p.known)
}

func (p *pendingMembers) wait() cluster.Status {
	<-p.known
	return p.status
}

// examineAll examines all machines at once.
func (c *Client) examineAll(ctx context.Context, members *pendingMembers) []MachineStatus {
	found := map[trust.Machine]*MachineStatus{}
	var asking sync.WaitGroup
	ask := func(machines []trust.Machine) {
		for _, m := range machines {
			if found[m] == nil {
				result := new(MachineStatus)
				found[m] = result
				asking.Go(func() { *result = c.examine(ctx, m, members) })
			}
		}
	}
	ask(c.id.Machines())
	members.wait() // that read also refreshes the list of machines
	machines := c.id.Machines()
	ask(machines)
	asking.Wait()
	all := make([]MachineStatus, len(machines))
	for i, m := range machines {
		all[i] = *found[m]
	}
	return all
}

// examine asks a machine for its report, compares its clock with the local one, and tests its ports.
func (c *Client) examine(ctx context.Context, machine trust.Machine, members *pendingMembers) MachineStatus {
	var portErr error
	var testing sync.WaitGroup
	testing.Go(func() {
		s := members.wait()
		if member, _ := s.On(machine); len(s.Members) > 0 && (!member.Healthy || member.Learner) {
			portErr = c.cluster.CheckPorts(ctx, machine)
		}
	})
	m := MachineStatus{Machine: machine}
	m.Report, m.Err = c.report(ctx, machine)
	m.answered = time.Now()
	testing.Wait()
	if m.Time.IsZero() { // it has not answered
		return m
	}
	m.clockOffset = m.Time.Sub(m.answered)
	if !m.isDamaged() { // else its ports come and go with each attempt to start
		m.portErr = portErr
	}
	return m
}

// rootCause returns the one problem of this machine that explains all others, or nil.
func (s Status) rootCause() []record.Finding {
	switch {
	case s.addressGone:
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
	return m.Machine == s.self && m.Removed
}

// reachProblems explains why this machine does not reach another one, or its own daemon.
func (s Status) reachProblems(m MachineStatus) []record.Finding {
	advice := "Check its power, its network, its firewall, its address and \"systemctl status strake\"."
	switch {
	case m.portErr != nil:
		text := fmt.Sprintf("%s cannot serve as a member of the store: %v", m.Name, m.portErr)
		advice = "Open TCP ports 2379 and 2380 between all machines, and stop other programs that use them."
		return []record.Finding{machineProblem(code.MemberBlocked, m.Name, text, advice)}
	case m.Err == nil:
		return nil
	case m.State == "rebooting":
		advice = "It is rebooting for an update. If it does not return, check its console."
	case m.Machine == s.self:
		advice = "This is the daemon of this machine. See: systemctl status strake, and journalctl -u strake"
	case isAnswer(m.Err) || slices.ContainsFunc(s.Fleet.Machines, func(r record.Machine) bool { return r.ID == m.ID }):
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
	slices.SortFunc(known, func(a, b MachineStatus) int { return cmp.Compare(a.clockOffset, b.clockOffset) })
	for _, m := range known {
		median := known[len(known)/2]
		if (m.clockOffset - median.clockOffset).Abs() > record.MaxClockOffset {
			text := fmt.Sprintf("the clock of %s shows %s UTC, but the clock of %s shows %s", m.Name, m.Time.UTC().Format(time.DateTime), median.Name, median.Time.UTC().Format(time.DateTime))
			advice := "Timers and reboot windows need the right time. On the machine that is wrong, run: timedatectl set-ntp true"
			all = append(all, machineProblem(code.ClockWrong, m.Name, text, advice))
		}
	}
	return all
}
