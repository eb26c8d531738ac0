// Package invalid makes the errors that blame the argument of a call.
package invalid

import (
	"fmt"

	"github.com/strakeproject/strake/schedule/record"
)

// Errorf is like [fmt.Errorf], but returns a [*record.InvalidError].
func Errorf(format string, args ...any) error {
	return &record.InvalidError{Err: fmt.Errorf(format, args...)}
}
