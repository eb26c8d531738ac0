package layout_test

import (
	"fmt"
	"testing"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
)

func servicesOf(units ...record.Unit) []record.Service {
	return layout.Services(units, nil, func(string) []record.UnitState { return nil })
}

func TestARestrictionOfOneInstanceHoldsForItsService(t *testing.T) {
	for _, c := range [][3]string{
		{"", "", "[]"},
		{"", "AllowFrom=all", "[0.0.0.0/0 ::/0]"},
		{"", "AllowFrom=10.0.0.0/8", "[10.0.0.0/8]"},
		{"AllowFrom=10.0.0.0/8", "", "[10.0.0.0/8]"},
		{"AllowFrom=all", "AllowFrom=10.0.0.0/8", "[10.0.0.0/8]"},
		{"AllowFrom=::1 10.0.0.0/8", "AllowFrom=10.0.0.0/8 192.0.2.7", "[10.0.0.0/8 192.0.2.7/32 ::1/128]"},
	} {
		const routes = "[X-Fleet]\nPorts=8080\nExpose=80\nHost=a.example\n"
		got := servicesOf(launched(t, "web@1.service", routes+c[0]), launched(t, "web@2.service", routes+c[1]))
		if len(got) != 2 || fmt.Sprint(got[0].AllowFrom) != c[2] || got[1].AllowFrom != nil {
			t.Errorf("%q and %q: got %+v, want %s for the port, and nothing for the name", c[0], c[1], got, c[2])
		}
	}
}

func TestTheOlderUnitKeepsAName(t *testing.T) {
	const site = "[X-Fleet]\nPorts=8080\nHost=a.example"
	for _, c := range []struct{ older, newer, want string }{
		{"web@1.service", "web@2.service", "[web: ]"},
		{"web.service", "blog.service", "[web:  blog: https://a.example belongs to web.service]"},
	} {
		older, newer := launched(t, c.older, site), launched(t, c.newer, site)
		older.Created = 1
		newer.Created = 2
		var got []string
		for _, s := range servicesOf(newer, older) {
			got = append(got, s.Owner+": "+s.Conflict)
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("%s, then %s: got %v, want %s", c.older, c.newer, got, c.want)
		}
	}
}
