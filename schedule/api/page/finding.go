package page

import (
	"cmp"
	"strings"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/record"
)

// This file decides what a visitor sees of a finding or an event. A reader without a login may not see the values of
// unit files, or the output of a health check. So a reader gets only the texts that a table allows.

// hiddenReason stands in the place of a reason that needs a login.
const hiddenReason = "log in to read the reason"

// finding is a problem or a warning as a visitor sees it. Unit is set if a link to it stands before the text.
type finding struct {
	Code               record.FindingCode
	Unit, Text, Advice string
	Problem            bool
}

// Label is the word before the text.
func (f finding) Label() string {
	switch {
	case f.Problem:
		return "Problem"
	case code.Of(f.Code).IsProgress:
		return "Running"
	}
	return "Warning"
}

func (s *snapshot) findingOf(n record.Finding, loggedIn bool) finding {
	if !loggedIn {
		n = publicPart(n)
	}
	f := finding{Code: n.Code, Advice: n.Advice, Problem: n.Problem}
	if s.unit(n.Unit) != nil {
		f.Unit = n.Unit
		n.Unit = ""
	}
	f.Text, _, _ = strings.Cut(n.Message(), "\n") // the log has the rest
	return f
}

// publicPart returns what a reader without a login may see of a finding.
func publicPart(n record.Finding) record.Finding {
	switch code.Of(n.Code).Public {
	case code.Whole:
		return n
	case code.Summary:
		if n.IsJoined { // its text may have the reason
			break
		}
		if n.Reason != "" {
			n.Reason = hiddenReason
		}
		return n
	}
	return record.Finding{Code: n.Code, Unit: n.Unit, Text: hiddenReason, Problem: n.Problem}
}

// eventTraits says when the text of an event needs no login. The history has only whole texts, so a reader
// sees the whole text or none of it.
type eventTraits struct {
	isPublic        bool // unless the event is a problem: planned work that has failed quotes the verdicts on its units
	isProblemPublic bool
	headline        string // stands for a hidden text
}

// eventKinds has the traits of each kind. An unknown kind has no public text.
var eventKinds = map[record.EventKind]eventTraits{
	record.EventMachineUp:    {isPublic: true},
	record.EventMachineDown:  {isPublic: true},
	record.EventMachineLost:  {isPublic: true, isProblemPublic: true},
	record.EventMachineState: {isPublic: true},
	record.EventMove:         {isPublic: true, headline: "failed move"},
	record.EventFailure:      {headline: "failure"},
	record.EventRecovery:     {isPublic: true},
	record.EventRestart:      {isPublic: true, headline: "failed restart"},
	record.EventRollout:      {isPublic: true, headline: "failed rollout"},
	record.EventReboot:       {isPublic: true, headline: "failed or halted reboot"},
	record.EventBoot:         {isPublic: true},
	record.EventUpdate:       {isPublic: true},
	record.EventQuorum:       {isPublic: true, isProblemPublic: true},
	record.EventStore:        {headline: "bad data of the store"},
	record.EventAlert:        {headline: "alert"},
	record.EventData:         {isPublic: true, headline: "problem with the data"},
	record.EventUnload:       {isPublic: true},
	record.EventChange:       {isPublic: true},
}

// publicText returns what a reader without a login may see of an event.
func publicText(e record.Event) string {
	kind := eventKinds[e.Kind]
	isPublic := kind.isPublic
	if e.Problem {
		isPublic = kind.isProblemPublic
	}
	if isPublic {
		return e.Text
	}
	text := cmp.Or(kind.headline, "event")
	if e.Unit != "" {
		text += " of " + e.Unit
	}
	if e.MachineName != "" {
		text += " on " + e.MachineName
	}
	return text + ": " + hiddenReason
}
