package record_test

import (
	"testing"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestTheVerdictFollowsTheState(t *testing.T) {
	f, err := unit.Parse([]byte("[Service]\nExecStart=/bin/web\n"))
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		change func(*record.Unit, *record.UnitState)
		kind   record.Kind
		isOK   bool
		text   string
	}{
		{func(*record.Unit, *record.UnitState) {}, record.Working, true, "is working"},
		{func(u *record.Unit, _ *record.UnitState) { u.DesiredState = record.Inactive }, record.Stopped, true, "is stopped"},
		{func(u *record.Unit, _ *record.UnitState) {
			u.Move = &record.Move{Cause: record.MoveDrain, Phase: record.MoveStopping}
		}, record.Starting, false, "is stopped for a drain"},
		{func(_ *record.Unit, s *record.UnitState) { s.State.Hash = unit.Hash{} }, record.Starting, false, "is not loaded yet"},
		{func(_ *record.Unit, s *record.UnitState) { s.State.Load = "error" }, record.Failing, false, "cannot be loaded"},
		{func(_ *record.Unit, s *record.UnitState) { s.State.Active = "inactive" }, record.Stopped, false, "has ended: it has exited, was stopped, or has an unmet condition"},
		{func(_ *record.Unit, s *record.UnitState) { s.Health = "status 500" }, record.Unhealthy, false, "fails its health check"},
		{func(_ *record.Unit, s *record.UnitState) { s.Run.Heals = 1 }, record.Working, true, "is working"},
		{func(_ *record.Unit, s *record.UnitState) { s.Run.Heals = 2 }, record.Failing, false, "keeps failing (2 restarts)"},
		{func(_ *record.Unit, s *record.UnitState) { s.Outdated = "is out of reach" }, record.Unknown, false, "is out of reach"},
	} {
		u, err := record.Unit{Name: "web.service", Machine: "m1", DesiredState: record.Launched}.WithFile(f)
		if err != nil {
			t.Fatal(err)
		}
		s := record.UnitState{Machine: "m1", State: unit.State{Hash: u.Hash, Load: "loaded", Active: "active"}, Run: stored.Run{Known: true, Started: true}}
		c.change(&u, &s)
		if v := record.Judge(u, s, ""); v.Kind != c.kind || v.OK != c.isOK || v.String() != c.text {
			t.Errorf("got %s, OK=%v, %q; want %s, OK=%v, %q", v.Kind, v.OK, v, c.kind, c.isOK, c.text)
		}
	}
}

func TestOnlyAnUnhealthyUnitThatStillServesIsSlow(t *testing.T) {
	for _, c := range []struct {
		kind    record.Kind
		serving stored.Serving
		want    bool
	}{
		{record.Unhealthy, stored.ServingUnchecked, true},
		{record.Unhealthy, "", false},
		{record.Unhealthy, stored.ServingWithdrawn, false},
		{record.Starting, stored.ServingUnchecked, false},
		{record.Working, stored.ServingReady, false},
	} {
		state := record.UnitState{Run: stored.Run{Serving: c.serving}}
		if got := (record.Verdict{Kind: c.kind}).IsSlow(state); got != c.want {
			t.Errorf("%s, serving %q: got %v, want %v", c.kind, c.serving, got, c.want)
		}
	}
}

func TestTheInstancesOfATemplateOwnASiteTogether(t *testing.T) {
	for name, want := range map[string]string{
		"web.service":     "web",
		"web@.container":  "web",
		"web@1.container": "web",
		"web-2.container": "web-2",
	} {
		if got := record.SiteOwner(name); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}
