package depends_test

import (
	"reflect"
	"testing"

	"github.com/strakeproject/strake/schedule/internal/releases/depends"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestAStopAffectsAllDependentsAndTheirSites(t *testing.T) {
	service := func(name, host string, needs ...string) (u record.UnitSummary) {
		u.Name = name
		u.DesiredState = record.Launched
		u.Verdict.Kind = record.Working
		if host != "" {
			u.Options.Routes = []unit.Route{{Frontend: unit.Frontend{Host: host}}}
		}
		for _, other := range needs {
			u.Profile.Compose.DependsOn = append(u.Profile.Compose.DependsOn, unit.Dependency{Unit: other})
		}
		return u
	}
	migrate := service("migrate.container", "", "db.container")
	migrate.Profile.Job = true
	off := service("off.container", "off", "db.container")
	off.DesiredState = record.Loaded
	units := []record.UnitSummary{
		service("db.container", ""), migrate, off,
		service("api@1.container", "api", "migrate.container"),
		service("api@2.container", "api", "migrate.container"),
		service("web.container", "shop", "api@1.container"),
		service("wiki.container", "wiki"),
	}
	site := func(host string, fate depends.Fate) depends.Site {
		return depends.Site{Frontend: unit.Frontend{Host: host}, Fate: fate}
	}
	for _, c := range []struct {
		names []string
		want  depends.Stop
	}{
		{[]string{"db.container"}, depends.Stop{
			Deprived: []string{"api@1.container", "api@2.container", "web.container"},
			Sites:    []depends.Site{site("api", depends.SiteDeprived), site("shop", depends.SiteDeprived)},
		}},
		{[]string{"api@1.container"}, depends.Stop{Sites: []depends.Site{site("api", depends.SiteServed)}}},
		{[]string{"api@1.container", "api@2.container"}, depends.Stop{
			Deprived: []string{"web.container"},
			Sites:    []depends.Site{site("api", depends.SiteDown), site("shop", depends.SiteDeprived)},
		}},
		{[]string{"migrate.container"}, depends.Stop{}},
	} {
		if got := depends.PredictStop(units, c.names); !reflect.DeepEqual(got, c.want) {
			t.Errorf("stop of %v: got %+v, want %+v", c.names, got, c.want)
		}
	}
}
