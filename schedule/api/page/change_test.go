package page_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// run lets a unit work on the machine attic.
func (s site) run(name, text string) {
	s.Helper()
	ctx := s.Context()
	f, err := unit.Parse([]byte(text))
	s.ok(err)
	s.ok(s.reg.CreateUnit(ctx, name, f, record.Launched), s.reg.Schedule(ctx, name, "m1"))
	state := record.UnitState{Unit: name, Machine: "m1", Health: "healthy", Run: stored.Run{Known: true, Started: true}}
	state.State = unit.State{Name: name, Hash: f.Hash(), Load: "loaded", Active: "active", Sub: "running"}
	s.ok(s.reg.PublishState(ctx, state, time.Hour))
}

func TestTheQuestionBeforeAStopNamesTheDependentsAndTheirSites(t *testing.T) {
	s := newSite(t)
	const service = "[Container]\nImage=example\n[X-Compose]\nProject=shop\n"
	s.run("shop-db.container", service+"Service=db\n")
	s.run("shop-api.container", service+"Service=api\nDependsOn=shop-db.container ready\n")
	s.run("shop-web.container", service+"Service=web\nDependsOn=shop-api.container\n[Container]\nPublishPort=8080:80\n[X-Fleet]\nHost=shop.example.com\n")
	s.want(api.RoleOperate, "GET", "/units/shop-db.container?ask=loaded", "", 200,
		"lose a service that they depend on: shop-api.container, shop-web.container.", "https://shop.example.com will fail each request", "!stop, too")
	s.want(api.RoleOperate, "GET", "/units/shop-web.container?ask=loaded", "", 200, "https://shop.example.com will not answer.", "!keep running")
	s.want(api.RoleOperate, "GET", "/units/shop-db.container", "", 200, `name="ask" value="restart"`)
	s.want(api.RoleOperate, "GET", "/units/shop-db.container?ask=restart", "", 200, "Restart shop-db.container?", "may wait or fail: https://shop.example.com.")
}

func TestTheCardOfAMachineShowsHowItsDrainEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newSite(t), t.Context()
		s.ok(s.reg.DestroyUnit(ctx, "web.service"))
		s.run("a.service", "[Service]\nExecStart=/bin/a\n")
		s.want(api.RoleOperate, "GET", "/machines/m1?ask=draining", "", 200, `href="/#machine-m1">Cancel`)
		if got := s.want(api.RoleOperate, "POST", "/machines/m1", "action=draining", 303).Header().Get("Location"); got != "/#machine-m1" {
			t.Errorf("the confirmation leads to %s, want the card", got)
		}
		s.want("", "GET", "/", "", 200, ">drain blocked<", `their pages say why: <a href="/units/a.service">`)

		_, err := s.reg.Join(ctx, record.Machine{ID: "m2"}, "1", time.Hour)
		s.ok(err)
		time.Sleep(5 * time.Second)
		s.want(api.RoleRead, "GET", "/", "", 200, ">draining<", "The drain is running: waiting for unit a.service to leave")
		s.want("", "GET", "/", "", 200, ">draining<", "The drain is running: log in to read the reason")

		s.ok(s.reg.DestroyUnit(ctx, "a.service"))
		time.Sleep(5 * time.Second)
		s.want("", "GET", "/", "", 200, ">drained<", "The drain is complete.")
	})
}
