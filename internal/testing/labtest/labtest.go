// Package labtest decides whether the tests of the lab run. These tests are slow and need root,
// so they run only with STRAKE_LAB=on. It also gives the tests of a package mounts of their own.
package labtest

import (
	"os"
	"os/exec"
	"testing"
)

// Enabled reports whether STRAKE_LAB is on.
func Enabled() bool { return os.Getenv("STRAKE_LAB") == "on" }

// Require skips the test unless STRAKE_LAB is on. With STRAKE_LAB=on, the test fails if it lacks
// root or one of the programs.
func Require(t testing.TB, programs ...string) {
	t.Helper()
	if !Enabled() {
		t.Skip("needs STRAKE_LAB=on and root")
	}
	if os.Geteuid() != 0 {
		t.Fatal("STRAKE_LAB=on needs root")
	}
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil {
			t.Fatal(err)
		}
	}
}
