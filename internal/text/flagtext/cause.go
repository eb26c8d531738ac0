package flagtext

import "errors"

// This file shortens a chain of errors for a reader.

// Innermost returns the error in the chain of err that wraps a sentinel directly. That error has the details of the
// cause, without the names of the callers. Innermost returns err if there is none.
func Innermost(err, sentinel error) error {
	var wrapped []error
	switch e := err.(type) {
	case interface{ Unwrap() error }:
		wrapped = []error{e.Unwrap()}
	case interface{ Unwrap() []error }:
		wrapped = e.Unwrap()
	}
	for _, inner := range wrapped {
		if inner != sentinel && errors.Is(inner, sentinel) {
			return Innermost(inner, sentinel)
		}
	}
	return err
}
