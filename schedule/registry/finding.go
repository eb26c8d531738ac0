package registry

import (
	"maps"
	"slices"
	"strings"
)

// Notice is a finding: something is wrong, or will be at a known time. Code and Subject identify it.
type Notice struct {
	// Text and Advice are for people. Their wording may change with each version.
	Text, Advice string
	// Problem is false for a warning.
	Problem bool
	Code    FindingCode
	// Subject names the unit, machine, volume or other thing that has the fault.
	Subject string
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

var conditionAdvice = map[Condition]string{
	CannotWrite:      "On that machine, free space or repair the disk. See: df -h, df -i, and journalctl -k",
	CannotContain:    "On that machine, see: podman ps, df -h, and journalctl -k",
	CannotServe:      "If it reaches no server, check its network. On that machine, see: journalctl -u strake -u ingress",
	KeepsGettingLost: "Check its power, its network and its load. It gets new units again after half an hour without a loss. See: fleetctl events",
}

// Findings returns a finding for each condition of the named machine.
func (c Conditions) Findings(machine string) (all []Notice) {
	for _, kind := range slices.Sorted(maps.Keys(c)) {
		advice, isKnown := conditionAdvice[kind]
		if !isKnown { // of a later version
			advice = "On that machine, see: strake status"
		}
		all = append(all, Notice{Text: machine + " " + string(kind) + ": " + c[kind], Advice: advice, Problem: kind != KeepsGettingLost})
	}
	return all
}

// Findings returns the problem of each unit with its next step, and the Notices. Those about copies come first.
func (o Overview) Findings() (all []Notice) {
	first := min(o.causes, len(o.Notices))
	all = append(all, o.Notices[:first]...)
	for _, u := range o.Units {
		if u.Problem != "" {
			all = append(all, Notice{Text: u.Name + ": " + u.Problem, Advice: u.advice(), Problem: true})
		}
	}
	return append(all, o.Notices[first:]...)
}

func (s UnitSummary) advice() string {
	switch state := s.state(); {
	case len(s.States) == 0:
		return "See: fleetctl explain " + s.Name
	case state.Run.Data.Volume != "":
		return state.Run.Data.Advice()
	case s.Verdict.Kind == Stopped && !state.Run.Known: // its agent ignores a start
		return "To start it again: fleetctl restart " + s.Name
	case s.Verdict.Kind == Stopped:
		return "If it is a job, give it Type=oneshot. To start it again: fleetctl start " + s.Name
	}
	return "See: fleetctl status " + s.Name
}

// warningAdvice returns the next step for a unit.State.Warning.
func warningAdvice(name, warning string) string {
	if strings.HasPrefix(warning, "AtMostOnce=") {
		return "Change its file. Until then it can run twice."
	}
	if strings.HasPrefix(warning, "each stop deletes") {
		return "Add the path to the volumes of the service, or to its tmpfs if the data may go. Copy the present files first, with podman cp."
	}
	return "Run: fleetctl restart " + name
}
