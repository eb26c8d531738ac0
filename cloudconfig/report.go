package cloudconfig

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v4"

	"github.com/strakeproject/strake/cloudconfig/internal/userdata"
)

// Severity is the severity of an [Entry].
type Severity string

// The severities.
const (
	SeverityError   Severity = "error"
	SeverityWarning Severity = "warning"
	SeverityInfo    Severity = "info"
)

// Entry is one message of a [Report].
type Entry struct {
	Severity Severity `json:"kind"`
	// Line and Column are counted from 1, in characters. Column is 0 if only the line is known.
	Line    int    `json:"line"`
	Message string `json:"message"`
	Column  int    `json:"column,omitempty"`
	// Hint suggests a correction. It is often empty.
	Hint string `json:"hint,omitempty"`
}

// String returns the entry as "line 3: warning: message (hint)".
func (e Entry) String() string {
	s := fmt.Sprintf("line %d: %s: %s", e.Line, e.Severity, e.Message)
	if e.Hint != "" {
		s += " (" + e.Hint + ")"
	}
	return s
}

// Report is the result of [Validate]. The entries are grouped by rule, in this order: discovery
// URLs, contents of files, structure (unknown keys, wrong types, deprecated keys), values,
// paths, misplaced keys. Each group is in the order of the text.
//
// In JSON, a report is a list of objects with the members kind, line, message, and optionally
// column and hint. An empty report is an empty list.
type Report []Entry

// String returns the entries, one per line.
func (r Report) String() string {
	var b strings.Builder
	for _, e := range r {
		b.WriteString(e.String() + "\n")
	}
	return b.String()
}

// MarshalJSON implements [json.Marshaler].
func (r Report) MarshalJSON() ([]byte, error) {
	if r == nil {
		r = Report{}
	}
	return json.Marshal([]Entry(r))
}

// Validate checks user-data before addresses are substituted. It unpacks the user-data and checks
// each part. Line numbers refer to the user-data. If a part was compressed or encoded, they refer
// to the decoded part. For an empty text or a script, the report is empty.
//
// The report has an entry of [SeverityError] for each value that [Read] and [Parse] omit. The only
// exceptions are values that become invalid when addresses are substituted.
func Validate(data []byte) Report {
	parts, err := unpack(data)
	if e, ok := errors.AsType[*Error](err); ok {
		return Report{{Severity: SeverityError, Line: e.Line, Column: e.Column, Message: e.Reason}}
	}
	var report Report
	for _, p := range parts {
		var entries Report
		switch p.Kind {
		case userdata.KindEmpty, userdata.KindScript:
		case userdata.KindUnknown:
			entries = Report{{Severity: SeverityError, Line: 1, Message: unknownKind}}
			if hasCarriageReturns([]byte(p.Text)) {
				entries[0].Message = wrongLineEnds
			}
		default:
			entries = decode([]byte(p.Text)).report()
		}
		for _, entry := range entries {
			report = append(report, locateEntry(p, entry))
		}
	}
	return report
}

// report returns the collected entries in the order of the rules.
func (d *decoder) report() Report {
	var report Report
	for _, entries := range d.entries {
		report = append(report, entries...)
	}
	return report
}

// rule is a group of checks. The report shows the groups in this order.
type rule int

const (
	ruleSyntax rule = iota
	ruleDiscovery
	ruleContents
	ruleStructure
	ruleValues
	rulePaths
	ruleMisplaced
	rules // number of rules
)

// Error is the reason why a value, or a whole text, was omitted.
type Error struct {
	// Line and Column are counted from 1. Column is 0 if only the line is known.
	Line, Column int
	// Key is the path of the invalid value, such as "coreos.units[0].command". It is empty if
	// the whole text is invalid.
	Key    string
	Reason string
}

// Error returns position, key and reason on one line.
func (e *Error) Error() string {
	var b strings.Builder
	fmt.Fprintf(&b, "line %d", e.Line)
	if e.Column > 0 {
		fmt.Fprintf(&b, ", column %d", e.Column)
	}
	if e.Key != "" {
		b.WriteString(": " + e.Key)
	}
	return b.String() + ": " + e.Reason
}

