// Package usertext copes with text as people save and type it.
package usertext

import "strings"

// This file removes the traces that editors of other systems leave in a text file.

// Normalize returns a text without a byte order mark at its start, and with "\n" at the end of each line.
func Normalize(text string) string { return UnixLines(TrimBOM(text)) }

// TrimBOM removes one byte order mark of UTF-8 from the start of a text.
func TrimBOM(text string) string { return strings.TrimPrefix(text, "\uFEFF") }

// UnixLines turns each "\r\n" and each other "\r" into "\n".
func UnixLines(text string) string {
	return strings.ReplaceAll(strings.ReplaceAll(text, "\r\n", "\n"), "\r", "\n")
}
