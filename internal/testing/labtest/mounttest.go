//go:build linux

package labtest

import (
	"os"
	"os/exec"
	"syscall"
	"testing"
)

// This file runs the tests of a package in a new mount namespace, so that no mount and no loop device
// outlives them.

// MountsVariable is set in the environment of a test that has its own mounts.
const MountsVariable = "STRAKE_TEST_IN_NAMESPACE"

// RunWithOwnMounts is the body of a TestMain. Without root, the tests run in the namespace of the caller.
func RunWithOwnMounts(m *testing.M) {
	if !HasOwnMounts() {
		cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
		cmd.Env = append(os.Environ(), MountsVariable+"=1")
		cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
		if cmd.Start() == nil {
			_ = cmd.Wait() // the exit code has the result
			os.Exit(cmd.ProcessState.ExitCode())
		}
	}
	m.Run()
}

// HasOwnMounts reports whether this process has its own mounts.
func HasOwnMounts() bool { return os.Getenv(MountsVariable) != "" }
