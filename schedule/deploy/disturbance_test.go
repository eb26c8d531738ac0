package deploy_test

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	web      = "web.service"
	service  = "[Service]\nExecStart=/x\n[X-Fleet]\n"
	preferM1 = service + "Prefer=hostname=m1\n"
	webAndDB = "-- db.service --\n" + preferM1 + "-- web.service --\n" + preferM1 + "[Unit]\nRequires=db.service\nAfter=db.service\n[X-Model]\nNeeds=db.service\n"
)

func (w *world) parse(s string) *unit.File { f, err := unit.Parse([]byte(s)); w.ok(err); return f }

func (w *world) launch(name, s string) {
	w.ok(w.reg.CreateUnit(w.Context(), name, w.parse(s), record.Launched))
}

func (w *world) mark(id string, s schedule.MachineState) {
	w.ok(w.reg.SetMachineState(w.Context(), id, s))
}

func (w *world) limited() context.Context {
	ctx, cancel := context.WithTimeout(w.Context(), 5*time.Minute)
	w.Cleanup(cancel)
	return ctx
}

func (w *world) startsOf(n string) int { w.mu.Lock(); defer w.mu.Unlock(); return w.starts[n] }

func (w *world) awaitPhase(p record.MovePhase) record.Move {
	cache, err := w.reg.Follow(w.Context(), recordstore.Scope{})
	w.ok(err)
	defer cache.Close()
	for timeout := time.After(2 * time.Minute); ; {
		cache.TakeChanges()
		for _, m := range cache.Moves() {
			if m.Phase == p {
				return m
			}
		}
		select {
		case <-cache.Changed():
			time.Sleep(time.Millisecond) // the agents see the phase, too
		case <-timeout:
			w.Fatal("no move is ", p)
		}
	}
}

func (w *world) cutAll(cut bool) {
	for _, id := range []string{"m1", "m2", "m3"} {
		w.setCut(id, cut)
	}
}

func (w *world) addIdleMachine(id string, moves bool) {
	w.mark(id, schedule.Cordoned)
	_, err := w.reg.Join(w.Context(), record.Machine{ID: id, Identity: id, Moves: moves}, "x", time.Hour)
	w.ok(err)
}

func TestADrainWaitsForAUnitThatIsArriving(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(webOnM1)
		w.mark("m1", schedule.Draining)
		to := w.awaitPhase(record.MoveStarting).To
		time.Sleep(2 * time.Second)
		if err := w.client.Drain(w.limited(), to); err == nil && w.where(web) == to {
			w.Error("drained, but web runs on ", to)
		}
	})
}

func TestAReturningUnitHasItsOldPorts(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy("-- x.service --\n" + preferM1 + "Ports=dynamic:1")
		w.deploy(webOnM1 + "Ports=dynamic:1")
		w.ok(w.reg.DestroyUnit(w.Context(), "x.service"))
		time.Sleep(ttl)
		w.deploy("-- other.service --\n" + service + "MachineID=m1\nPorts=dynamic:1")
		ports := func() string {
			a, _ := w.reg.Unit(w.Context(), "other.service")
			b, _ := w.reg.Unit(w.Context(), web)
			return fmt.Sprint(a.Ports, b.Ports)
		}
		before := ports()
		w.setBroken("m2", true)
		w.setBroken("m3", true)
		w.want(w.client.Drain(w.limited(), "m1"), ".*failed.*")
		time.Sleep(time.Minute)
		w.want(ports(), regexp.QuoteMeta(before))
		w.want(w.where("other.service"), "m1")
		w.want(w.startsOf("other.service"), "1")
	})
}

func TestAMoveKeepsRoomForTheWayBack(t *testing.T) {
	for _, more := range []string{"Priority=10", ""} {
		simulate(t, func(w *world) {
			w.mark("m3", schedule.Cordoned)
			w.deploy(webOnM1 + "Ports=80\n[X-Model]\nStopTime=20s")
			w.ok(w.client.Drain(w.limited(), "m1"))
			w.launch("other.service", service+"Ports=80\nMachineID=m2\n"+more)
			time.Sleep(ttl)
			w.setBroken("m1", true)
			time.AfterFunc(10*time.Second, func() {
				if w.where("other.service") != "" {
					w.Error("other runs while web still holds port 80")
				}
			})
			w.want(w.client.Undrain(w.limited(), "m1"), ".*failed.*")
			time.Sleep(time.Minute)
			w.want(w.where(web), "m2")
		})
	}
}

