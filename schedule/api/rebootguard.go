package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// RebootGuard decides whether a cluster can spare a machine, and whether all works again when the machine is back.
// It is a Workload of package reboot, and keeps no state. A holder is the ID of a machine, or its Alias.
type RebootGuard struct {
	// Overview reads the cluster. The Registry and the Client of the API have such a method. Required.
	Overview func(context.Context) (record.Overview, error)
	// Members returns the address of each member of the store. Default: no machine is a member.
	Members func(context.Context) ([]netip.Addr, error)
	// Parts returns further things that must work again, each with the reason why it fails, or "".
	// Default: none.
	Parts func() map[string]string
	// Alias returns a second name for the machine with an ID. Default: none.
	Alias func(machineID string) string
	// NoAgent is for a holder that runs no units, such as a witness. Default: it must register again.
	NoAgent bool
}

// baseline is stored as JSON. Another version may read it after the reboot.
type baseline struct {
	Parts []string
	Units status.Baseline
}

// steadyTime is how long all must work without a break. A unit that crashes soon after its start works at first.
const steadyTime = 15 * time.Second

// Admit returns nil if holder may go down together with others. Members of the store go down one at a time.
// The last working instance of a template or a global unit stays up while another instance is broken.
// A machine stays up while it runs a job, or would start no unit afterwards.
// All machines stay up while a copy of a volume is filling or behind.
func (g *RebootGuard) Admit(ctx context.Context, holder string, others []string) error {
	o, err := g.Overview(ctx)
	if err != nil {
		return err
	}
	self := g.machine(o, holder)
	if self.ID == "" {
		return nil // it runs no unit
	}
	if reason := self.Conditions[record.BootDisabled]; reason != "" {
		return fmt.Errorf("%s %s: %s", self.Name(), record.BootDisabled, reason)
	}
	if err := checkJobs(o, self.ID); err != nil {
		return err
	}
	staying := slices.DeleteFunc(slices.Clone(o.Machines), func(m record.Machine) bool { return m.ID == self.ID || g.isAmong(m, others...) })
	if err := cmp.Or(checkInstances(o, self.ID, staying), checkCopies(o)); err != nil || len(others) == 0 || g.Members == nil {
		return err
	}
	members, err := g.Members(ctx)
	if err != nil || !slices.Contains(members, self.PublicIP) {
		return err
	}
	for _, addr := range members {
		if addr != self.PublicIP && !slices.ContainsFunc(staying, func(m record.Machine) bool { return m.PublicIP == addr }) {
			return fmt.Errorf("the member at %s may be rebooting, so the store could lose its quorum", addr)
		}
	}
	return nil
}

func checkJobs(o record.Overview, self string) error {
	for _, u := range o.Units {
		if runsJobOn(u.Verdicts, self) {
			return fmt.Errorf("%s runs the job %s", o.MachineName(self), u.Name)
		}
	}
	return nil
}

func runsJobOn(verdicts []record.Verdict, machine string) bool {
	return slices.ContainsFunc(verdicts, func(v record.Verdict) bool { return v.Machine == machine && v.Cause == record.CauseJob })
}

func checkCopies(o record.Overview) error {
	for _, g := range o.Groups {
		if late := slices.DeleteFunc(slices.Clone(g.Holders), record.Holder.IsCurrent); len(late) > 0 && len(g.Holders)-len(late) < g.Copies-1 {
			return fmt.Errorf("the copy of volume %s on %s is not current", g.Volumes[0].Name, o.MachineName(late[0].Machine))
		}
	}
	return nil
}

func checkInstances(o record.Overview, self string, staying []record.Machine) error {
	groups := map[string]struct{ here, elsewhere, missing bool }{}
	for _, u := range o.Units {
		name := cmp.Or(unit.Name(u.Name).Template(), u.Name)
		group := groups[name]
		for _, v := range u.Verdicts {
			switch {
			case v.Kind != record.Working:
				group.missing = group.missing || !v.OK
			case v.Machine == self:
				group.here = true
			case slices.ContainsFunc(staying, func(m record.Machine) bool { return m.ID == v.Machine }):
				group.elsewhere = true
			default:
				group.missing = true
			}
		}
		groups[name] = group
	}
	for _, name := range slices.Sorted(maps.Keys(groups)) {
		if group := groups[name]; group.here && group.missing && !group.elsewhere {
			return fmt.Errorf("%s has the last working instance of %s", o.MachineName(self), name)
		}
	}
	return nil
}

// Baseline returns the units and parts that work now, for Verify.
func (g *RebootGuard) Baseline(ctx context.Context) (string, error) {
	o, err := g.Overview(ctx)
	if err != nil {
		return "", err
	}
	b := baseline{Units: status.BaselineOf(o)}
	for name, failure := range g.parts() {
		if failure == "" {
			b.Parts = append(b.Parts, name)
		}
	}
	text, err := json.Marshal(b)
	return string(text), err
}

// Verify waits until all of a baseline has worked for 15 seconds without a break. If ctx ends first, the
// error names what was broken last. It skips a unit that a user has changed, stopped or destroyed since.
func (g *RebootGuard) Verify(ctx context.Context, holder, before string) error {
	var b baseline
	if err := json.Unmarshal([]byte(before), &b); err != nil {
		return fmt.Errorf("read the baseline: %w", err)
	}
	if len(b.Parts)+len(b.Units) == 0 {
		return nil
	}
	failure, failed := fmt.Errorf("the cluster has not worked for %v yet", steadyTime), time.Now()
	return wait.Until(ctx, func() error {
		if err := g.compare(ctx, holder, b); err != nil {
			failure, failed = err, time.Now()
		} else if time.Since(failed) >= steadyTime {
			return nil
		}
		return failure
	})
}

// compare returns an error that names all that no longer works.
func (g *RebootGuard) compare(ctx context.Context, holder string, b baseline) error {
	o, err := g.Overview(ctx)
	if err != nil {
		return err
	}
	if !g.NoAgent && g.machine(o, holder).ID == "" {
		return errors.New("the machine is not registered")
	}
	var all []string
	broken, parts := status.Broken(o, b.Units), g.parts()
	for _, name := range b.Parts {
		if parts[name] != "" {
			all = append(all, name+": "+parts[name])
		}
	}
	for _, name := range slices.Sorted(maps.Keys(broken)) {
		all = append(all, name+" "+broken[name])
	}
	if all != nil {
		return errors.New(strings.Join(all, "; "))
	}
	return nil
}

// IsHarm reports whether an error says that a unit does not work on a machine, and has left it again.
func (*RebootGuard) IsHarm(err error) bool { return errors.Is(err, ErrMoveFailed) }

// machine returns the zero Machine if holder is not registered.
func (g *RebootGuard) machine(o record.Overview, holder string) record.Machine {
	for _, m := range o.Machines {
		if g.isAmong(m, holder) {
			return m
		}
	}
	return record.Machine{}
}

func (g *RebootGuard) isAmong(m record.Machine, holders ...string) bool {
	return slices.Contains(holders, m.ID) || g.Alias != nil && slices.Contains(holders, g.Alias(m.ID))
}

func (g *RebootGuard) parts() map[string]string {
	if g.Parts == nil {
		return nil
	}
	return g.Parts()
}
