package unit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// QuoteCommand returns the value of ExecStart= for a program and its arguments. The program gets each argument as it is:
// systemd replaces no variable and no specifier in it. Give the program as an absolute path or a plain name.
// No argument of a program can have a NUL byte.
func QuoteCommand(program string, args ...string) string {
	words := []string{quoteWord(program)}
	for _, arg := range args {
		words = append(words, quoteWord(strings.ReplaceAll(arg, "$", "$$")))
	}
	return strings.Join(words, " ")
}

func quoteWord(word string) string {
	quoted := []byte{'"'}
	for _, c := range []byte(word) {
		switch {
		case c == '%':
			quoted = append(quoted, "%%"...)
		case c == '"', c == '\\':
			quoted = append(quoted, '\\', c)
		case c < ' ', c > '~': // a unit file must be UTF-8, and an argument need not be
			quoted = fmt.Appendf(quoted, `\x%02x`, c)
		default:
			quoted = append(quoted, c)
		}
	}
	return string(quoted) + `"`
}

// WaitForEnd waits until a unit that was started has ended, and returns its state. Result and ExitCode tell how it has
// ended. The error matches [ErrNotLoaded] if the Runner lacks the unit, or unloads it. It also fails for a unit that
// was never started, or was stopped.
func WaitForEnd(ctx context.Context, r Runner, name string) (State, error) {
	notLoaded := &RunError{Op: "wait for", Unit: name, Err: ErrNotLoaded}
	all, err := r.States(ctx)
	if err != nil {
		return State{}, err
	}
	if !slices.ContainsFunc(all, func(s State) bool { return s.Name == name }) {
		return State{}, notLoaded
	}
	for s := range r.Watch(ctx) {
		remains := s.IsActive() && s.Sub == "exited" && !s.Pending // RemainAfterExit=
		switch {
		case s.Name != name:
		case s.Load == "not-found":
			return s, notLoaded
		case s.Load == "error":
			return s, &RunError{Op: "wait for", Unit: name, Err: errors.New(s.Error)}
		case s.IsDown() && !s.Started:
			return s, &RunError{Op: "wait for", Unit: name, Err: errors.New("the unit is not started")}
		case s.IsDown(), remains:
			return s, nil
		}
	}
	return State{}, cmp.Or(ctx.Err(), error(notLoaded))
}