// syntaxError converts an error of the YAML parser. It adds hints about common mistakes.
func syntaxError(data []byte, err error, lines lineTable) *Error {
	e := &Error{Line: 1, Reason: strings.TrimPrefix(err.Error(), "yaml: ")}
	if load, ok := errors.AsType[*yaml.LoadError](err); ok && load.Mark.Line > 0 {
		e.Line, e.Column, e.Reason = lines.line(load.Mark.Line), load.Mark.Column, load.Message
		if opening, ok := unclosed(data, load); ok {
			if e.Reason += "; the quote is not closed"; opening.bracket {
				e.Reason = fmt.Sprintf("%s before line %d", load.Message, e.Line)
			}
			e.Line, e.Column = lines.line(opening.Line), opening.Column
		}
	} else if line, column, ok := badRune(data); ok {
		e.Line, e.Column = line, column
	}
	if tabbed(data, e.Line) {
		e.Reason += "; the line is indented with a tab, YAML takes only blanks"
	}
	if flattened(data) {
		e.Reason += "; no line of the text is indented, as if its indentation were lost"
	}
	return e
}

// opening is the position of an opening quote or bracket.
type opening struct {
	yaml.Mark
	bracket bool
}

// unclosed returns the opening quote or bracket that is not closed. The parser reports this
// error at a later line, often the last one.
func unclosed(data []byte, err *yaml.LoadError) (opening, bool) {
	o := opening{Mark: err.ContextMark}
	switch err.ContextMsg {
	case "while scanning a quoted scalar":
		return o, true
	case "while parsing a flow sequence", "while parsing a flow mapping":
		o.bracket = true
		return o, err.Mark.Line > o.Line
	case "while parsing a flow node":
		// This error does not say which bracket is unclosed. To find out, cut the text at the
		// error, append a dummy value and parse again.
		var next *yaml.LoadError
		text := []rune(string(data)) // Index counts characters, not bytes
		filled := []byte(string(text[:min(err.Mark.Index, len(text))]) + "\nx")
		if errors.As(yaml.Unmarshal(filled, new(yaml.Node)), &next) && next.ContextMsg != err.ContextMsg {
			return unclosed(filled, next)
		}
	}
	return o, false
}

// badRune finds the first character that YAML forbids. The parser reports this error without a
// position.
func badRune(data []byte) (line, column int, found bool) {
	line, column = 1, 1
	for len(data) > 0 {
		r, size := utf8.DecodeRune(data)
		switch {
		case r == utf8.RuneError && size == 1, r < ' ' && !strings.ContainsRune("\t\r\n", r), r == 0x7f:
			return line, column, true
		case r == '\n':
			line, column = line+1, 0
		}
		data = data[size:]
		column++
	}
	return 0, 0, false
}

// tabbed reports whether a line is indented with a tab. Lines are counted from 1.
func tabbed(data []byte, line int) bool {
	n := 0
	for text := range bytes.Lines(data) {
		if n++; n == line {
			indent := text[:len(text)-len(bytes.TrimLeft(text, " \t"))]
			return bytes.IndexByte(indent, '\t') >= 0
		}
	}
	return false
}

// flattened reports whether a text with nested keys has no indented line. This happens when a
// configuration is copied from a web page.
func flattened(data []byte) bool {
	nests := false
	for line := range bytes.Lines(data) {
		text := bytes.TrimRight(line, " \t\r\n")
		if len(text) > 0 && (text[0] == ' ' || text[0] == '\t') {
			return false
		}
		nests = nests || bytes.HasSuffix(text, []byte(":")) || bytes.HasSuffix(text, []byte(": |"))
	}
	return nests
}

// elision finds a line "..." that is followed by more text. For YAML, "..." ends the document,
// and the rest would be ignored silently. Usually the author wrote "..." for omitted lines.
func elision(data []byte) *Error {
	const marker = "..."
	if !bytes.Contains(data, []byte("\n"+marker)) {
		return nil
	}
	at, n, begun := 0, 0, false
	for line := range bytes.Lines(data) {
		n++
		text := string(bytes.TrimRight(line, " \t\r\n"))
		blank := text == "" || text[0] == '#'
		if text == "---" || strings.HasPrefix(text, "--- ") {
			if begun || at > 0 {
				return nil // only the first document is parsed
			}
			begun = true
			continue
		}
		switch {
		case text == marker && at == 0:
			at = n
		case !blank && at > 0:
			return &Error{Line: at, Column: 1, Reason: `found "..." with more text after it: lines were left out, or the document ends here`}
		case !blank:
			begun = true
		}
	}
	return nil
}
