package fleetctl

import (
	"testing"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
)

func TestAUnitThatIsHealedDoesNotCountAsRunning(t *testing.T) {
	for health, want := range map[string]bool{"": true, record.Healthy: true, "health check failed: timeout": false} {
		state := api.UnitState{SystemdActiveState: "active", Health: health}
		if got := countsAsRunning(state, record.Verdict{Kind: record.Starting}); got != want {
			t.Errorf("starting with the health %q: got %v, want %v", health, got, want)
		}
	}
}
