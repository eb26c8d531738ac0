// Package wording formats the values in findings and in the commands that they advise.
package wording

import (
	"fmt"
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

// Age returns a duration in one unit, such as "12m" or "3d".
func Age(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d >= 2*day:
		return fmt.Sprintf("%dd", d/day)
	case d >= 2*time.Hour:
		return fmt.Sprintf("%dh", d/time.Hour)
	case d >= time.Minute:
		return fmt.Sprintf("%dm", d/time.Minute)
	}
	return fmt.Sprintf("%ds", max(d, 0)/time.Second)
}
