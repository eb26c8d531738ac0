package groupname_test

import (
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule/internal/groupname"
	"github.com/strakeproject/strake/unit"
)

func TestANameCoversAllVolumesOfItsGroup(t *testing.T) {
	for names, want := range map[string]string{
		"rows":               "rows",
		"rows pages uploads": "rows (with pages, uploads)",
		"rows a b c d e":     "rows (with 5 other volumes)",
	} {
		var volumes []unit.Volume
		for name := range strings.FieldsSeq(names) {
			volumes = append(volumes, unit.Volume{Name: name})
		}
		if got := groupname.Of(volumes); got != want {
			t.Errorf("%s: got %q, want %q", names, got, want)
		}
	}
}