func TestABadSidecarMovesItsGroupForOneRoundOnly(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableHealing()
		w.deploy(webOnM1)
		w.launch("side.service", service+"MachineOf=web.service\n[X-Model]\nFault=reject")
		time.Sleep(30 * time.Minute)
		w.want(w.startsOf(web), "3") // once on each machine
	})
}

func TestANewFileHealsAtFullSpeed(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableHealing()
		w.launch(web, service+"[X-Model]\nFault=exit")
		time.Sleep(15 * time.Minute)
		w.deploy(webOnM1)
		time.Sleep(30 * time.Minute)
		at := w.where(web)
		w.setBroken(at, true)
		time.Sleep(5 * time.Minute)
		if u, _ := w.reg.Unit(w.Context(), web); u.Machine == at {
			w.Error("not moved after 5 minutes")
		}
	})
}

func TestHealingWithoutTheStoreLosesNoUnit(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableHealing()
		w.deploy("-- db.container --\n[Container]\nImage=x\nVolume=data:/d\n[X-Model]\nCheck=yes")
		at := w.where("db.container")
		w.cutAll(true)
		w.mu.Lock()
		u := w.machines[at].units["db.container"]
		u.frozen = true
		w.mu.Unlock()
		time.Sleep(30 * time.Second)
		w.mu.Lock()
		u.frozen = false
		w.mu.Unlock()
		time.Sleep(10 * time.Minute)
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.machines[at].units["db.container"] == nil {
			w.Error("db is unloaded")
		}
	})
}

func TestHealingWaitsForASlowRecovery(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableHealing()
		w.deploy(webOnM1 + "Movable=no\n[X-Model]\nCheck=yes")
		w.mu.Lock()
		m := w.machines["m1"]
		m.set(m.units[web], "activating", "auto-restart", "exit-code")
		w.mu.Unlock()
		for range 6000 { // each start now needs 90 s
			w.mu.Lock()
			if u := m.units[web]; u != nil {
				u.frozen = time.Since(u.Since) < 90*time.Second
			}
			w.mu.Unlock()
			time.Sleep(50 * time.Millisecond)
		}
		w.want(w.startsOf(web), "1")
	})
}

func TestARefusedRestartRestartsNothing(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy("-- a.service --\n" + service + webOnM1)
		_, err := w.reg.RequestRestart(w.Context(), []string{web})
		w.ok(err)
		err = w.client.Restart(w.limited(), []string{"a.service", web}, nil)
		time.Sleep(time.Minute)
		w.want(err, ".*another move.*")
		w.want(w.startsOf("a.service"), "1")
	})
}

func TestNoRolloutPartsAUnitFromDataThatIsDown(t *testing.T) {
	for _, down := range []bool{false, true} {
		simulate(t, func(w *world) {
			db := "[Container]\nImage=x\nVolume=data:/d\n[X-Fleet]\nPrefer=hostname=m1\n"
			w.deploy("-- db.container --\n" + db)
			if down {
				w.powerOff("m1")
			}
			time.Sleep(4 * ttl)
			w.ok(w.reg.RollOut(w.Context(), "db.container", w.parse(db+"MachineID=m2")))
			w.want(deploy.WaitForRollouts(w.limited(), w.client, []string{"db.container"}, deploy.WaitOptions{}), ".*failed.*")
			w.powerOn("m1")
			time.Sleep(time.Minute)
			w.want(w.where("db.container"), "m1")
		})
	}
}

func TestHealingSlowsDownBesideAnOldMachine(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableHealing()
		w.addIdleMachine("old", false)
		w.launch(web, service+"[X-Model]\nFault=loop")
		seen := map[string]bool{}
		for range 120 {
			time.Sleep(ttl)
			all, _ := w.reg.Moves(w.Context())
			for _, m := range all {
				seen[m.Batch] = true
			}
		}
		w.want(len(seen), "[0-7]")
	})
}

