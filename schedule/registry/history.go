package registry

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule"
)

// recentWork returns warnings about the moves and rollouts of a unit that an operator may have missed.
func (l *Layout) recentWork(u UnitSummary) (all []Notice) {
	warn := func(advice, format string, args ...any) {
		all = append(all, Notice{Text: u.Name + " " + fmt.Sprintf(format, args...), Advice: advice})
	}
	journal := "On that machine, see: journalctl -u " + cmp.Or(u.Profile.Service, u.Name)
	switch m := u.LastMove(MoveHeal); {
	case m.Phase == "" || m.Units[0] != u.Name || m.Hash != u.Hash.String() || u.DesiredState != Launched:
	case u.Verdict.OK && m.Phase == MoveComplete && u.Machine == m.To:
		warn(journal, "kept failing on %s, and was moved to %s", l.MachineName(m.From), l.MachineName(m.To))
	case !u.Verdict.OK && m.Rounds > 0 && u.Verdict.Kind != Unknown && u.Verdict.Kind != Unplaced:
		warn("See: fleetctl journal "+u.Name, "keeps failing, and is retried less and less often: %s", cmp.Or(m.Message, "it has failed on each machine"))
	}
	if m := u.LastMove(MoveDrain); u.isSentBack() && m.Units[0] == u.Name && l.machines[m.From].State == schedule.Draining {
		warn("Drain again when it can work elsewhere. See: fleetctl cat "+u.Name, "stays on %s: %s", l.MachineName(m.From), m.Message)
	}
	if m := u.LastMove(MoveReturn); m.Phase == MoveFailed && !m.Dismissed && m.Units[0] == u.Name {
		warn(journal, "could not return to %s after its drain: %s", l.MachineName(m.To), m.Message)
	}
	r := u.Rollout
	if r == nil || r.State != RolloutFailed || u.DesiredState != Launched {
		return all
	}
	isAhead := func(m *member) bool { return m.Hash == r.New && m.Name != u.Name && m.DesiredState == Launched }
	if i := slices.IndexFunc(l.sorted, isAhead); i >= 0 && r.New != r.Old {
		warn("See: fleetctl rollout status "+u.Name, "has an older file than %s, because its rollout has failed", l.sorted[i].Name)
	} else if time.Since(r.Failed) < 24*time.Hour {
		warn("See: fleetctl rollout status "+u.Name, "has its previous file: %s", r.Message)
	}
	return all
}

// MachineName is like [Overview.MachineName].
func (l *Layout) MachineName(id string) string { return l.names.Of(id) }
