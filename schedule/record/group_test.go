package record_test

import (
	"testing"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestWhyAGroupGetsNoSnapshot(t *testing.T) {
	for _, c := range []struct {
		fault, stuck string
		isUp         bool
		want         string
	}{
		{"", "", true, ""},
		{"", "", false, "m1 is down"},
		{"", "the pool is full", true, "the pool is full"},
		{"the data is missing", "", true, "the data is missing"},
		{"the data is missing", "the pool is full", true, "the data is missing"},
		{"the data is missing", "", false, "m1 is down"},
	} {
		g := record.VolumeGroup{Fault: c.fault, Stuck: c.stuck}
		if got := g.WhyNoSnapshot("m1", c.isUp); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
		if got := g.TakesSnapshots(); c.isUp && got != (c.want == "") {
			t.Errorf("%+v: takes snapshots: got %v", c, got)
		}
	}
}

func TestAGroupHasItsVolumesAndTheFoldersInThem(t *testing.T) {
	g := record.VolumeGroup{Volumes: []unit.Volume{{Name: "rows"}, {Name: "/srv/shop"}}}
	for volume, want := range map[string]bool{
		"rows":             true,
		"rows2":            false,
		"/srv/shop":        true,
		"/srv/shop/images": true,
		"/srv/shopping":    false,
		"/srv":             false,
	} {
		if got := g.Has(volume); got != want {
			t.Errorf("%s: got %v, want %v", volume, got, want)
		}
	}
}
