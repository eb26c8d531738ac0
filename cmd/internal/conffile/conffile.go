// Package conffile parses files with lines of the form KEY=VALUE, such as fleet.conf and update.conf.
package conffile

import (
	"errors"
	"regexp"
	"strings"

	"github.com/strakeproject/strake/internal/text/usertext"
)

// Line is a line that is not empty, a comment or a section header.
type Line struct {
	Number     int    // counted from 1
	Section    string // the last header above the line, such as "[fleet]"
	Text       string
	Key, Value string // empty if the line is not an assignment
}

var (
	header     = regexp.MustCompile(`^(\[[^\]]*\])\s*([#;].*)?$`)
	assignment = regexp.MustCompile(`^(?:export\s+)?([^=]*)=(.*)$`)
	// token matches an escaped character, a quoted text, or the start of a comment.
	token = regexp.MustCompile(`\\.|"(?:\\.|[^"\\])*"|'[^']*'|\s[#;]`)
)

// Parse splits a file into lines. It removes a byte order mark, "export" before a key, and quotes around
// a value. Lines that begin with # or ; are comments. After a value, a comment begins with white space and
// one of the characters in trailing, outside of quotes.
func Parse(text, trailing string) ([]Line, error) {
	if strings.Contains(text, "\x00") {
		return nil, errors.New("the file is UTF-16 or binary: save it as UTF-8")
	}
	var lines []Line
	section := ""
	for i, text := range strings.Split(usertext.UnixLines(text), "\n") {
		text = strings.TrimSpace(strings.TrimLeft(text, "\ufeff")) // joined files have a mark in the middle
		if text == "" || text[0] == '#' || text[0] == ';' {
			continue
		}
		if m := header.FindStringSubmatch(text); m != nil {
			section = m[1]
			continue
		}
		line := Line{Number: i + 1, Section: section, Text: text}
		if m := assignment.FindStringSubmatch(text); m != nil {
			line.Key, line.Value = strings.TrimSpace(m[1]), value(m[2], trailing)
		}
		lines = append(lines, line)
	}
	return lines, nil
}

func value(text, trailing string) string {
	for _, at := range token.FindAllStringIndex(text, -1) {
		if text[at[0]] != '\\' && strings.IndexByte(trailing, text[at[1]-1]) >= 0 {
			text = text[:at[0]]
			break
		}
	}
	text = strings.TrimSpace(text)
	if n := len(text); n >= 2 && text[0] == text[n-1] && (text[0] == '"' || text[0] == '\'') {
		return text[1 : n-1]
	}
	return text
}
