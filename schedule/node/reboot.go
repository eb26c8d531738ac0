//go:build linux

package node

import (
	"cmp"
	"context"
	"net/netip"
	"strings"
	"time"

	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/probe"
	"github.com/strakeproject/strake/schedule/maintenance"
)

// workload is the reboot.Workload of a node: the units of the cluster, the store, and the parts of the node.
type workload struct {
	*maintenance.Guard
	node *Node
}

func (n *Node) workload() reboot.Workload {
	return workload{node: n, Guard: &maintenance.Guard{
		Overview: n.registry.Overview, NoAgent: n.id.Self().Witness,
		Members: func(ctx context.Context) (all []netip.Addr, err error) {
			s, err := n.cluster.Status(ctx)
			for _, m := range s.Members {
				all = append(all, m.Machine.Addr)
			}
			return all, err
		},
		Parts: func() map[string]string {
			failures, all := n.ownReport().Failures, map[string]string{}
			for _, p := range (Report{}).workingParts() {
				if p != partReboot { // it fails while it waits for the other parts
					all[string(p)] = failures[p]
				}
			}
			return all
		},
	}}
}

// Admit also requires that all members are healthy.
func (w workload) Admit(ctx context.Context, holder string, others []string) error {
	if err := w.Guard.Admit(ctx, holder, others); err != nil {
		return err
	}
	return w.node.checkMembers(ctx)
}

func (c *RebootConfig) lacksSource() bool {
	return c != nil && !c.Off && c.NeedRebootCommand == "" && !probe.HasUpdateSource("/")
}

func (s Status) rebootProblems() []Problem {
	if s.Halt == nil {
		return nil
	}
	halt, what := *s.Halt, reboot.ErrHalted.Error()
	for _, m := range s.Machines {
		if m.ID == halt.Holder {
			halt.Holder = m.Name
		}
	}
	if !halt.Time.IsZero() {
		what += " since " + halt.Time.Local().Format(time.DateTime)
	}
	return []Problem{{what + ": " + halt.String(), cmp.Or(s.osHaltAdvice(), "When the next machine can reboot safely, run: locksmithctl resume")}}
}

func (s Status) rebootWarnings() []Problem {
	var names []string
	for _, m := range s.Machines {
		if m.NoUpdateSource {
			names = append(names, m.Name)
		}
	}
	if names == nil {
		return nil
	}
	return []Problem{{
		"no known program asks for a reboot after an update on " + strings.Join(names, ", "),
		"Install unattended-upgrades or dnf's needs-restarting. Or set reboot.need-reboot-command or reboot.enabled in /etc/strake.yaml.",
	}}
}
