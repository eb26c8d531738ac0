package wording_test

import (
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule/internal/base/wording"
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
		if got := wording.GroupName(volumes); got != want {
			t.Errorf("%s: got %q, want %q", names, got, want)
		}
	}
}
