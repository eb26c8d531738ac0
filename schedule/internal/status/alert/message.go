package alert

import (
	"fmt"
	"strings"
	"time"
	"unicode"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/record"
)

// The values of Message.Status.
const (
	StatusProblem  = "problem"
	StatusWarning  = "warning"
	StatusResolved = "resolved"
	StatusTest     = "test"
)

// The limits of Message.Text. Chats refuse long texts.
const (
	maxLines = 5
	maxLine  = 300 // bytes
)

// Message is the JSON body of a call.
type Message struct {
	// Text has a line for each problem, and no other control characters.
	Text     string `json:"text"`
	Status   string `json:"status"`
	Machine  string `json:"machine"`
	Problems []item `json:"problems"`
	// To is one of Check.Receivers.
	To string `json:"-"`
}

// item is the JSON of a finding in a message, and in the saved state.
type item struct {
	code.ID
	What   string    `json:"what"`
	Advice string    `json:"advice,omitempty"`
	Since  time.Time `json:"since"`
}

func itemOf(n record.Finding, since time.Time) item {
	return item{ID: status.IDOf(n), What: n.Message(), Advice: n.Advice, Since: since}
}

// NewMessage returns a message about findings that begin now. It has no Machine.
func NewMessage(status string, findings ...record.Finding) Message {
	var problems []item
	for _, n := range findings {
		problems = append(problems, itemOf(n, time.Now().UTC()))
	}
	return newMessage(status, problems)
}

func newMessage(status string, problems []item) Message {
	label := map[string]string{StatusProblem: "Problem", StatusWarning: "Warning", StatusResolved: "Resolved", StatusTest: "Test"}[status]
	var lines []string
	for _, p := range problems[:min(len(problems), maxLines)] {
		lines = append(lines, label+": "+firstLine(p.What))
	}
	if more := len(problems) - maxLines; more > 0 {
		lines = append(lines, fmt.Sprintf("And %d more. See: strake status", more))
	}
	return Message{Text: strings.Join(lines, "\n"), Status: status, Problems: problems}
}

// codes returns each code of the message once, separated by spaces.
func (m Message) codes() string {
	var all []string
	for _, p := range m.Problems {
		all = distinct.Append(all, p.Code)
	}
	return strings.Join(all, " ")
}

func firstLine(text string) string {
	text, _, _ = strings.Cut(text, "\n")
	return strings.Map(func(r rune) rune {
		if unicode.In(r, unicode.Cc, unicode.Bidi_Control) {
			return ' '
		}
		return r
	}, text[:min(len(text), maxLine)])
}
