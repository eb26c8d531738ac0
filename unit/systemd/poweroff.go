//go:build linux

package systemd

import (
	"context"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/host/command"
)

// IsHostStopping reports whether the host is shutting down or rebooting. It asks systemctl, which also
// works after the D-Bus daemon has stopped.
func IsHostStopping(ctx context.Context) bool {
	// systemd signals a service's main process first, and then the others. That can hit the new systemctl.
	for range 3 {
		state, _ := command.Output(ctx, 5*time.Second, "systemctl", "is-system-running") // fails in all states but "running"
		if len(state) > 0 {
			return strings.TrimSpace(string(state)) == "stopping"
		}
	}
	return false
}