func TestAGroupArrivesAsAWhole(t *testing.T) {
	for _, n := range []int{0, 64} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			simulate(t, func(w *world) {
				for i := range n {
					w.addIdleMachine(fmt.Sprint("f", i), true)
				}
				text := "-- z.service --\n" + preferM1
				for i := range 16 {
					text += fmt.Sprintf("-- a%d.service --\n%s[Unit]\nRequires=z.service\n[X-Model]\nNeeds=z.service\n", i, preferM1)
				}
				w.deploy(text)
				w.mark("m1", schedule.Draining)
				to := w.awaitPhase(record.MoveStarting).To
				sizes := map[int]bool{}
				for range 600 {
					time.Sleep(50 * time.Millisecond)
					w.mu.Lock()
					sizes[len(w.machines[to].units)] = true
					w.mu.Unlock()
				}
				w.want(len(sizes), "2")
				w.want(w.where("a0.service"), to)
			})
		})
	}
}

func TestANewVolumeWaitsForTheEndOfAMove(t *testing.T) {
	simulate(t, func(w *world) {
		c := "[X-Fleet]\nPrefer=hostname=m1\n[Container]\nImage=x\n"
		w.deploy("-- c.container --\n" + c)
		w.setBroken("m2", true)
		w.setBroken("m3", true)
		w.mark("m1", schedule.Draining)
		w.awaitPhase(record.MoveStarting)
		time.Sleep(time.Second)
		w.ok(w.reg.RollOut(w.Context(), "c.container", w.parse(c+"Volume=data:/d")))
		time.Sleep(2 * time.Minute)
		w.want(w.where("c.container"), "m1")
	})
}

func TestAMoveSurvivesEventsInEachPhase(t *testing.T) {
	t.Parallel()
	events := map[string]func(*world, record.Move){
		"outage": func(w *world, m record.Move) {
			w.cutAll(true)
			time.Sleep(30 * time.Second)
			w.setCut("m2", false)
			w.setCut("m3", false)
			time.Sleep(6 * time.Second)
			w.setCut("m1", false)
		},
		"daemons":  func(w *world, m record.Move) { w.powerOn(m.From); w.powerOn(m.To) },
		"toOff":    func(w *world, m record.Move) { w.powerOff(m.To) },
		"uncordon": func(w *world, m record.Move) { w.mark("m1", schedule.Open) },
		"apply": func(w *world, m record.Move) {
			_, err := w.apply(files(strings.ReplaceAll(webAndDB, "/x", "/y")), deploy.PlanOptions{})
			w.want(err, "<nil>")
		},
		"restart": func(w *world, m record.Move) {
			w.want(w.client.Restart(w.limited(), []string{"db.service"}, nil), "<nil>")
		},
		"reload": func(w *world, m record.Move) {
			w.ok(w.reg.SetDesiredState(w.Context(), web, record.Inactive))
			time.Sleep(time.Second)
			w.ok(w.reg.SetDesiredState(w.Context(), web, record.Launched))
			time.Sleep(time.Minute)
			w.mark("m1", schedule.Open) // a draining machine takes no unit
		},
		"newMember": func(w *world, m record.Move) { w.launch("s.service", service+"MachineOf=web.service") },
		"newData": func(w *world, m record.Move) {
			w.launch("s.container", "[Unit]\nRequires=db.service\n[Container]\nImage=x\nVolume=d:/d\n[X-Model]\nData=d\nNeeds=db.service")
		},
	}
	for name, event := range events {
		for _, bad := range []bool{false, true} {
			for i, p := range []record.MovePhase{"preparing", "stopping", "starting", "returning", "restoring"} {
				if i > 2 && !bad {
					continue
				}
				t.Run(fmt.Sprint(name, "-", p, "-", bad), func(t *testing.T) {
					simulate(t, func(w *world) {
						w.deploy(webAndDB + "StopTime=8s")
						w.setBroken("m2", bad)
						w.setBroken("m3", bad)
						w.mark("m1", schedule.Draining)
						event(w, w.awaitPhase(p))
						time.Sleep(2 * time.Minute)
						w.want(w.where(web), "m.")
						w.want(w.where("db.service"), "m.")
					})
				})
			}
		}
	}
}

func TestANewDaemonStillReportsTheOldCopy(t *testing.T) {
	simulate(t, func(w *world) {
		w.ok(w.reg.SetMetadata(w.Context(), "m1", "role", "web"))
		w.deploy(webOnM1 + "MachineMetadata=role=web\n[X-Model]\nStopTime=40s")
		w.ok(w.reg.SetMetadata(w.Context(), "m2", "role", "web"))
		w.ok(w.reg.SetMetadata(w.Context(), "m1", "role", "db"))
		time.Sleep(5 * time.Second)
		w.powerOn("m1")
		time.Sleep(time.Minute)
		w.want(w.where(web), "m2") // noteStart has checked the order
	})
}

