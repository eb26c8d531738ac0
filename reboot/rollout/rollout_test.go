package rollout_test

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/rollout"
)

var seeds = flag.Int("rollout.seeds", 12, "number of simulated clusters")

func allRun(version string) string { return `^idle(; \w ` + version + ` up to date)+; \[` }

func TestAGoodVersionSoaksAndThenReachesAll(t *testing.T) {
	simulate(t, 3, func(w *world) { w.machines[0].rank, w.machines[2].rank = 1, 0 }, func(w *world) {
		w.locked(func() { w.channels["stable"] = "2" })
		w.await(`^canary.*c 1 downloads 2`)
		w.await(`^soak; a 1 waits for its turn to get 2.*c 2 soaks; \[c:2\]`)
		if took := w.await(`^rolling`); took < 29*time.Minute {
			w.Errorf("the soak took %v", took)
		}
		w.settle(allRun("2") + `c:2 .:2 .:2\]`)
		index := func() uint64 { return must(w.store.Set(w.Context(), "/probe", "", kv.SetOptions{})).Node.ModifiedIndex }
		before := index()
		time.Sleep(24 * time.Hour)
		if writes := index() - before - 1; writes != 0 {
			w.Errorf("an idle day has %d writes", writes)
		}
		w.publish("1", "")
		w.settle(`^idle; a 2 ahead of its channel, which has 1`)
	})
}

func TestABadVersionReachesOneMachineOnce(t *testing.T) {
	t.Parallel()
	for f, reason := range map[flaw]string{
		panics: "fell back to version 1", crashes: "fell back to version 1", offline: "fell back to version 1",
		sick: "fell back to version 1: web.service has failed", decays: "is unhealthy: web.service has failed", freezes: "has been silent.*",
	} {
		t.Run(string(f), func(t *testing.T) {
			simulate(t, 3, nil, func(w *world) {
				w.publish("2", f)
				w.settle(`^halted.*c 1 skips 2; a: update to version 2 failed: the machine ` + reason + `; \[a:2\]`)
				if w.publish("3", ""); f == freezes {
					w.settle(`^halted.*\[a:2\]`)
					w.locked(func() { w.machines[0].cut() })
				}
				w.await(allRun("3") + `a:2 .:3 .:3 .:3\]`)
			})
		})
	}
}

func TestAFailedVersionIsTriedAgainOrSkipped(t *testing.T) {
	simulate(t, 2, nil, func(w *world) {
		w.publish("2", panics)
		w.await(`^halted`)
		check(rollout.Resume(w.Context(), w.store, "stable"))
		w.settle(`^halted.*\[a:2 a:2\]`)
		check(reboot.Resume(w.Context(), w.store))
		w.settle(`^idle; a 1 skips 2; b 1 skips 2; \[a:2 a:2\]`)
	})
}

// A failure takes two writes: the halt, and then the record of the channel.
func TestAHaltWhoseSecondWriteWasLostEndsLikeAnyOther(t *testing.T) {
	halt := func(w *world) {
		check(reboot.HaltAll(w.Context(), w.store, reboot.Halt{Holder: "a", Reason: "update to version 2 failed: it is slow"}))
	}
	rollback := func(w *world) { check(rollout.Rollback(w.Context(), w.store, "stable", "2")) }
	for name, c := range map[string]struct {
		events func(*world)
		want   string
	}{
		"no command":     {halt, `^halted.*b 1 skips 2; a: update to version 2 failed: it is slow;`},
		"resume":         {func(w *world) { halt(w); check(rollout.Resume(w.Context(), w.store, "stable")) }, allRun("2")},
		"rollback":       {func(w *world) { halt(w); rollback(w) }, `^idle(; \w 1 skips 2)+; \[`},
		"rollback first": {func(w *world) { rollback(w); halt(w) }, `^idle(; \w 1 skips 2)+; \[`},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 2, nil, func(w *world) {
				w.publish("2", "")
				w.await("a 2 soaks")
				w.locked(func() { w.machines[0].cut() })
				c.events(w)
				w.settle(c.want)
				w.publish("3", "")
				w.await(allRun("3"))
			})
		})
	}
}

func TestAnArmedMachineDisarmsAndDoesNotReboot(t *testing.T) {
	for name, stop := range map[string]func(*world){
		"pause":           func(w *world) { check(rollout.Pause(w.Context(), w.store, "stable")) },
		"halt":            func(w *world) { check(reboot.HaltAll(w.Context(), w.store, reboot.Halt{Reason: "holidays"})) },
		"version is gone": func(w *world) { w.publish("1", "") },
		"other channel":   func(w *world) { w.locked(func() { w.channels["beta"], w.machines[0].settings.Channel = "1", "beta" }) },
		"no server":       func(w *world) { w.locked(func() { w.machines[0].settings.Server = "" }) },
	} {
		for _, state := range []string{"downloads", "waits for its reboot"} {
			t.Run(name+"/"+state, func(t *testing.T) {
				simulate(t, 1, func(w *world) { w.machines[0].windows = "01:00/1h" }, func(w *world) {
					w.publish("2", "")
					w.await(state)
					stop(w)
					time.Sleep(90 * time.Minute)
					w.locked(func() {
						if a := w.machines[0]; a.disk.Next != "" || a.boots != 1 {
							w.Errorf("got %+v after %d boots", a.disk, a.boots)
						}
						w.machines[0].settings = rollout.Settings{Server: "server"}
					})
					time.Sleep(2 * time.Minute)
					check(errors.Join(reboot.Resume(w.Context(), w.store), rollout.Resume(w.Context(), w.store, "stable")))
					w.publish("2", "")
					w.await(allRun("2"))
				})
			})
		}
	}
}

