// Package contract has one test for each edge of the simulation in package simulation. The real thing and its fake both
// take that test, so a fake cannot drift away unnoticed.
package contract

import (
	"errors"
	"fmt"
	"testing"
	"time"
)

// patience ends a wait on a busy machine.
const patience = time.Minute

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func expect[T any](t *testing.T, what string, got T, want string) {
	t.Helper()
	if fmt.Sprint(got) != want {
		t.Errorf("%s: got %v, want %s", what, got, want)
	}
}

// await repeats a look until it has a result.
func await(t *testing.T, what, want string, look func() string) {
	t.Helper()
	for end := time.Now().Add(patience); ; time.Sleep(20 * time.Millisecond) {
		got := look()
		if got == want {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("%s: got %q, want %q", what, got, want)
		}
	}
}
