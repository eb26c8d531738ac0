// Package service has what the daemons share: a logger, and messages to systemd.
package service

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// Logger returns a logger that writes lines of text.
func Logger(out io.Writer, debug bool) *slog.Logger {
	level := slog.LevelInfo
	if debug {
		level = slog.LevelDebug
	}
	return slog.New(slog.NewTextHandler(out, &slog.HandlerOptions{Level: level}))
}

// Notify sends a state such as "READY=1" to systemd, see sd_notify(3).
func Notify(log *slog.Logger, state string) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		log.Warn("failed to notify systemd", "err", err)
	}
}

// Watchdog sends a message to systemd twice per WatchdogSec=. It returns nil when ctx ends.
func Watchdog(ctx context.Context, log *slog.Logger) error {
	return WatchdogFor(ctx, log, 0, func() error { return nil })
}

// WatchdogFor is like Watchdog, but sends nothing while stalled returns an error. If the service has no
// WatchdogSec=, a fallback other than 0 turns the watchdog on, for this process only.
func WatchdogFor(ctx context.Context, log *slog.Logger, fallback time.Duration, stalled func() error) error {
	interval, _ := daemon.SdWatchdogEnabled(false) // 0 after an error, and then Tick returns nil
	if interval == 0 && fallback > 0 {
		interval = fallback
		Notify(log, fmt.Sprint("WATCHDOG_USEC=", interval.Microseconds()))
	}
	for tick := time.Tick(interval / 2); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-tick:
		}
		if err := stalled(); err != nil {
			log.Error("stalled, waiting for the watchdog of systemd", "err", err)
		} else {
			Notify(log, daemon.SdNotifyWatchdog)
		}
	}
}
