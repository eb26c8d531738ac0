package twin_test

import (
	"testing"

	"github.com/strakeproject/strake/internal/container/twin"
)

func TestATwinNamesItsOriginal(t *testing.T) {
	for name, want := range map[string]string{
		"web@stand-in.container":   "web.container",
		"web@1.stand-in.container": "web@1.container",
		"web@slot-a.container":     "web.container",
		"web@1.slot-b.service":     "web@1.service",
		"web.slot-a.container":     "web.slot-a.container",
		"web@my-slot-a.container":  "web@my-slot-a.container",
		"web@slot-a.timer":         "web@slot-a.timer",
		"slot-a.service":           "slot-a.service",
	} {
		if got := twin.Original(name); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
	if slot := twin.Slots("web.container")[0]; twin.IsStandIn(slot) || !twin.IsStandIn(twin.StandIn("web.container")) {
		t.Errorf("%s counts as a stand-in, or the stand-in does not", slot)
	}
}
