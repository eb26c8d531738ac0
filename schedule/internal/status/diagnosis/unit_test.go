//go:build linux

package diagnosis

import (
	"net/netip"
	"testing"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestAPrivatePortIsPublicOnlyWhileItsUnitRunsWithoutClosingIt(t *testing.T) {
	port := unit.ContainerPort{Port: unit.Port{Number: 5432}, Published: netip.MustParseAddrPort("0.0.0.0:5432")}
	db := record.Unit{Name: "db.container", DesiredState: record.Launched}
	db.Profile.Ports = []unit.ContainerPort{port}
	db.Options.PrivatePorts = db.Profile.Ports
	for name, c := range map[string]struct {
		state unit.State
		want  int
	}{
		"it waits for its lease": {unit.State{Active: "inactive"}, 0},
		"it has closed the port": {unit.State{Active: "active", KeepsPortsPrivate: true}, 0},
		"the address came later": {unit.State{Active: "active"}, 1},
	} {
		var s Status
		s.Fleet.Machines = []record.Machine{{ID: "m1", PublicIP: netip.MustParseAddr("203.0.113.1")}}
		s.Fleet.Units = []record.UnitSummary{{Unit: db, States: []record.UnitState{{Machine: "m1", State: c.state}}}}
		if got := s.publicPortWarnings(); len(got) != c.want {
			t.Errorf("%s: got %v, want %d warnings", name, got, c.want)
		}
	}
}
