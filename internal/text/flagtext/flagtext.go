// Package flagtext lets an error name a setting as its reader knows it: as a field for an importer, and as a flag for
// the user of a program.
package flagtext

import (
	"fmt"
	"regexp"
	"strings"
)

// choice matches "{for an importer|for a program}".
var choice = regexp.MustCompile(`\{([^{|}]*)\|([^{|}]*)\}`)

// Errorf is fmt.Errorf with choices in the format, such as "set {Options.Name|--name}". The error has the first text
// of each choice. Both texts must use the same arguments.
func Errorf(format string, args ...any) error {
	return &worded{
		error:   fmt.Errorf(choice.ReplaceAllString(format, "$1"), args...),
		program: fmt.Errorf(choice.ReplaceAllString(format, "$2"), args...).Error(),
	}
}

type worded struct {
	error
	program string
}

func (w *worded) Unwrap() error { return w.error }

// Of returns the text of an error with the second text of each choice, also in the errors that it wraps.
func Of(err error) string { return reword(err.Error(), err) }

func reword(text string, err error) string {
	if w, ok := err.(*worded); ok {
		text = strings.Replace(text, w.Error(), w.program, 1)
	}
	switch e := err.(type) {
	case interface{ Unwrap() error }:
		return reword(text, e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, inner := range e.Unwrap() {
			text = reword(text, inner)
		}
	}
	return text
}
