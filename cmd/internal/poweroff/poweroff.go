//go:build linux

// Package poweroff lets a daemon hand its units over when the host shuts down.
package poweroff

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/unit/systemd"
)

// limit is the time that the units have to stop.
const limit = 5 * time.Minute

// Before calls handOver if the host is shutting down, and makes systemd wait for it.
func Before(log *slog.Logger, handOver func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	if !systemd.IsHostStopping(ctx) {
		return
	}
	log.Info("the host shuts down, handing its units over")
	service.Notify(log, fmt.Sprint("EXTEND_TIMEOUT_USEC=", (limit+time.Minute).Microseconds()))
	if err := handOver(ctx); err != nil {
		log.Warn("the handover of the units is incomplete", "err", err)
	}
}
