package page

import (
	"strings"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/record"
)

// This file decides what a visitor sees of a finding or an event. A reader without a login may not see unit files.
// So the page hides each reason that can have a value of a file, or the output of a health check.

// finding is a problem or a warning. Unit is set if a link to it stands before the text.
type finding struct {
	record.Finding
	Unit string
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
	id := code.ID{Code: string(n.Code), Subject: n.Subject}
	f := finding{Finding: n}
	f.Text, _, _ = strings.Cut(f.Text, "\n") // the log has the rest
	u := s.unit(id.Subject)
	if u == nil {
		return f
	}
	if rest, beginsWithName := strings.CutPrefix(f.Text, u.Name+": "); beginsWithName {
		f.Unit = u.Name
		f.Text = rest
	}
	if !loggedIn && findingQuotesFile(id, u.Verdict) {
		f.Text = hideReason(f.Text)
	}
	return f
}

func findingQuotesFile(id code.ID, v record.Verdict) bool {
	switch id.Fault().Code {
	case code.UnitDown:
		return verdictQuotesFile(v)
	case code.UnitNoStandby, code.UnitKeepsFailing, code.UnitNotDrained, code.UnitNotReturned, code.RolloutFailed, code.UnitChanging:
		return true
	}
	return false
}

func verdictQuotesFile(v record.Verdict) bool {
	return v.Cause == record.CauseLoad && !code.Of(v.Code).IsWrongData
}

func eventQuotesFile(e record.Event) bool {
	switch e.Kind {
	case record.EventRollout, record.EventFailure, record.EventAlert:
		return true
	case record.EventMachineLost:
		return false
	}
	return e.Problem // planned work that has failed quotes the verdicts on its units
}

// hideReason keeps the part of a text before its first colon.
func hideReason(text string) string {
	what, _, hasReason := strings.Cut(text, ": ")
	if !hasReason {
		return text
	}
	return what + ": log in to read the reason"
}
