// Package invalid makes the errors that blame the argument of a call.
package invalid

import (
	"fmt"

	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/record"
)

// Errorf is like [fmt.Errorf], but returns a [*record.InvalidError].
func Errorf(format string, args ...any) error {
	return &record.InvalidError{Err: fmt.Errorf(format, args...)}
}

// WithFlagf is like Errorf, with the choices of [flagtext.Errorf].
func WithFlagf(format string, args ...any) error {
	return &record.InvalidError{Err: flagtext.Errorf(format, args...)}
}

// NotFoundf is like Errorf, for an argument that names a missing thing.
func NotFoundf(format string, args ...any) error {
	return &record.InvalidError{Err: errkind.NotFound(fmt.Errorf(format, args...))}
}

// Conflictf is like Errorf, for an argument that the present state forbids.
func Conflictf(format string, args ...any) error {
	return &record.InvalidError{Err: errkind.Conflict(fmt.Errorf(format, args...))}
}
