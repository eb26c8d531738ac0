// Package wording formats the values in findings and in the commands that they advise.
package wording

import (
	"regexp"
	"strings"
	"time"
)

var plainWord = regexp.MustCompile(`^[\w@+=:,./-]+$`)

// ShellWord quotes a text for a shell, unless it needs no quotes.
func ShellWord(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}

// Time returns a time in UTC, to the second.
func Time(t time.Time) string { return t.UTC().Format(time.DateTime + " UTC") }
