//go:build linux

package systemd

import (
	"context"
	"os/exec"
	"strings"
	"time"
)

// IsHostStopping reports whether the host is shutting down or rebooting. It asks systemctl, which also
// works after the D-Bus daemon has stopped.
func IsHostStopping(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	state, _ := exec.CommandContext(ctx, "systemctl", "is-system-running").Output() // fails in all states but "running"
	return strings.TrimSpace(string(state)) == "stopping"
}
