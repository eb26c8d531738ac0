//go:build linux

package systemd_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/strakeproject/strake/cloudconfig/systemd"
)

func TestDialReportsAMissingBus(t *testing.T) {
	if os.Geteuid() == 0 {
		t.Skip("root would connect to the socket of this machine's systemd")
	}
	t.Setenv("DBUS_SYSTEM_BUS_ADDRESS", "unix:path="+filepath.Join(t.TempDir(), "bus"))
	if _, err := systemd.Dial(t.Context(), systemd.Options{}); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v, want a missing file", err)
	}
}