func TestTheRestartOfAGlobalUnitWaitsForItsUsers(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy("-- g.service --\n" + service + "Global=yes")
		_, err := w.apply(instances("[Unit]\nRequires=g.service\n[X-Model]\nNeeds=g.service\nStopTime=30s"), deploy.PlanOptions{})
		w.ok(err)
		_, err = w.reg.RequestRestart(w.Context(), []string{"g.service"})
		w.ok(err)
		least := 3
		for range 200 {
			time.Sleep(time.Second)
			least = min(least, len(w.where(threeWebs[0])+w.where(threeWebs[1])+w.where(threeWebs[2]))/2)
		}
		w.want(least, "2")
	})
}

func TestANewUnitDoesNotUndoAFailedDrain(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(webAndDB)
		w.setBroken("m2", true)
		w.setBroken("m3", true)
		w.want(w.client.Drain(w.limited(), "m1"), ".*failed.*")
		time.Sleep(time.Minute)
		w.launch("s.service", service+"MachineOf=web.service")
		time.Sleep(time.Minute)
		w.want(w.where(web), "m1")
	})
}

func TestAGroupWithAnUnplacedUnitHasAWayBack(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(webAndDB)
		w.mark("m1", schedule.Cordoned)
		w.launch("s.service", service+"MachineOf=web.service")
		time.Sleep(ttl)
		w.want(w.where(web), "m1")
		w.setBroken("m2", true)
		w.setBroken("m3", true)
		w.mark("m1", schedule.Draining)
		time.Sleep(time.Minute)
		w.want(w.where(web), "m1")
	})
}

func TestAFailedReturnIsReported(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(webOnM1)
		w.ok(w.client.Drain(w.limited(), "m1"))
		w.setBroken("m1", true)
		w.want(w.client.Undrain(w.limited(), "m1"), "return.*failed.*")
		if w.client.Undrain(w.limited(), "m1") == nil && len(w.notices()) == 0 {
			t.Error("the failed return is forgotten")
		}
	})
}

func TestATrialOnADeadMachineDoesNotPass(t *testing.T) {
	const web = "[Service]\nExecStart=/web\n[X-Fleet]\nHealthGrace=2s\n"
	cutAfterStart := func(w *world) {
		for w.startsOf("web.service") < 2 || w.where("web.service") == "" {
			time.Sleep(100 * time.Millisecond)
		}
		time.Sleep(1500 * time.Millisecond)
		w.setCut(w.where("web.service"), true)
	}
	for _, id := range []string{"m2", "m3"} { // at least one of them is not the leader
		simulate(t, func(w *world) {
			w.deploy("-- web.service --\n" + web + "Prefer=hostname=m1\nRequire=hostname!=" + id)
			go cutAfterStart(w)
			w.want(w.client.Drain(w.limited(), "m1"), ".*failed: .* is out of reach")
		})
		simulate(t, func(w *world) {
			w.deploy("-- web.service --\n" + web + "MachineID=" + id)
			go cutAfterStart(w)
			w.ok(w.reg.RollOut(w.Context(), "web.service", w.parse(web+"Heal=no\nMachineID="+id)))
			w.want(deploy.WaitForRollouts(w.limited(), w.client, []string{"web.service"}, deploy.WaitOptions{}), ".*no machine can run.*")
		})
	}
}

const manyWebs = "-- web@1.service --\n" + service + "%[1]s-- web@2.service --\n" + service + "%[1]s-- web@3.service --\n" + service + "%[1]s-- web@4.service --\n" + service + "%[1]s"

func TestLaterTrialsOverlapAndStillTakeTheReleaseBack(t *testing.T) {
	simulate(t, func(w *world) {
		w.folderName = "shop"
		w.deploy(fmt.Sprintf(manyWebs, "Environment=V=1\n"))
		begin := time.Now()
		w.deploy(fmt.Sprintf(manyWebs, "Environment=V=2\n"))
		took := time.Since(begin)
		w.want(took > 2*trial.DefaultGrace && took < 4*trial.DefaultGrace, "true")

		good := w.hashesOfWebs()
		go func() { // the second instance fails when the last one has its file
			for w.hashesOfWebs()[3] == good[3] {
				time.Sleep(10 * time.Millisecond)
			}
			on := w.where("web@2.service")
			w.locked(func() { w.machines[on].set(w.machines[on].units["web@2.service"], "failed", "failed", "exit-code") })
		}()
		_, err := w.apply(files(fmt.Sprintf(manyWebs, "Environment=V=3\n")), deploy.PlanOptions{})
		w.want(err, "(?s).*rollout of web@2.service failed.*")
		w.want(slices.Equal(w.hashesOfWebs(), good), "true")
	})
}

