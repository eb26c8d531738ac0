//go:build linux

package service_test

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/cmd/internal/service"
)

func TestAStalledProgramSendsNothingToTheWatchdog(t *testing.T) {
	t.Chdir(t.TempDir()) // the whole path can be too long for a socket
	path, log := "/proc/self/cwd/s", slog.New(slog.DiscardHandler)
	t.Setenv("NOTIFY_SOCKET", path)
	t.Setenv("WATCHDOG_USEC", "")
	systemd, err := net.ListenPacket("unixgram", path)
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Second)
		defer cancel()
		var next error
		_ = service.WatchdogFor(ctx, log, time.Minute, func() (err error) { err, next = next, errors.New("stalled"); return err })
	})
	service.Notify(log, "STOPPING=1")
	for _, want := range []string{"WATCHDOG_USEC=60000000", "WATCHDOG=1", "STOPPING=1"} {
		got := make([]byte, 100)
		if n, _, err := systemd.ReadFrom(got); err != nil || string(got[:n]) != want {
			t.Fatalf("got %q and %v, want %q", got[:n], err, want)
		}
	}
}
