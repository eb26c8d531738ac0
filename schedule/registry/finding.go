package registry

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/code"
)

// Notice is a finding: something is wrong, or will be at a known time. Code, Subject and Machine identify it.
type Notice struct {
	// Text and Advice are for people. Their wording may change with each version.
	Text, Advice string
	// Problem is false for a warning.
	Problem bool
	Code    FindingCode
	// Subject names the unit, machine, volume or other thing that has the fault. It is empty if
	// the code says it all.
	Subject string
	// Machine is the name of a machine, if each machine can have this fault on its own.
	Machine string
}

// FindingCode is the kind of a finding, such as "backup-old". The page docs/findings.md lists each
// code with its subject and its next step. Later versions add codes, and change none.
type FindingCode string

// Condition is something that a machine cannot do now. Such a machine gets a unit only if no other machine can
// take it. The units that work there stay.
type Condition string

// The conditions. Each completes a sentence about the machine.
const (
	CannotWrite      Condition = "cannot write"
	CannotContain    Condition = "cannot run containers"
	CannotServe      Condition = "cannot serve" // its floating addresses go to a machine that can
	KeepsGettingLost Condition = "keeps getting lost"
)

// Conditions has the reason for each condition of a machine.
type Conditions map[Condition]string

// BreaksUnits reports whether a condition explains why units fail on the machine.
func (c Conditions) BreaksUnits() bool { return c[CannotWrite] != "" || c[CannotContain] != "" }

// describe returns the code and the next step for a condition.
func (c Condition) describe() (_ FindingCode, advice string) {
	switch c {
	case CannotWrite:
		return code.CannotWrite, "On that machine, free space or repair the disk. See: df -h, df -i, and journalctl -k"
	case CannotContain:
		return code.CannotContain, "On that machine, see: podman ps, df -h, and journalctl -k"
	case CannotServe:
		return code.CannotServe, "If it reaches no server, the machine of that server is down, or the network between them fails. On the machine that cannot serve, see: journalctl -u strake -u ingress"
	case KeepsGettingLost:
		return code.MachineUnsteady, "Check its power, its network and its load. It gets new units again after half an hour without a loss. See: fleetctl events"
	}
	return code.MachineUnfit, "On that machine, see: strake status" // a condition of a later version
}

// Findings returns a finding for each condition of the named machine.
func (c Conditions) Findings(machine string) (all []Notice) {
	for _, condition := range slices.Sorted(maps.Keys(c)) {
		kind, advice := condition.describe()
		all = append(all, Notice{
			Code:    kind,
			Subject: machine,
			Machine: machine,
			Text:    machine + " " + string(condition) + ": " + c[condition],
			Advice:  advice,
			Problem: condition != KeepsGettingLost,
		})
	}
	return all
}

// Findings returns the problem of each unit with its next step, and the Notices. Those about copies come first.
func (o Overview) Findings() (all []Notice) {
	first := min(o.causes, len(o.Notices))
	all = append(all, o.Notices[:first]...)
	for _, u := range o.Units {
		if u.Problem != "" {
			all = append(all, Notice{
				Code:    cmp.Or(u.Verdict.Code, code.UnitDown),
				Subject: u.Name,
				Text:    u.Name + ": " + u.Problem,
				Advice:  cmp.Or(o.Layout.lostDataAdvice(u.Name), u.advice()),
				Problem: true,
			})
		}
	}
	return append(all, o.Notices[first:]...)
}

// lostDataAdvice returns the ways out for a unit that waits for a machine that is down, because only that machine
// has its volumes. It returns "" for other units. A volume with Copies= has a finding of its own.
func (l *Layout) lostDataAdvice(name string) string {
	machine, volumes := l.lostVolumes(name)
	if len(volumes) == 0 {
		return ""
	}
	volume := shellWord(volumes[0])
	lines := []string{fmt.Sprintf("Bring %s back. Only if it is lost for good, choose a way:", l.MachineName(machine))}
	isSaved := func(v Volume) bool {
		return v.Machine == machine && slices.Contains(volumes, v.Name) && l.Coverage(v) == CoveredInPlace
	}
	all := l.Volumes()
	if i := slices.IndexFunc(all, isSaved); i >= 0 && l.repository.Address != "" {
		lines = append(lines, "To go on with the last backup, run: fleetctl volume restore "+shellWord(all[i].Name))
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
func (l *Layout) lostVolumes(name string) (machine string, volumes []string) {
	if l == nil || l.members[name] == nil {
		return "", nil
	}
	g := l.members[name].group
	if g == nil || g.homed == nil || l.checkUp(g.homed.home) == nil {
		return "", nil
	}
	machine = g.homed.home
	for _, m := range g.members {
		for _, v := range m.Profile.Volumes {
			bindsThere := slices.ContainsFunc(l.volumes[v.Name], func(c Volume) bool { return c.Machine == machine && c.binds() })
			if bindsThere && l.groups.Of(v.Name, machine).ID == "" {
				volumes = append(volumes, v.Name)
			}
		}
	}
	slices.Sort(volumes)
	return machine, slices.Compact(volumes)
}

func (s UnitSummary) advice() string {
	switch state := s.state(); {
	case len(s.States) == 0:
		return "See: fleetctl explain " + s.Name
	case state.Run.Data.Volume != "":
		return state.Run.Data.Advice()
	case s.Verdict.Code == code.UnitSlowStart && s.RollingOut() && s.Hash == s.Rollout.New:
		return "This update does not go back by itself. Wait, or apply a correction or the previous version. See: fleetctl status " + s.Name
	case s.Verdict.Kind == Stopped && !state.Run.Known: // its agent ignores a start
		return "To start it again: fleetctl restart " + s.Name
	case s.Verdict.Kind == Stopped:
		return "If it is a job, give it Type=oneshot. To start it again: fleetctl start " + s.Name
	}
	return "See: fleetctl status " + s.Name
}

// notices returns the findings in the state of a unit on the named machine that its verdict does not show.
func (s UnitState) notices(machine string) (all []Notice) {
	about := s.Unit + " on " + machine + ": "
	if s.State.Warning != "" {
		kind := s.State.WarningCode
		if kind == "" {
			kind = code.OfOldWarning(s.State.Warning)
		}
		all = append(all, Notice{
			Code:    FindingCode(kind),
			Subject: s.Unit,
			Machine: machine,
			Text:    about + s.State.Warning,
			Advice:  warningAdvice(s.Unit, kind),
		})
	}
	if fault := s.Run.Data; fault.Volume != "" && s.State.Load != "error" {
		all = append(all, Notice{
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
