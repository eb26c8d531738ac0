package api_test

import (
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule/api"
)

func TestNamesAndPatternsNeedNoUnitType(t *testing.T) {
	var units []api.Unit
	for name := range strings.FieldsSeq(`bk.timer bk.service db.container web@1.container web@2.service a\x2db.pod`) {
		units = append(units, api.Unit{Name: name})
	}
	for pattern, want := range map[string]string{
		"web@*":         "web@1.container web@2.service",
		"web@*.service": "web@2.service",
		"b?":            "bk.timer bk.service",
		"bk":            "bk.service",
		"db":            "db.container",
		`a\x2db`:        `a\x2db.pod`,
		"db.service":    "",
		"*r":            "",
		"[":             "",
	} {
		var names []string
		for _, u := range api.MatchUnits(units, pattern) {
			names = append(names, u.Name)
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("%s: got %q, want %q", pattern, got, want)
		}
	}
}
