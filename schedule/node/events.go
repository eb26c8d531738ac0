//go:build linux

package node

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/oschannel"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/host"
	"github.com/strakeproject/strake/schedule/record"
)

// minOutage is the shortest loss of the quorum that is an event. An election takes less.
const minOutage = 10 * time.Second

// record adds an event about this machine.
func (n *Node) record(e record.Event) {
	e.Machine, e.MachineName = n.id.Self().ID, n.id.Self().Name
	n.events.Add(e)
}

// recordStart records the boot of the host once, and versions that differ from the last recorded ones.
func (n *Node) recordStart(ctx context.Context) error {
	self, begin := n.id.Self(), time.Now()
	var info unix.Sysinfo_t
	if id, err := os.ReadFile("/proc/sys/kernel/random/boot_id"); err == nil && n.cfg.Systemd != nil && unix.Sysinfo(&info) == nil {
		booted := begin.Add(-time.Duration(info.Uptime) * time.Second)
		n.record(record.Event{Time: booted, Kind: record.EventBoot, Text: self.Name + " has booted", ID: "boot " + self.ID + " " + string(id)})
	}
	r := n.ownReport()
	if r.Version == "" || n.cluster.Ready(ctx) != nil {
		return nil
	}
	text := fmt.Sprintf("%s runs Strake %s (%.7s)", self.Name, r.Version, r.Program)
	if version, _, err := oschannel.Running("/"); err == nil && oschannel.IsImage("/") {
		text += " on version " + version + " of the operating system"
	}
	var events []record.Event
	if wait.Until(ctx, func() (err error) { events, err = n.registry.Events(ctx, time.Time{}); return err }) != nil {
		return nil
	}
	events = slices.DeleteFunc(events, func(e record.Event) bool { return e.Kind != record.EventUpdate || e.Machine != self.ID })
	if len(events) == 0 || events[len(events)-1].Text != text {
		n.record(record.Event{Time: begin, Kind: record.EventUpdate, Text: text})
	}
	return nil
}

// recordOutages records afterwards that the member on this machine had no quorum. It only reads memory.
func (n *Node) recordOutages(ctx context.Context) error {
	var lost time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-wait.Beat(hostInterval):
		}
		switch err := n.cluster.Err(); {
		case lost.IsZero() && errors.Is(err, cluster.ErrNoQuorum):
			lost = time.Now()
			n.alerts.Notify()
		case !lost.IsZero() && err == nil:
			if d := time.Since(lost).Round(time.Second); d >= minOutage && n.cluster.Member() != nil {
				text := fmt.Sprintf("%s reached no quorum of the store for about %v", n.id.Self().Name, d)
				n.record(record.Event{Time: lost, Kind: record.EventQuorum, Text: text, Problem: true})
			}
			lost = time.Time{}
			n.alerts.Notify()
		}
	}
}

// recordHalts records a halt of the reboots and its end. All machines give them the same IDs.
func (n *Node) recordHalts(ctx context.Context) error {
	last := ""
	for h := range reboot.FollowHalt(ctx, n.Store()) {
		id := ""
		if h != nil {
			id = fmt.Sprint("halt ", h.Time.UnixNano(), " ", h.Reason)
		}
		if last != "" && last != id {
			n.events.Add(record.Event{Kind: record.EventReboot, Text: "reboots are resumed", ID: "end of " + last})
		}
		if h != nil && last != id {
			e := record.Event{Time: h.Time, Kind: record.EventReboot, Machine: h.Holder, Problem: true, ID: id}
			for _, m := range n.id.Machines() {
				if m.ID == h.Holder {
					h.Holder, e.MachineName = m.Name, m.Name
				}
			}
			e.Text = reboot.ErrHalted.Error() + ": " + h.String()
			n.events.Add(e)
		}
		last = id
	}
	return nil
}

// recordReboot records a change of the reboot coordinator.
func (n *Node) recordReboot(before, s host.Status) {
	name, e := n.id.Self().Name, record.Event{Kind: record.EventReboot}
	switch {
	case s.Err != nil && s.Phase != reboot.PhaseDraining && s.Phase != reboot.PhaseRebooting: // no reboot has begun
		return
	case s.Err != nil:
		e.Text, e.Problem = fmt.Sprintf("the reboot of %s has failed: %v", name, s.Err), true
	case s.Phase == reboot.PhaseDraining:
		e.Text = name + " needs a reboot, and moves its units away"
	case s.Phase == reboot.PhaseRebooting:
		e.Text = name + " reboots"
	case s.Phase == reboot.PhaseUnhealthy:
		e.Text, e.Problem = name+" is unhealthy after its reboot", true
	case before.Phase == reboot.PhaseDraining && before.Err == nil:
		e.Text = "the reboot of " + name + " is postponed: its window has closed, or it is no longer admitted"
	default:
		return
	}
	n.record(e)
}
