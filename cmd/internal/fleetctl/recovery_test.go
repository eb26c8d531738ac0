package fleetctl

import (
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
)

func TestARestoreSaysThatAVolumeKeepsItsFilesOnlyIfItDoes(t *testing.T) {
	for _, c := range []struct {
		from, group string
		keeps       bool
	}{
		{"m1", "g", true},
		{"m2", "g", true},
		{"m1", "", true},
		{"m2", "", false},
	} {
		m := record.Move{From: c.from, To: "m1", Skipped: []string{"cache"}}
		m.Group.ID = c.group
		a, out := newScript(t)
		a.printRecovery(t.Context(), deploy.VolumeRecovery{Move: m})
		if strings.Contains(out.String(), "Volume cache keeps its present files") != c.keeps {
			t.Errorf("%+v: got %q", c, out)
		}
	}
}
