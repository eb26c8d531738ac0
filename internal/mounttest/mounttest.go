//go:build linux

// Package mounttest runs the tests of a package in a new mount namespace, so that no mount and no loop device
// outlives them.
package mounttest

import (
	"os"
	"os/exec"
	"syscall"
	"testing"
)

// Variable is set in the environment of a test that has its own mounts.
const Variable = "STRAKE_TEST_IN_NAMESPACE"

// Main is the body of a TestMain. Without root, the tests run in the namespace of the caller.
func Main(m *testing.M) {
	if !IsPrivate() {
		cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
		cmd.Env = append(os.Environ(), Variable+"=1")
		cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
		if cmd.Start() == nil {
			_ = cmd.Wait() // the exit code has the result
			os.Exit(cmd.ProcessState.ExitCode())
		}
	}
	m.Run()
}

// IsPrivate reports whether this process has its own mounts.
func IsPrivate() bool { return os.Getenv(Variable) != "" }
