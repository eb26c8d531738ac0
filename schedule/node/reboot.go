//go:build linux

package node

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/host"
	"github.com/strakeproject/strake/reboot/probe"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/record"
)

func (n *Node) coordinateReboots(ctx context.Context) error {
	strategy := reboot.StrategyLock
	if n.cfg.Reboot.Off {
		strategy = reboot.StrategyOff
	}
	windows, _ := reboot.ParseWindows(n.cfg.Reboot.Windows, time.Local) // Open has checked them
	var last host.Status
	return host.Run(ctx, host.Config{
		Store: n.Store(), MachineID: n.id.Self().ID, Strategy: strategy, Drainer: n.drainer(), Logger: n.cfg.Logger,
		Group: n.cfg.Reboot.Group, Windows: windows, HealthCommand: n.cfg.Reboot.HealthCommand,
		NeedRebootCommand: n.cfg.Reboot.NeedRebootCommand, HealthTimeout: n.cfg.Reboot.HealthTimeout, Workload: n.workload(),
		Notify: func(s host.Status) {
			status := ""
			if s.Err != nil {
				status = fmt.Sprintf("%s within 5 minutes: %v", s, s.Err)
			} else if s.Phase == reboot.PhaseUnhealthy {
				status = s.String()
			}
			n.setFailure(partReboot, status)
			n.recordReboot(last, s)
			last = s
		},
	})
}

// drainer also waits for the clients of this machine.
type drainer struct {
	*api.Client
	node *Node
}

// drainer returns nil on a witness, which has no units to move.
func (n *Node) drainer() host.Drainer {
	if n.id.Self().Witness {
		return nil
	}
	return drainer{n.fleet, n}
}

func (d drainer) Drain(ctx context.Context, id string) error {
	err := d.Client.Drain(ctx, id)
	if err == nil {
		d.node.router.Quiesce(ctx)
	}
	return err
}

// workload is the reboot.Workload of a node: the units of the cluster, the store, and the parts of the node.
type workload struct {
	*api.RebootGuard
	node *Node
}

func (n *Node) workload() reboot.Workload {
	return workload{node: n, RebootGuard: &api.RebootGuard{
		Overview: n.overview, NoAgent: n.id.Self().Witness,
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
	if err := w.RebootGuard.Admit(ctx, holder, others); err != nil {
		return err
	}
	return w.node.checkMembers(ctx)
}

func (c *RebootConfig) lacksSource() bool {
	return c != nil && !c.Off && c.NeedRebootCommand == "" && !probe.HasUpdateSource("/")
}

func rebootGroups(ctx context.Context, store kv.Store) (all []page.RebootGroup, err error) {
	names, err := reboot.Groups(ctx, store)
	for _, name := range names {
		semaphore, err := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store, Group: name})
		if err != nil {
			return nil, err
		}
		state, err := semaphore.Status(ctx)
		if err != nil {
			return nil, err
		}
		all = append(all, page.RebootGroup{Name: name, Slots: state.Max, Holders: state.Holders})
	}
	return all, err
}

func (n *Node) overview(ctx context.Context) (record.Overview, error) {
	o, err := n.registry.Overview(ctx)
	return o.Overview, err
}
