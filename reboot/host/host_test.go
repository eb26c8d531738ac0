//go:build linux

package host_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/reboot/host"
)

func TestRunUnlocksItsFileAfterAnError(t *testing.T) {
	cfg := host.Config{Store: memory.New(), MachineID: "a", Root: t.TempDir()}
	t.Setenv("DBUS_SYSTEM_BUS_ADDRESS", "unix:path="+cfg.Root+"/no-bus")
	for range 3 {
		if err := host.Run(t.Context(), cfg); !strings.Contains(fmt.Sprint(err), "no-bus") {
			t.Fatalf("got %v, want an error about the bus", err)
		}
	}
}
