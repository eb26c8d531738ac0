//go:build linux

package node

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/schedule/internal/status/diagnosis"
	"github.com/strakeproject/strake/schedule/record"
)

// damageNotice is how long the status tells of a member that was replaced.
const damageNotice = 7 * 24 * time.Hour

// recentDamage returns the last member that this machine has given up, within damageNotice.
func (n *Node) recentDamage() (d cluster.Damage, found bool) {
	d, found = n.cluster.LastDamage()
	return d, found && time.Since(d.Time) < damageNotice
}

func describeDamage(name string, d cluster.Damage) string {
	switch {
	case !d.Salvaged:
		return fmt.Sprintf("%s has given up its data of the store: %s", name, d.Reason)
	case len(d.Losses) == 0:
		return fmt.Sprintf("the store was recovered from damaged data on %s, and no key was lost", name)
	}
	const maxLosses = 3
	losses := strings.Join(d.Losses[:min(len(d.Losses), maxLosses)], "; ")
	if more := len(d.Losses) - maxLosses; more > 0 {
		losses += fmt.Sprintf("; and %d more in the file damage.json beside the old data", more)
	}
	return fmt.Sprintf("the store was recovered from damaged data on %s: %s", name, losses)
}

// recordDamage records each member that this machine has given up.
func (n *Node) recordDamage(ctx context.Context) error {
	self := n.id.Self()
	for recorded := (time.Time{}); ; {
		if d, found := n.recentDamage(); found && !d.Time.Equal(recorded) && n.cluster.Err() == nil {
			recorded = d.Time
			n.record(record.Event{
				Time:    d.Time,
				Kind:    record.EventStore,
				Text:    describeDamage(self.Name, d),
				Problem: true,
				ID:      fmt.Sprint("store ", self.ID, " ", d.Time.UnixNano()),
			})
		}
		select {
		case <-ctx.Done():
			return nil
		case <-wait.Beat(hostInterval):
		}
	}
}

// damageWarnings lasts until the user deletes the old data, or for damageNotice.
func (n *Node) damageWarnings() []record.Finding {
	d, found := n.recentDamage()
	if !found || d.Kept == "" {
		return nil
	}
	if _, err := os.Stat(d.Kept); err != nil {
		return nil
	}
	name := n.id.Self().Name
	advice := "Check the disk of " + name + ". Then delete the old data there: rm -r " + d.Kept
	if len(d.Losses) > 0 {
		advice = "Apply your applications and set their secrets again, or restore a backup. " + advice
		return []record.Finding{diagnosis.MachineWarning(code.StoreSalvaged, name, describeDamage(name, d), advice)}
	}
	return []record.Finding{diagnosis.MachineWarning(code.StoreReplaced, name, describeDamage(name, d), advice)}
}
