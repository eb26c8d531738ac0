//go:build linux

package node

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/cluster"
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
		return []record.Finding{machineWarning(code.StoreSalvaged, name, describeDamage(name, d), advice)}
	}
	return []record.Finding{machineWarning(code.StoreReplaced, name, describeDamage(name, d), advice)}
}

func (m MachineStatus) isDamaged() bool { return m.StoreDamage != "" }

// explainsFailure reports whether damageProblems has the cause of a finding that the store fails on a machine.
func (s Status) explainsFailure(m MachineStatus, n record.Finding) bool {
	hasEndedQuorum := s.StoreErr != nil && slices.ContainsFunc(s.Machines, MachineStatus.isDamaged)
	isAboutStore := n.Code == code.PartFailed && n.Subject == string(partStore)
	return isAboutStore && (m.isDamaged() || hasEndedQuorum)
}

// damageProblems returns what is wrong with the data of the member on a machine.
func (s Status) damageProblems(m MachineStatus) (all []record.Finding) {
	if m.isDamaged() {
		advice := "Strake replaces this member by itself while the other members answer, and keeps the old data. Check the disk of " + m.Name + "."
		if s.StoreErr != nil {
			advice = "Strake replaces this member by itself when the other members have a quorum. If they cannot get one, run: strake recover"
		}
		text := fmt.Sprintf("the data of the store on %s is bad: %s", m.Name, m.StoreDamage)
		all = append(all, machineProblem(code.StoreDamaged, m.Name, text, advice))
	}
	if m.Integrity.VerifyErr != "" {
		text := fmt.Sprintf("%s cannot read all of its data of the store: %s", m.Name, m.Integrity.VerifyErr)
		all = append(all, machineProblem(code.StoreUnverified, m.Name, text, "It tries again each minute. Check the disk of "+m.Name+"."))
	}
	return all
}

// disputeProblems returns one problem for all members that differ from another one.
func (s Status) disputeProblems() []record.Finding {
	var names []string
	for _, m := range s.Machines {
		if m.Integrity.Disputed {
			names = append(names, m.Name)
		}
	}
	if len(names) == 0 || slices.ContainsFunc(s.Machines, MachineStatus.isDamaged) { // the majority has just decided
		return nil
	}
	return []record.Finding{{
		Code: code.StoreDiffers,
		Text: "the members of the store have different data, and no majority agrees; seen by " + strings.Join(names, ", "),
		Advice: "Bring back the members that are down. If all are up, choose a member whose data you give up. On its machine, stop strake, " +
			"move the folder /var/lib/strake/store away, and start strake. If the store then has no quorum, run: strake recover",
		Problem: true,
	}}
}
