// Package errkind has the kinds of errors that tell a program what to do. Package api exports and explains them.
package errkind

import (
	"context"
	"errors"

	"github.com/strakeproject/strake/internal/text/flagtext"
)

// The kinds.
var (
	ErrNotFound    = errors.New("not found")
	ErrConflict    = errors.New("conflict")
	ErrUnavailable = errors.New("unavailable")
)

// NotFound returns an error with the same text that also matches ErrNotFound.
func NotFound(err error) error { return &marked{err, ErrNotFound} }

// Conflict is like NotFound, for ErrConflict.
func Conflict(err error) error { return &marked{err, ErrConflict} }

// Unavailable is like NotFound, for ErrUnavailable. It promises that a retry is safe.
func Unavailable(err error) error { return &marked{err, ErrUnavailable} }

type marked struct {
	error
	kind error
}

func (m *marked) Is(target error) bool { return target == m.kind }
func (m *marked) Unwrap() error        { return m.error }

// WithLastCause adds the last obstacle to the error of a wait whose context has ended. Other errors stay unchanged.
//
// The obstacle is only text. The result must not match ErrUnavailable, because a write may have come before the wait.
// The programs leave the obstacle out: they print the progress of a wait.
func WithLastCause(ctx context.Context, err error, obstacle string) error {
	if err == nil || ctx.Err() == nil || obstacle == "" {
		return err
	}
	return flagtext.Errorf("%w{; last cause: %s|%.0s}", err, obstacle)
}
