package record

import "fmt"

// InvalidError reports an invalid argument, such as a unit name, unit file, state, machine
// ID or metadata key. Some texts are exactly those of fleet 1.0, because scripts compare
// them.
type InvalidError struct {
	Err error
}

// Error returns the text of Err.
func (e *InvalidError) Error() string { return e.Err.Error() }

// Unwrap returns Err.
func (e *InvalidError) Unwrap() error { return e.Err }

func invalidf(format string, args ...any) error {
	return &InvalidError{Err: fmt.Errorf(format, args...)}
}
