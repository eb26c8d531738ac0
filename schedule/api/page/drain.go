package page

import (
	"net/url"
	"strings"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
)

// drainNote is the progress of a drain on the card of its machine.
type drainNote struct {
	State   string // takes the place of "draining"
	Tone    tone
	Lines   []string
	Staying []string // the units that cannot leave
}

// drainOf returns nil unless a machine is draining, and is in reach.
func (s *snapshot) drainOf(m Machine, loggedIn bool) *drainNote {
	status, isDraining := s.drains[m.ID]
	if !isDraining || m.State != status.State {
		return nil
	}
	withReasons := func(text string) (lines []string) { // a reason quotes the verdicts on units
		for reason := range strings.SplitSeq(status.Reason, "\n") {
			f := s.findingOf(record.Finding{Code: code.UnitNotDrained, Text: text, Reason: reason}, loggedIn)
			lines = distinct.Append(lines, f.Text)
		}
		return lines
	}
	switch status.Drain {
	case api.DrainDone:
		return &drainNote{State: "drained", Tone: good, Lines: []string{"The drain is complete. The machine takes no units until you uncordon it."}}
	case api.DrainFailed:
		return &drainNote{State: "drain failed", Tone: bad, Lines: withReasons("The drain has failed")}
	case api.DrainBlocked:
		note := &drainNote{State: "drain blocked", Tone: bad}
		for _, e := range status.Blocked {
			note.Staying = append(note.Staying, e.Unit)
		}
		return note
	}
	return &drainNote{State: m.State, Tone: busy, Lines: withReasons("The drain is running")}
}

// cardPath leads to the card of a machine.
func cardPath(id string) string { return "/#machine-" + url.PathEscape(id) }
