//go:build linux

package systemd_test

import (
	"os"
	"testing"

	"github.com/strakeproject/strake/unit/systemd"
)

func TestAShutdownIsNoticedAlthoughItsSignalHitsSystemctl(t *testing.T) {
	for state, want := range map[string]bool{"stopping": true, "degraded": false} {
		dir := t.TempDir()
		script := "#!/bin/sh\n[ -e \"$0.hit\" ] || { : >\"$0.hit\"; kill $$; }\necho " + state + "; exit 1\n"
		if err := os.WriteFile(dir+"/systemctl", []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
		t.Setenv("PATH", dir)
		if got := systemd.IsHostStopping(t.Context()); got != want {
			t.Errorf("in the state %s: got %v, want %v", state, got, want)
		}
	}
}
