package reboot_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/strakeproject/strake/reboot"
)

// hook is an UpdateSource and a Rebooter.
type hook func(context.Context) error

func (h hook) WaitNeedReboot(ctx context.Context) error { return h(ctx) }
func (h hook) Reboot(ctx context.Context) error         { return h(ctx) }

func takes(d time.Duration) hook {
	return func(ctx context.Context) error {
		select {
		case <-time.After(d):
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// TestPhases runs the machine "me" from midnight until its reboot. The arguments of "run" are its
// settings, and the times that update, drain and health check take. Each line of the input is the
// time of an event. The output has the holders at the start of each phase.
func TestPhases(t *testing.T) {
	datadriven.RunTest(t, "testdata/phases", func(t *testing.T, td *datadriven.TestData) (out string) {
		synctest.Test(t, func(t *testing.T) {
			ctx, halt := context.WithCancel(t.Context())
			defer halt()
			store := newPatchyStore(newStore(t))
			sem, operator := expiring(t, store), newSemaphore(t, store.Store)
			arg := func(name string) (value string) { td.MaybeScanArgs(t, name, &value); return value }
			duration := func(text string) time.Duration { d, _ := time.ParseDuration(text); return d }
			show := func(what any) {
				st, _ := operator.Status(t.Context())
				out += fmt.Sprintln(time.Now().UTC().Format("Mon 15:04"), what, st.Holders)
			}
			if td.HasArg("holder") {
				ok(t, sem.Lock(ctx, arg("holder")))
			}
			for line := range strings.Lines(td.Input) {
				words := strings.Fields(line)
				time.AfterFunc(duration(words[0]), map[string]func(){
					"lock":   func() { _ = operator.Lock(ctx, words[2]) },
					"unlock": func() { _ = operator.Unlock(ctx, words[2]) },
					"outage": func() { store.outage(duration(words[2])) },
				}[words[1]])
			}
			windows, err := reboot.ParseWindows(arg("window"), time.UTC)
			ok(t, err)
			healthy, fleetBack := time.Now().Add(duration(arg("healthy"))), time.Now().Add(duration(arg("undrain")))
			c, err := reboot.NewCoordinator(reboot.CoordinatorConfig{
				Semaphore: sem, Holder: "me", Windows: windows, Strategy: reboot.Strategy(arg("strategy")),
				RebootUndrained: td.HasArg("reboot-undrained"), ReleaseUnhealthy: td.HasArg("release-unhealthy"),
				Source: takes(duration(arg("update"))), Drain: takes(duration(arg("drain"))),
				Ready: func(ctx context.Context) error { return takes(time.Until(healthy))(ctx) },
				Undrain: func(ctx context.Context) error {
					out += "          undrain\n"
					return takes(time.Until(fleetBack))(ctx)
				},
				Rebooter: hook(func(context.Context) error { halt(); return ctx.Err() }),
				Notify:   func(p reboot.Phase) { show(p) }, ReadyTimeout: 50 * time.Minute,
			})
			ok(t, err)
			show(fmt.Sprint("Run = ", c.Run(ctx)))
		})
		return out
	})
}

func TestAnOutageInAnyPhaseCausesNoDoubleReboot(t *testing.T) {
	for begin := time.Duration(0); begin < 10*time.Minute; begin += 15 * time.Second {
		inFleet(t, func(t *testing.T, f *fleet) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			store := newPatchyStore(f.store)
			time.AfterFunc(begin, func() { store.outage(time.Minute) })
			var running sync.WaitGroup
			for i := range 3 {
				m := f.machine(fmt.Sprint("node", i))
				time.AfterFunc(30*time.Second, func() { m.need <- struct{}{} })
				running.Go(func() {
					for ; ctx.Err() == nil; _ = takes(time.Minute)(ctx) {
						var boot context.Context
						boot, m.halt = context.WithCancel(ctx)
						c, _ := reboot.NewCoordinator(reboot.CoordinatorConfig{
							Semaphore: expiring(t, store), Holder: m.name, Source: m, Rebooter: m, Ready: m.ready, Drain: takes(time.Minute),
						})
						if err := c.Run(boot); !errors.Is(err, boot.Err()) {
							t.Errorf("outage at %v: Run = %v", begin, err)
						}
					}
				})
			}
			if running.Wait(); f.most != 1 || len(f.reboots) != 3 || len(f.away) > 0 {
				t.Errorf("outage at %v: reboots %v, up to %d at a time, still away %v", begin, f.reboots, f.most, f.away)
			}
		})
	}
}
