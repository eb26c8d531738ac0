//go:build linux

package systemd

import (
	"context"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/command"
)

// IsHostStopping reports whether the host is shutting down or rebooting. It asks systemctl, which also
// works after the D-Bus daemon has stopped.
func IsHostStopping(ctx context.Context) bool {
	state, _ := command.Output(ctx, 5*time.Second, "systemctl", "is-system-running") // fails in all states but "running"
	return strings.TrimSpace(string(state)) == "stopping"
}
