package wording

import (
	"regexp"
	"strings"
	"time"
)

var plainWord = regexp.MustCompile(`^[\w@+=:,./-]+$`)

func ShellWord(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}

func Time(t time.Time) string { return t.UTC().Format(time.DateTime + " UTC") }
