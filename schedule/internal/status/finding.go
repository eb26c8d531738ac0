package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/base/wording"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
)

// Findings returns the problem of each unit with its next step, and the Notices. Those about copies come first.
func (o Overview) Findings() (all []record.Finding) {
	first := min(o.Stored.Causes, len(o.Notices))
	all = append(all, o.Notices[:first]...)
	for _, u := range o.Units {
		if u.Problem != "" {
			all = append(all, o.ProblemOf(u))
		}
	}
	return append(all, o.Notices[first:]...)
}

// IDOf returns the identity of a finding.
func IDOf(n record.Finding) code.ID {
	return code.ID{Code: string(n.Code), Subject: n.Subject, Machine: n.Machine}
}

// ProblemOf returns the finding for a unit that has a Problem.
func (o Overview) ProblemOf(u record.UnitSummary) record.Finding {
	n := record.Finding{
		Code:    cmp.Or(u.Verdict.Code, code.UnitDown),
		Subject: u.Name,
		Unit:    u.Name,
		Text:    u.Problem,
		Advice:  cmp.Or(lostDataAdvice(o.Layout, u.Name), unitAdvice(u, o.ReleaseOf(u.Application))),
		Problem: true,
	}
	if u.Verdict.Cause == record.CauseLoad {
		load := o.loadFailure(u)
		n.Text = load.Text
		n.Reason = load.Reason
	}
	return n
}

// loadFailure returns the Text and the Reason for a unit that its machine does not load.
func (o Overview) loadFailure(u record.UnitSummary) record.Finding {
	machine := o.MachineName(u.Verdict.Machine)
	n := record.Finding{Text: machine + " cannot load it", Reason: u.Verdict.Detail}
	if worstState(u).Run.Data.Volume != "" {
		u.Verdict.Detail = ""
		n.Text = u.Verdict.On(machine)
	}
	return n
}

// lostDataAdvice returns the ways out for a unit that waits for a machine that is down, because only that machine
// has its volumes. It returns "" for other units. A volume with Copies= has a finding of its own.
func lostDataAdvice(l *layout.Layout, name string) string {
	machine, volumes := lostVolumes(l, name)
	if len(volumes) == 0 {
		return ""
	}
	volume := wording.ShellWord(volumes[0])
	lines := []string{fmt.Sprintf("Bring %s back. Only if it is lost for good, choose a way:", l.MachineName(machine))}
	isSaved := func(v record.Volume) bool {
		return v.Machine == machine && slices.Contains(volumes, v.Name) && l.Coverage(v) == layout.CoveredInPlace
	}
	all := l.Volumes()
	if i := slices.IndexFunc(all, isSaved); i >= 0 && l.Repository.Address != "" {
		lines = append(lines, "To go on with the last backup, run: fleetctl volume restore "+wording.ShellWord(all[i].Name))
	}
	lines = append(lines,
		fmt.Sprintf("To go on with an export, stop the units, and run: fleetctl volume accept %s MACHINE && fleetctl volume import %[1]s FILE", volume),
		"To go on without the data, run: fleetctl volume forget "+volume,
	)
	if len(volumes) > 1 {
		lines = append(lines, "Import or forget each of these volumes: "+strings.Join(volumes, ", "))
	}
	return strings.Join(lines, "\n  ")
}

// lostVolumes returns the home of the group of a unit if it is down, and the sorted names of the group's volumes there
// that have no copies. The layout may be nil.
func lostVolumes(l *layout.Layout, name string) (machine string, volumes []string) {
	if l == nil || l.Members[name] == nil {
		return "", nil
	}
	g := l.Members[name].Group
	if g == nil || g.Homed == nil || l.CheckUp(g.Homed.Home) == nil {
		return "", nil
	}
	machine = g.Homed.Home
	for _, m := range g.Members {
		for _, v := range m.Profile.Volumes {
			bindsThere := slices.ContainsFunc(l.VolumesByName[v.Name], func(c record.Volume) bool { return c.Machine == machine && c.Binds() })
			if bindsThere && l.Groups.Of(v.Name, machine).ID == "" {
				volumes = append(volumes, v.Name)
			}
		}
	}
	slices.Sort(volumes)
	return machine, slices.Compact(volumes)
}

// unitAdvice takes the present release of the unit's application, which may be the zero value.
func unitAdvice(s record.UnitSummary, r record.Release) string {
	switch state := worstState(s); {
	case len(s.States) == 0:
		return "See: fleetctl explain " + s.Name
	case state.Run.Data.Volume != "":
		return state.Run.Data.Advice()
	case s.Verdict.Code == code.UnitSlowStart && wayBack(r) != "":
		return fmt.Sprintf("This update does not go back by itself. See: fleetctl status %s\n  Wait, apply a correction, or run: %s", s.Name, wayBack(r))
	case s.Verdict.Code == code.UnitSlowStart && s.RollingOut() && s.Hash == s.Rollout.New:
		return "This update does not go back by itself. Wait, or apply a correction or the previous version. See: fleetctl status " + s.Name
	case s.Verdict.Kind == record.Stopped && !state.Run.Known: // its agent ignores a start
		return "To start it again: fleetctl restart " + s.Name
	case s.Verdict.Kind == record.Stopped:
		return "If it is a job, give it Type=oneshot. To start it again: fleetctl start " + s.Name
	}
	return "See: fleetctl status " + s.Name
}

// stateNotices returns the findings in the state of a unit on the named machine that its verdict does not show.
func stateNotices(s record.UnitState, machine string) (all []record.Finding) {
	about := s.Unit + " on " + machine + ": "
	if s.State.Warning != "" {
		kind := cmp.Or(s.State.WarningCode, code.UnitWarning)
		all = append(all, record.Finding{
			Code:    record.FindingCode(kind),
			Subject: s.Unit,
			Machine: machine,
			Text:    about + s.State.Warning,
			Advice:  warningAdvice(s.Unit, kind),
		})
	}
	if fault := s.Run.Data; fault.Volume != "" && s.State.Load != "error" {
		all = append(all, record.Finding{
			Code:    code.DataChanged,
			Subject: s.Unit,
			Machine: machine,
			Text:    about + fault.String() + "; the unit will not start again",
			Advice:  fault.Advice(),
			Problem: true,
		})
	}
	return all
}

// warningAdvice returns the next step for a unit.State.WarningCode.
func warningAdvice(name, kind string) string {
	switch kind {
	case code.UnitNoRules:
		return "Install the package nftables on the machine, and run: fleetctl restart " + name
	case code.UnitOldNetwork:
		return "Stop all units and containers on that network, and start them again. See: podman ps --filter network=NAME"
	case code.UnitEscapes:
		return "Change its file. Until then it can run twice."
	case code.DataFleeting:
		return "Upgrade all machines and fleetctl, and then apply the project again. That keeps the data."
	}
	return "Run: fleetctl restart " + name
}
