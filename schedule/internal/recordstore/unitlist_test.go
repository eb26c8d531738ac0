package recordstore_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// The cluster switches between 63 machines, which watch all units, and 64, which have unit lists.
func TestAnAgentSeesItsUnitsWithAndWithoutUnitLists(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		rapid.SyncTest(rt, func(rt *rapid.T) {
			ctx, store := rt.Context(), memory.New()
			defer store.Close()
			r := recordstore.New(store, recordstore.Config{})
			var last *recordstore.Registration
			join := func(i int) (err error) {
				last, err = r.Join(ctx, record.Machine{ID: fmt.Sprint("m", i)}, "first", time.Hour)
				return err
			}
			for i := range 64 {
				ok(t, join(i))
			}
			open := func(scope recordstore.Scope) *recordstore.Cache {
				c, err := r.Follow(ctx, scope)
				ok(t, err)
				return c
			}
			engine, agent := open(recordstore.Scope{}), open(recordstore.Scope{Machine: "m0"})
			defer engine.Close()
			defer agent.Close()

			// With a list, the agent does not watch the units.
			ok(t, engine.PublishUnitLists(ctx))
			synctest.Wait()
			global := sleeper + "[X-Fleet]\nGlobal=true\n"
			ok(t, r.CreateUnit(ctx, "a.service", parse(t, global), record.Launched))
			if synctest.Wait(); len(agent.Units()) > 0 {
				rt.Fatal("the agent has seen a unit that is not in its list")
			}

			draw := func(values ...string) string { return rapid.SampledFrom(values).Draw(rt, "value") }
			name := func() string { return draw("a.service", "b.service") }
			units := func(c *recordstore.Cache) (text string) {
				for _, u := range c.Units() {
					text += fmt.Sprintln(u.Name, u.Hash, u.DesiredState, u.Machine)
				}
				return text
			}
			// Many of these writes fail, for example because the unit does not exist.
			rt.Repeat(map[string]func(*rapid.T){
				"create":     func(*rapid.T) { _ = r.CreateUnit(ctx, name(), parse(t, draw(sleeper, global)), record.Launched) },
				"replace":    func(*rapid.T) { _ = r.ReplaceUnit(ctx, name(), parse(t, draw(sleeper, global)), record.Launched) },
				"destroy":    func(*rapid.T) { _ = r.DestroyUnit(ctx, name()) },
				"desire":     func(*rapid.T) { _ = r.SetDesiredState(ctx, name(), record.State(draw("loaded", "launched"))) },
				"schedule":   func(*rapid.T) { _ = r.Schedule(ctx, name(), draw("m0", "m1")) },
				"unschedule": func(*rapid.T) { _ = r.Unschedule(ctx, name(), draw("m0", "m1")) },
				"leave":      func(*rapid.T) { _ = last.Leave(ctx) },
				"join":       func(*rapid.T) { _ = last.Leave(ctx); ok(t, join(63)) },
				"publish":    func(*rapid.T) { ok(t, engine.PublishUnitLists(ctx)) },
				"compare": func(*rapid.T) {
					synctest.Wait()
					ok(t, engine.PublishUnitLists(ctx))
					time.Sleep(2 * time.Second)
					fresh := open(recordstore.Scope{Machine: "m0", States: true})
					defer fresh.Close()
					if got, want := units(agent), units(fresh); got != want {
						rt.Fatalf("the agent has\n%swant\n%s", got, want)
					}
				},
			})
		})
	})
}

func TestAnAgentSeesTheApplicationOfATemplate(t *testing.T) {
	for _, machines := range []int{1, 64} {
		synctest.Test(t, func(t *testing.T) {
			ctx, store := t.Context(), memory.New()
			defer store.Close()
			r := recordstore.New(store, recordstore.Config{})
			for i := range machines {
				_, err := r.Join(ctx, record.Machine{ID: fmt.Sprint("m", i)}, "first", time.Hour)
				ok(t, err)
			}
			engine, err := r.Follow(ctx, recordstore.Scope{})
			ok(t, err)
			defer engine.Close()
			agent, err := r.Follow(ctx, recordstore.Scope{Machine: "m0"})
			ok(t, err)
			defer agent.Close()
			ok(t, r.CreateUnit(ctx, "web@.service", parse(t, sleeper), record.Inactive))
			ok(t, r.CreateUnit(ctx, "web@1.service", parse(t, sleeper), record.Launched))
			ok(t, r.Schedule(ctx, "web@1.service", "m0"))
			for _, want := range []string{"shop", "wiki"} {
				ok(t, r.SetApplication(ctx, "web@.service", want))
				ok(t, engine.PublishUnitLists(ctx))
				time.Sleep(2 * time.Second)
				changed := agent.TakeChanges().Units
				units := agent.Units()
				if len(changed) != 1 || len(units) != 1 {
					t.Fatalf("%d machines: got the changes %v and %d units, want only the instance", machines, changed, len(units))
				}
				group := record.VolumeGroup{Version: []record.UnitVersion{{Unit: "db.service", Application: record.ApplicationName(want)}}}
				if got := group.Affects(units[0]); !got || units[0].OwnApplication != "" {
					t.Errorf("%d machines: affects the data of %s: got %v, and the own application %q; want true, and none", machines, want, got, units[0].OwnApplication)
				}
			}
		})
	}
}
