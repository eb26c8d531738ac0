// Package terminal keeps text from files, logs and other machines from controlling a terminal.
package terminal

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Text replaces control characters by escapes such as \x1b. It keeps newlines and tabs.
func Text(s string) string { return escape(s, "\n\t") }

// Cell is like Text, but also replaces newlines and tabs, which would break a table.
func Cell(s string) string { return escape(s, "") }

func escape(s, keep string) string {
	if !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r > '~' }) {
		return s
	}
	var b strings.Builder
	for s != "" {
		r, size := utf8.DecodeRuneInString(s)
		switch isControl := unicode.In(r, unicode.Cc, unicode.Bidi_Control) && !strings.ContainsRune(keep, r); {
		case size == 1 && (isControl || r == utf8.RuneError):
			fmt.Fprintf(&b, `\x%02x`, s[0])
		case isControl:
			fmt.Fprintf(&b, `\u%04x`, r)
		default:
			b.WriteRune(r)
		}
		s = s[size:]
	}
	return b.String()
}
