//go:build linux

package diagnosis

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/record"
)

// storeProblem advises a recovery only if no machine in reach has a quorum, and some machine is silent.
func (s Status) storeProblem() record.Finding {
	if i := slices.IndexFunc(s.Machines, MachineStatus.hasStore); i >= 0 {
		return s.unreachableStore(s.Machines[i])
	}
	advice := "Bring back a majority of the members, or the network to them."
	switch {
	case slices.ContainsFunc(s.Machines, func(m MachineStatus) bool { return m.Err != nil && m.Machine != s.Self }):
		advice += "\n  Only if they are lost for ever, go on without them: strake recover"
	case slices.ContainsFunc(s.Machines, MachineStatus.isDamaged):
		advice = "Too few members have good data. To go on with the best data that is left, run: strake recover"
	}
	return record.Finding{
		Code:    code.NoQuorum,
		Text:    "this machine reaches no quorum of the store, so only units that are bound to it can start here",
		Advice:  advice,
		Problem: true,
	}
}

// unreachableStore takes a machine that has read from the store.
func (s Status) unreachableStore(m MachineStatus) record.Finding {
	n := record.Finding{
		Code:    code.StoreUnreachable,
		Text:    m.Name + " reaches the store, but this command does not",
		Advice:  "Retry, and check TCP port 2379.",
		Problem: true,
	}
	if !errors.Is(s.StoreErr, cluster.ErrNoQuorum) {
		n.Reason = s.StoreErr.Error()
	}
	isUnknown := func(other trust.Machine) bool {
		return !slices.ContainsFunc(s.Machines, func(known MachineStatus) bool { return known.Machine == other })
	}
	isOtherMember := func(other MachineStatus) bool { return other.Machine != s.Self && other.runsMember() }
	if slices.ContainsFunc(m.Trusts, isUnknown) && !slices.ContainsFunc(s.Machines, isOtherMember) {
		n.Advice += " If all members were replaced while this machine was off, leave and join again."
	}
	return n
}

func (m MachineStatus) hasStore() bool { return m.HasReadStore }

func (m MachineStatus) runsMember() bool { return m.V3 != nil }

func (m MachineStatus) isDamaged() bool { return m.StoreDamage != "" }

// explainsFailure reports whether damageProblems or storeProblem has the cause of a finding that the store fails on a machine.
func (s Status) explainsFailure(m MachineStatus, n record.Finding) bool {
	hasEndedQuorum := s.StoreErr != nil && slices.ContainsFunc(s.Machines, MachineStatus.isDamaged)
	lacksOnlyQuorum := s.StoreErr != nil && m.runsMember() && !slices.ContainsFunc(s.Machines, MachineStatus.hasStore)
	isAboutStore := n.Code == code.PartFailed && n.Subject == PartStore
	return isAboutStore && (m.isDamaged() || hasEndedQuorum || lacksOnlyQuorum)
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

// judgeV3 returns the alarms of the v3 key space, or a warning if it is nearly full. It believes the member that
// has applied the most.
func (s Status) judgeV3() []record.Finding {
	var latest Details
	for _, m := range s.Machines {
		if m.V3 != nil && m.Applied > latest.Applied {
			latest = m.Details
		}
	}
	v3 := latest.V3
	if v3 == nil {
		return nil
	}
	const free, disarm = "Delete v3 keys, and run the etcdctl of etcd: compaction --physical %d", "alarm disarm"
	usage := fmt.Sprintf("%d of %d MiB", v3.Bytes>>20, v3.QuotaBytes>>20)
	switch {
	case slices.ContainsFunc(v3.Alarms, func(a mvcc.Alarm) bool { return a.Type == mvcc.AlarmCorrupt }):
		return []record.Finding{{
			Code:    code.V3Corrupt,
			Text:    "the v3 API refuses all writes: someone has raised the alarm CORRUPT",
			Advice:  "To clear it, run the etcdctl of etcd: " + disarm,
			Problem: true,
		}}
	case len(v3.Alarms) > 0:
		return []record.Finding{{
			Code:    code.V3Full,
			Text:    "the v3 API refuses puts: it has the alarm NOSPACE, and uses " + usage,
			Advice:  fmt.Sprintf(free+", and then "+disarm, v3.Revision),
			Problem: true,
		}}
	case v3.QuotaBytes > 0 && v3.Bytes > v3.QuotaBytes/5*4:
		return []record.Finding{{
			Code:   code.V3Filling,
			Text:   "the v3 API is nearly full: its keys and its history use " + usage,
			Advice: fmt.Sprintf(free, v3.Revision),
		}}
	}
	return nil
}
