package record_test

import (
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule/record"
)

func TestALargeMoveNamesOnlyItsFirstUnits(t *testing.T) {
	for units, want := range map[string]string{
		"a b c d e f":   "drain of a, b, c, d, e, f from m1 to m2: complete",
		"a b c d e f g": "drain of a, b, c, and 4 more from m1 to m2: complete",
	} {
		m := record.Move{Cause: record.MoveDrain, Units: strings.Fields(units), From: "m1", To: "m2", Phase: record.MoveComplete}
		if got := m.Describe(func(id string) string { return id }); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