func TestANewerVersionEndsNoOtherHalt(t *testing.T) {
	simulate(t, 2, nil, func(w *world) {
		w.publish("2", sick)
		w.await("on trial")
		if err := w.machines[0].current().Check(); !errors.Is(err, rollout.ErrTrial) {
			w.Errorf("an update during the trial: got %v", err)
		}
		check(reboot.HaltAll(w.Context(), w.store, reboot.Halt{Reason: "holidays"}))
		w.publish("3", "")
		w.settle(`^halted.*holidays; \[a:2\]`)
	})
}

func TestARollbackGoesOneByOneAndLasts(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"downloads", "on trial", "soaks", `^rolling.*its reboot`, allRun("2")} {
		simulate(t, 3, nil, func(w *world) {
			w.publish("2", "")
			w.await(when)
			check(rollout.Rollback(w.Context(), w.store, "stable", "2"))
			w.await(`^idle(; \w 1 skips 2)+; \[`)
			check(rollout.Resume(w.Context(), w.store, "stable"))
			w.settle(`^idle(; \w 1 skips 2)+; \[`)
			w.publish("3", "")
			w.await(allRun("3"))
		})
	}
}

func TestTroubleOfOneMachineShowsAndHoldsUpNoOther(t *testing.T) {
	simulate(t, 4, func(w *world) { w.machines[2].settings.Manual = true }, func(w *world) {
		a, b, c := w.machines[0], w.machines[1], w.machines[2]
		w.publish("", "")
		w.await(`d 1 error check for an update: connection refused`)
		w.locked(func() { a.diskErr, b.isOff = errors.New("no space left"), true; b.cut() })
		for _, v := range []string{"2", "3"} {
			w.publish(v, "")
			w.await(`a 1 error update to version \d: no space left.*c 1 needs a manual reboot for ` + v + `; d ` + v + ` up to date`)
		}
		w.locked(func() { a.diskErr, b.isOff = nil, false; c.cut() })
		if took := w.await(allRun("3")); took > 30*time.Minute {
			w.Errorf("the late machines took %v, want no second soak", took)
		}
	})
}

func TestAPowerCutInTheDownloadIsNoErrorAndKeepsTheCanary(t *testing.T) {
	simulate(t, 2, func(*world) {}, func(w *world) {
		w.publish("2", "")
		w.await(`a 1 downloads`)
		w.locked(func() { w.machines[0].cut() })
		for range 60 {
			if time.Sleep(5 * time.Second); strings.Contains(w.summary(), "error") {
				w.Fatalf("got %s, want no error", w.summary())
			}
		}
		w.await(`a 2 .*; b 1 `)
	})
}

func TestARolloutIsCompletedBeforeTheNextAndUsesAllSlots(t *testing.T) {
	simulate(t, 3, func(w *world) { w.slots = 2 }, func(w *world) {
		must(must(reboot.NewSemaphore(reboot.SemaphoreConfig{Store: w.store})).SetMax(w.Context(), 2))
		w.publish("2", "")
		w.await(`^soak.*\[a:2\]`)
		w.publish("3", "")
		w.await(`b 1 downloads 2; c 1 downloads 2`)
		w.await(allRun("3") + `a:2 .:2 .:2 a:3 .:3 .:3\]`)
	})
}

func TestAMachineAloneTriesAVersionOnce(t *testing.T) {
	simulate(t, 1, func(w *world) { w.alone = true }, func(w *world) {
		w.publish("2", sick)
		w.settle(`\[a:2\]`)
		agent := w.machines[0].current()
		if s, _ := agent.Status(); s.State != rollout.StateFailed || !strings.Contains(s.Obstacle, "version 2 has failed") {
			w.Errorf("got %+v", s)
		}
		check(agent.Reset(w.Context()))
		w.settle(`\[a:2 a:2\]`)
		w.publish("3", "")
		w.settle(`\[a:2 a:2 a:3\]`)
		if s, _ := w.machines[0].current().Status(); s.State != rollout.StateIdle || s.Obstacle != "" {
			w.Errorf("got %+v", s)
		}
	})
}

// The power fails before and after changes of the disk and the store. The methods of life check that at most
// one machine is at risk, and that no machine gives up its only good version.
func TestSimulatedPowerCutsInEachState(t *testing.T) {
	t.Parallel()
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			r := rand.New(rand.NewPCG(uint64(seed), 1))
			simulate(t, 2+r.IntN(4), func(w *world) { w.rand = rand.New(rand.NewPCG(uint64(seed), 2)) }, func(w *world) {
				w.locked(func() { w.cutRate = r.Float64() / 5 })
				flaws := map[string]flaw{}
				for _, v := range []string{"2", "3", "4", "5"} {
					flaws[v] = []flaw{"", "", "", "", panics, crashes, offline, sick, decays}[r.IntN(9)]
					w.publish(v, flaws[v])
					time.Sleep(time.Duration(r.IntN(70*60)) * time.Second)
					switch r.IntN(5) {
					case 0:
						check(rollout.Rollback(w.Context(), w.store, "stable", v))
					case 1:
						w.locked(func() { w.machines[r.IntN(len(w.machines))].cut() })
					}
					time.Sleep(time.Duration(r.IntN(30*60)) * time.Second)
				}
				w.locked(func() { w.cutRate = 0 })
				time.Sleep(15 * time.Minute)
				w.publish("6", "")
				w.await(allRun("6"))
				for v, f := range flaws {
					if got := w.summary(); f != "" && strings.Count(got, ":"+v) > 1 {
						w.Errorf("version %s %s, and was tried more than once: %s", v, f, got)
					}
				}
			})
		})
	}
}