func TestTheFirstReplicaOfEachReleaseHasItsTrialAlone(t *testing.T) {
	simulate(t, func(w *world) {
		for version := range 3 {
			folder := w.project(fmt.Sprintf("\n  web: {image: a, restart: always, environment: {V: %d}, deploy: {replicas: 5}}\n", version))
			plan, err := deploy.NewPlan(w.Context(), w.client, folder, deploy.PlanOptions{})
			w.ok(err)
			var starts []time.Time
			started := map[string]bool{}
			w.ok(plan.Apply(w.Context(), w.client, deploy.WaitOptions{Report: func(e deploy.Event) {
				if r := e.Rollout; r != nil && r.State == record.RolloutUpdating && !started[r.Unit] {
					started[r.Unit] = true
					starts = append(starts, time.Now())
				}
			}}))
			var waits []bool
			for i := 1; i < len(starts); i++ {
				waits = append(waits, starts[i].Sub(starts[i-1]) >= trial.DefaultGrace)
			}
			if version > 0 {
				w.want(waits, `\[true false false false\]`)
			}
		}
	})
}

func TestACrashAfterTheFirstTrialTakesTheReleaseBack(t *testing.T) {
	for _, state := range [][2]string{{"failed", "failed"}, {"activating", "auto-restart"}} {
		simulate(t, func(w *world) {
			w.folderName = "shop"
			w.deploy(fmt.Sprintf(manyWebs, "Environment=V=1\n"))
			good := w.hashesOfWebs()
			go func() { // the first instance has passed when the last one has its file
				for w.hashesOfWebs()[3] == good[3] {
					time.Sleep(10 * time.Millisecond)
				}
				on := w.where("web@1.service")
				w.locked(func() { w.machines[on].set(w.machines[on].units["web@1.service"], state[0], state[1], "exit-code") })
			}()
			_, err := w.apply(files(fmt.Sprintf(manyWebs, "Environment=V=2\n")), deploy.PlanOptions{})
			w.want(err, "(?s).*web@1.service has crashed after its trial.*")
			w.want(slices.Equal(w.hashesOfWebs(), good), "true")
		})
	}
}

func TestAnApplyThatEndsEarlyNamesItsLastCause(t *testing.T) {
	simulate(t, func(w *world) {
		w.folderName = "shop"
		w.deploy(fmt.Sprintf(manyWebs, "Environment=V=1\n"))
		folder, err := deploy.Read(files(fmt.Sprintf(manyWebs, "Environment=V=2\n")))
		w.ok(err)
		plan, err := deploy.NewPlan(w.Context(), w.client, folder, deploy.PlanOptions{Application: "shop"})
		w.ok(err)
		ctx, cancel := context.WithTimeout(w.Context(), 2*time.Second)
		defer cancel()
		err = plan.Apply(ctx, w.client, deploy.WaitOptions{})
		w.want(err.Error(), "context deadline exceeded; last cause: the rollout of web@.*")
	})
}

func (w *world) hashesOfWebs() (all []unit.Hash) {
	for i := range 4 {
		u, err := w.reg.Unit(w.Context(), fmt.Sprintf("web@%d.service", i+1))
		w.ok(err)
		all = append(all, u.Hash)
	}
	return all
}

func TestOnlyTheFirstOfSeveralInstancesHasALongRestart(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(fmt.Sprintf(manyWebs, ""))
		seconds := func(names ...string) int {
			begin := time.Now()
			w.ok(deploy.Restart(w.limited(), w.client, names, nil))
			w.ok(deploy.Wait(w.limited(), w.client, names, deploy.WaitOptions{Grace: time.Second}))
			return int(time.Since(begin).Seconds())
		}
		w.want(seconds("web@1.service"), "2") // the model takes over a second for a stop and a start
		w.want(seconds("web@1.service", "web@2.service"), "8")
	})
}
