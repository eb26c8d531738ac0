package page_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	kvmemory "github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/engine"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/memory"
)

// liveSite is the page of a cluster with an engine, and with the machines m1 and m2.
type liveSite struct {
	site
	client  *api.Client
	runners []*memory.Runner
}

func newLiveSite(t *testing.T) liveSite {
	store := kvmemory.New()
	cfg := page.Config{Registry: registry.New(store, registry.Config{}), Grants: roleGate{}}
	s := liveSite{site: site{t, records(cfg), page.New(cfg)}}
	server, errServer := api.NewServer(api.ServerConfig{Registry: cfg.Registry})
	scheduler, errEngine := engine.New(engine.Config{Registry: cfg.Registry, MachineID: "m1"})
	s.ok(errServer, errEngine)
	client, err := server.Client(api.ClientConfig{})
	s.ok(err)
	s.client = client
	loops := []func(context.Context) error{scheduler.Run}
	for _, id := range []string{"m1", "m2"} {
		runner := memory.New()
		machine, err := agent.New(agent.Config{Registry: cfg.Registry, Runner: runner, Machine: record.Machine{ID: id}})
		s.ok(err)
		s.runners = append(s.runners, runner)
		loops = append(loops, machine.Run)
	}
	var running sync.WaitGroup
	for _, loop := range loops {
		running.Go(func() { _ = loop(t.Context()) }) // it ends with the test
	}
	t.Cleanup(func() {
		client.Close()
		running.Wait()
		store.Close()
	})
	time.Sleep(time.Minute)
	return s
}

// runs counts the starts of a unit on all machines.
func (s liveSite) runs(name string) (n int) {
	for _, runner := range s.runners {
		for entry, err := range runner.Journal(s.Context(), name, unit.JournalOptions{Lines: 100}) {
			if err == nil && strings.HasPrefix(entry.Message, "Started") {
				n++
			}
		}
	}
	return n
}

func TestAJobThatRanFromThePageDoesNotRunAgainAfterADrain(t *testing.T) {
	for _, fails := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s, ctx := newLiveSite(t), t.Context()
			const job, path = "bills.service", "/units/bills.service"
			folder, err := deploy.Read(fstest.MapFS{job: {Data: []byte("[Service]\nType=oneshot\nExecStart=/bin/bills\n[X-Fleet]\nSchedule=03:00\n")}})
			s.ok(err)
			plan, err := deploy.NewPlan(ctx, s.client, folder, deploy.PlanOptions{})
			s.ok(err)
			s.ok(plan.Apply(ctx, s.client, deploy.WaitOptions{}))
			for _, runner := range s.runners {
				runner.FailIf(func(u unit.Unit) bool { return fails && u.Name == job })
			}

			s.want(api.RoleOperate, "GET", path, "", 200, `value="launched">Run now<`)
			s.want(api.RoleOperate, "POST", path, "action=launched", 303)
			s.want(api.RoleOperate, "POST", path, "action=launched", 303) // a double click
			time.Sleep(time.Minute)
			before, err := s.client.Unit(ctx, job)
			s.ok(err)
			s.want(api.RoleOperate, "POST", "/machines/"+before.MachineID, "action=draining", 303)
			time.Sleep(5 * time.Minute)

			after, err := s.client.Unit(ctx, job)
			s.ok(err)
			if after.MachineID == before.MachineID || after.DesiredState != record.Loaded || s.runs(job) != 1 {
				t.Errorf("fails=%v: got %d runs, and the job %s on %s; want 1 run, and the job loaded on the other machine", fails, s.runs(job), after.DesiredState, after.MachineID)
			}
		})
	}
}

func TestEachButtonOfAUnitActsOnceAndNamesItsUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newLiveSite(t)
		const web, path = "web.service", "/units/web.service"
		s.ok(s.reg.CreateUnit(t.Context(), web, s.file("1"), record.Inactive))
		for _, c := range []struct {
			action, event string
			runs          int
		}{
			{"launched", "started", 1},
			{"restart", "restarted", 2},
			{"restart", "restarted", 3},
			{"loaded", "stopped", 3},
		} {
			s.want(api.RoleOperate, "POST", path, "action="+c.action, 303)
			s.want(api.RoleOperate, "POST", path, "action="+c.action, 303)
			time.Sleep(time.Minute)
			s.want(api.RoleRead, "GET", path, "", 200, "grant operate has "+c.event+" web.service")
			if got := s.runs(web); got != c.runs {
				t.Errorf("after %s: got %d runs, want %d", c.action, got, c.runs)
			}
		}
		s.want(api.RoleOperate, "POST", "/units/other.service", "action=launched", 409, "has changed nothing")
	})
}
