package status

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/wording"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// recentWork returns warnings about the moves and rollouts of a unit that an operator may have missed.
func recentWork(l *layout.Layout, u record.UnitSummary, past histories, now time.Time) (all []record.Finding) {
	warn := func(kind record.FindingCode, advice, text, reason string) {
		all = append(all, record.Finding{Code: kind, Subject: u.Name, Text: u.Name + " " + text, Reason: reason, Advice: advice})
	}
	journal := "On that machine, see: journalctl -u " + cmp.Or(u.Profile.Service, u.Name)
	switch m := u.LastMove(record.MoveHeal); {
	case m.Phase == "" || m.Units[0] != u.Name || m.Hash != u.Hash.String() || u.DesiredState != record.Launched:
	case u.Verdict.OK && m.Phase == record.MoveComplete && u.Machine == m.To:
		warn(code.UnitHealed, journal, "kept failing on "+l.MachineName(m.From)+", and was moved to "+l.MachineName(m.To), "")
	case !u.Verdict.OK && m.Rounds > 0 && u.Verdict.Kind != record.Unknown && u.Verdict.Kind != record.Unplaced:
		reason := m.Message
		switch {
		case reason == "":
			reason = "it has failed on each machine"
		case m.From != u.Machine: // the message is about a machine that the unit has left
			reason = ""
		case m.Phase == record.MoveCancelled && l.Home(u.Name).Reason != "": // that is no cause of the failures
			reason = "it cannot move, because " + l.Home(u.Name).Reason
		}
		warn(code.UnitKeepsFailing, "See: fleetctl journal "+u.Name, "keeps failing, and is retried less and less often", reason)
	}
	if m := u.LastMove(record.MoveDrain); u.IsSentBack() && m.Units[0] == u.Name && l.Machines[m.From].State == schedule.Draining {
		reason, _, _ := strings.Cut(m.Message, procedure.DataStays) // the unit is back, and so is its data
		warn(code.UnitNotDrained, "Drain again when it can work elsewhere. See: fleetctl cat "+u.Name, "stays on "+l.MachineName(m.From), reason)
	}
	if m := u.LastMove(record.MoveReturn); m.Phase == record.MoveFailed && !m.Dismissed && m.Units[0] == u.Name {
		warn(code.UnitNotReturned, journal, "could not return to "+l.MachineName(m.To)+" after its drain", m.Message)
	}
	r := u.Rollout
	if r == nil || r.State != record.RolloutFailed || u.DesiredState != record.Launched || past.explains(u.Unit) {
		return all
	}
	advice := "See: fleetctl rollout status " + u.Name
	if p, ok := l.Groups.UndoPoint(u.Name, r.New.String(), l.IsUp); ok {
		advice += fmt.Sprintf("\n  If the update has damaged the data, go back to %s: %s", wording.Time(p.Time), commandFor(l, p))
	}
	isAhead := func(m *layout.Member) bool {
		return m.Hash == r.New && m.Name != u.Name && m.DesiredState == record.Launched
	}
	if i := slices.IndexFunc(l.Sorted, isAhead); i >= 0 && r.New != r.Old {
		warn(code.RolloutFailed, advice, "has an older file than "+l.Sorted[i].Name+", because its rollout has failed", "")
	} else if now.Sub(r.Failed) < failureLife {
		warn(code.RolloutFailed, advice, "has its previous file", r.Message)
	}
	return all
}

// outdatedTemplates finds the templates whose instances have all got another file. Without a release, a client
// writes the template last, and may have ended before that.
func outdatedTemplates(l *layout.Layout, past histories) (all []record.Finding) {
	instances := map[string][]*layout.Member{}
	for _, m := range l.Sorted {
		if t := unit.Name(m.Name).Template(); l.Members[t] != nil && t != m.Name && m.DesiredState == record.Launched {
			instances[t] = append(instances[t], m)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(instances)) {
		isCurrent := func(m *layout.Member) bool { return m.Rollout == nil || m.Rollout.State != record.RolloutComplete }
		if past[l.Members[name].Application] != nil || slices.ContainsFunc(instances[name], isCurrent) {
			continue
		}
		template, _ := unit.NewFile(layout.ContentOf(l.Members[name].File)) // from a valid file
		first, _ := unit.NewFile(layout.ContentOf(instances[name][0].File))
		if h := template.Hash(); first.Hash() != h && instances[name][0].Rollout.Old == h {
			all = append(all, record.Finding{
				Code:    code.TemplateOutdated,
				Subject: name,
				Text:    name + " has an older file than its instances, and a new instance would get it",
				Advice:  "Run fleetctl apply again",
			})
		}
	}
	return all
}

// failedRun reports a job that waits for its trigger after a failure. systemd forgets that in a move or a
// reboot. The verdict stays OK, because they have not broken the job.
func failedRun(l *layout.Layout, u record.UnitSummary) []record.Finding {
	run := u.RunOf(u.Hash)
	if last := u.LastRun(); last.Successor == u.Hash.String() { // the new file was no answer to that failure
		run = last
	}
	_, hasFailed := run.Failure(u.Hash.String())
	if !u.Profile.Job || u.Verdict.Kind != record.Waiting || !hasFailed {
		return nil
	}
	advice := fmt.Sprintf("To repeat it now, run on %s: systemctl start %s", l.MachineName(u.Machine), u.Profile.Service)
	if u.Profile.Scheduled {
		advice = "To repeat it now, run: fleetctl start " + u.Name
	}
	return []record.Finding{{
		Code:    code.JobFailed,
		Subject: u.Name,
		Text:    fmt.Sprintf("the last run of %s has failed on %s (%s)", u.Name, l.MachineName(run.Machine), run.Result),
		Advice:  advice,
		Problem: run.Result != record.JobInterrupted,
	}}
}
