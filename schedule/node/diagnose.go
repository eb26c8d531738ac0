//go:build linux

package node

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/internal/status/diagnosis"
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
func (c *Client) examineAll(ctx context.Context, members *pendingMembers, begin time.Time) []MachineStatus {
	found := map[trust.Machine]*MachineStatus{}
	var asking sync.WaitGroup
	ask := func(machines []trust.Machine) {
		for _, m := range machines {
			if found[m] == nil {
				result := new(MachineStatus)
				found[m] = result
				asking.Go(func() { *result = c.examine(ctx, m, members, begin) })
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
// The read of the store has started at begin.
func (c *Client) examine(ctx context.Context, machine trust.Machine, members *pendingMembers, begin time.Time) MachineStatus {
	var portErr error
	var testing sync.WaitGroup
	testing.Go(func() {
		s := members.wait()
		if member, _ := s.On(machine); len(s.Members) > 0 && (!member.Healthy || member.Learner) {
			portErr = friend.Of(c.cluster).CheckPorts(ctx, machine)
		}
	})
	r, err := c.report(ctx, machine)
	answered := time.Now()
	testing.Wait()
	seen := diagnosis.MachineStatus{
		Machine:        machine,
		Err:            err,
		Details:        r.Details,
		Failures:       map[string]string{},
		NoUpdateSource: r.NoUpdateSource,
		Switching:      r.Switching,
		RolledBack:     r.RolledBack,
		Time:           r.Time,
		Timers:         diagnosis.Timers(r.Timers),
		PartAdvice:     map[string]string{},
		Outdated:       whyOutdated(r, err, answered.Sub(begin)),
	}
	for p, reason := range r.Failures {
		seen.Failures[string(p)] = reason
	}
	for _, p := range new(Config).parts() {
		seen.PartAdvice[string(p.name)] = p.advice
	}
	if hasAnswered := !r.Time.IsZero(); hasAnswered {
		seen.ClockOffset = r.Time.Sub(answered)
		if r.StoreDamage == "" { // else its ports come and go with each attempt to start
			seen.PortErr = portErr
		}
	}
	return MachineStatus{Machine: machine, Report: r.Report, Err: err, seen: seen}
}

// quorumReadPath is a small request of fleet's API that needs a quorum.
const quorumReadPath = "/fleet/v1/rebalance"

// askForStore lets each machine that claims to reach the store prove it, and sets HasReadStore.
func (c *Client) askForStore(ctx context.Context, machines []MachineStatus) {
	ctx, cancel := context.WithTimeout(ctx, c.timers().scale(2*time.Second))
	defer cancel()
	var asking sync.WaitGroup
	for i, m := range machines {
		if m.Err == nil && m.Failures[partStore] == "" {
			asking.Go(func() {
				err := c.call(ctx, m.Machine, http.MethodGet, quorumReadPath, nil, &struct{}{})
				machines[i].seen.HasReadStore = err == nil
			})
		}
	}
	asking.Wait()
}
