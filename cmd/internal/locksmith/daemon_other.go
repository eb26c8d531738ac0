//go:build !linux

package locksmith

import (
	"context"
	"fmt"
	"os"
)

const errNotLinux = message("reboots need Linux with systemd")

// Daemon fails on this system.
func Daemon([]string) int {
	fmt.Fprintln(os.Stderr, errNotLinux)
	return 1
}

func rebootNow(context.Context) error { return errNotLinux }
