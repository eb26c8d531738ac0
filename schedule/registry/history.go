package registry

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/unit"
)

// recentWork returns warnings about the moves and rollouts of a unit that an operator may have missed.
func (l *Layout) recentWork(u UnitSummary) (all []Notice) {
	warn := func(kind FindingCode, advice, format string, args ...any) {
		all = append(all, Notice{Code: kind, Subject: u.Name, Text: u.Name + " " + fmt.Sprintf(format, args...), Advice: advice})
	}
	journal := "On that machine, see: journalctl -u " + cmp.Or(u.Profile.Service, u.Name)
	switch m := u.LastMove(MoveHeal); {
	case m.Phase == "" || m.Units[0] != u.Name || m.Hash != u.Hash.String() || u.DesiredState != Launched:
	case u.Verdict.OK && m.Phase == MoveComplete && u.Machine == m.To:
		warn(code.UnitHealed, journal, "kept failing on %s, and was moved to %s", l.MachineName(m.From), l.MachineName(m.To))
	case !u.Verdict.OK && m.Rounds > 0 && u.Verdict.Kind != Unknown && u.Verdict.Kind != Unplaced:
		warn(code.UnitKeepsFailing, "See: fleetctl journal "+u.Name, "keeps failing, and is retried less and less often: %s", cmp.Or(m.Message, "it has failed on each machine"))
	}
	if m := u.LastMove(MoveDrain); u.isSentBack() && m.Units[0] == u.Name && l.machines[m.From].State == schedule.Draining {
		warn(code.UnitNotDrained, "Drain again when it can work elsewhere. See: fleetctl cat "+u.Name, "stays on %s: %s", l.MachineName(m.From), m.Message)
	}
	if m := u.LastMove(MoveReturn); m.Phase == MoveFailed && !m.Dismissed && m.Units[0] == u.Name {
		warn(code.UnitNotReturned, journal, "could not return to %s after its drain: %s", l.MachineName(m.To), m.Message)
	}
	r := u.Rollout
	if r == nil || r.State != RolloutFailed || u.DesiredState != Launched {
		return all
	}
	advice := "See: fleetctl rollout status " + u.Name
	if p, ok := l.groups.UndoPoint(u.Name, r.New.String(), l.isUp); ok {
		advice += fmt.Sprintf("\n  If the update has damaged the data, go back to %s: %s", timeText(p.Time), p.Command(l.MachineName))
		if retry, ok := l.groups.LastRetry(p); ok && l.isUp(retry.Machine) {
			const format = "\n  That is before an earlier failed update. To keep the writes since then, go back only to %s: %s"
			advice += fmt.Sprintf(format, timeText(retry.Time), retry.Command(l.MachineName))
		}
	}
	isAhead := func(m *member) bool { return m.Hash == r.New && m.Name != u.Name && m.DesiredState == Launched }
	if i := slices.IndexFunc(l.sorted, isAhead); i >= 0 && r.New != r.Old {
		warn(code.RolloutFailed, advice, "has an older file than %s, because its rollout has failed", l.sorted[i].Name)
	} else if time.Since(r.Failed) < 24*time.Hour {
		warn(code.RolloutFailed, advice, "has its previous file: %s", r.Message)
	}
	return all
}

// outdatedTemplates finds the templates whose instances have all got another file. A client writes the template
// last, and may have ended before that.
func (l *Layout) outdatedTemplates() (all []Notice) {
	instances := map[string][]*member{}
	for _, m := range l.sorted {
		if t := unit.Name(m.Name).Template(); l.members[t] != nil && t != m.Name && m.DesiredState == Launched {
			instances[t] = append(instances[t], m)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(instances)) {
		isCurrent := func(m *member) bool { return m.Rollout == nil || m.Rollout.State != RolloutComplete }
		if slices.ContainsFunc(instances[name], isCurrent) {
			continue
		}
		template, _ := unit.NewFile(contentOf(l.members[name].File)) // from a valid file
		first, _ := unit.NewFile(contentOf(instances[name][0].File))
		if h := template.Hash(); first.Hash() != h && instances[name][0].Rollout.Old == h {
			all = append(all, Notice{
				Code:    code.TemplateOutdated,
				Subject: name,
				Text:    name + " has an older file than its instances, and a new instance would get it",
				Advice:  "Run fleetctl apply again",
			})
		}
	}
	return all
}

// MachineName is like [Names.Of].
func (l *Layout) MachineName(id string) string { return l.names.Of(id) }
