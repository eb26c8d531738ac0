package engine_test

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/sweep"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	web      = "web.service"
	service  = "[Service]\nExecStart=/x\n[X-Fleet]\n"
	preferM1 = service + "Prefer=hostname=m1\n"
	webAndDB = "-- db.service --\n" + preferM1 + "-- web.service --\n" + preferM1 + "[Unit]\nRequires=db.service\nAfter=db.service\n[X-Model]\nNeeds=db.service\n"
)

func launchUnit(w *fakecluster.World, name, s string) {
	w.OK(w.Registry.CreateUnit(w.Context(), name, w.Parse(s), record.Launched))
}

func addIdleMachine(w *fakecluster.World, id string, moves bool) {
	w.Mark(id, schedule.Cordoned)
	_, err := w.Registry.Join(w.Context(), record.Machine{ID: id, Identity: id, Moves: moves}, "x", time.Hour)
	w.OK(err)
}

func TestADrainWaitsForAUnitThatIsArriving(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(webOnM1)
		w.Mark("m1", schedule.Draining)
		to := w.AwaitPhase(record.MoveStarting).To
		time.Sleep(2 * time.Second)
		if err := w.Client.Drain(w.Limited(), to); err == nil && w.Where(web) == to {
			w.Error("drained, but web runs on ", to)
		}
	})
}

func TestAReturningUnitHasItsOldPorts(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy("-- x.service --\n" + preferM1 + "Ports=dynamic:1")
		w.Deploy(webOnM1 + "Ports=dynamic:1")
		w.OK(w.Registry.DestroyUnit(w.Context(), "x.service"))
		time.Sleep(fakecluster.TTL)
		w.Deploy("-- other.service --\n" + service + "MachineID=m1\nPorts=dynamic:1")
		ports := func() string {
			a, _ := w.Registry.Unit(w.Context(), "other.service")
			b, _ := w.Registry.Unit(w.Context(), web)
			return fmt.Sprint(a.Ports, b.Ports)
		}
		before := ports()
		w.SetBroken("m2", true)
		w.SetBroken("m3", true)
		w.Want(w.Client.Drain(w.Limited(), "m1"), ".*failed.*")
		time.Sleep(time.Minute)
		w.Want(ports(), regexp.QuoteMeta(before))
		w.Want(w.Where("other.service"), "m1")
		w.Want(w.StartsOf("other.service"), "1")
	})
}

func TestAMoveKeepsRoomForTheWayBack(t *testing.T) {
	for _, more := range []string{"Priority=10", ""} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.Mark("m3", schedule.Cordoned)
			w.Deploy(webOnM1 + "Ports=80\n[X-Model]\nStopTime=20s")
			w.OK(w.Client.Drain(w.Limited(), "m1"))
			launchUnit(w, "other.service", service+"Ports=80\nMachineID=m2\n"+more)
			time.Sleep(fakecluster.TTL)
			w.SetBroken("m1", true)
			time.AfterFunc(10*time.Second, func() {
				if w.Where("other.service") != "" {
					w.Error("other runs while web still holds port 80")
				}
			})
			w.Want(w.Client.Undrain(w.Limited(), "m1"), ".*failed.*")
			time.Sleep(time.Minute)
			w.Want(w.Where(web), "m2")
		})
	}
}

func TestABadSidecarMovesItsGroupForOneRoundOnly(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableHealing()
		w.Deploy(webOnM1)
		launchUnit(w, "side.service", service+"MachineOf=web.service\n[X-Model]\nFault=reject")
		time.Sleep(30 * time.Minute)
		w.Want(w.StartsOf(web), "3") // once on each machine
	})
}

func TestANewFileHealsAtFullSpeed(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableHealing()
		launchUnit(w, web, service+"[X-Model]\nFault=exit")
		time.Sleep(15 * time.Minute)
		w.Deploy(webOnM1)
		time.Sleep(30 * time.Minute)
		at := w.Where(web)
		w.SetBroken(at, true)
		time.Sleep(5 * time.Minute)
		if u, _ := w.Registry.Unit(w.Context(), web); u.Machine == at {
			w.Error("not moved after 5 minutes")
		}
	})
}

func TestHealingWithoutTheStoreLosesNoUnit(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableHealing()
		w.Deploy("-- db.container --\n[Container]\nImage=x\nVolume=data:/d\n[X-Model]\nCheck=yes")
		at := w.Where("db.container")
		w.CutAll(true)
		w.Mu.Lock()
		u := w.Machines[at].Units["db.container"]
		u.Frozen = true
		w.Mu.Unlock()
		time.Sleep(30 * time.Second)
		w.Mu.Lock()
		u.Frozen = false
		w.Mu.Unlock()
		time.Sleep(10 * time.Minute)
		w.Mu.Lock()
		defer w.Mu.Unlock()
		if w.Machines[at].Units["db.container"] == nil {
			w.Error("db is unloaded")
		}
	})
}

func TestHealingWaitsForASlowRecovery(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableHealing()
		w.Deploy(webOnM1 + "Movable=no\n[X-Model]\nCheck=yes")
		w.Mu.Lock()
		m := w.Machines["m1"]
		m.Set(m.Units[web], "activating", "auto-restart", "exit-code")
		w.Mu.Unlock()
		for range 6000 { // each start now needs 90 s
			w.Mu.Lock()
			if u := m.Units[web]; u != nil {
				u.Frozen = time.Since(u.Since) < 90*time.Second
			}
			w.Mu.Unlock()
			time.Sleep(50 * time.Millisecond)
		}
		w.Want(w.StartsOf(web), "1")
	})
}

func TestARefusedRestartRestartsNothing(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy("-- a.service --\n" + service + webOnM1)
		_, err := w.Registry.RequestRestart(w.Context(), []string{web})
		w.OK(err)
		err = w.Client.Restart(w.Limited(), []string{"a.service", web}, nil)
		time.Sleep(time.Minute)
		w.Want(err, ".*another move.*")
		w.Want(w.StartsOf("a.service"), "1")
	})
}

func TestNoRolloutPartsAUnitFromDataThatIsDown(t *testing.T) {
	for _, down := range []bool{false, true} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			db := "[Container]\nImage=x\nVolume=data:/d\n[X-Fleet]\nPrefer=hostname=m1\n"
			w.Deploy("-- db.container --\n" + db)
			if down {
				w.PowerOff("m1")
			}
			time.Sleep(4 * fakecluster.TTL)
			w.OK(w.Registry.RollOut(w.Context(), "db.container", w.Parse(db+"MachineID=m2")))
			w.Want(deploy.WaitForRollouts(w.Limited(), w.Client, []string{"db.container"}, deploy.WaitOptions{}), ".*failed.*")
			w.PowerOn("m1")
			time.Sleep(time.Minute)
			w.Want(w.Where("db.container"), "m1")
		})
	}
}

func TestHealingSlowsDownBesideAnOldMachine(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableHealing()
		addIdleMachine(w, "old", false)
		launchUnit(w, web, service+"[X-Model]\nFault=loop")
		seen := map[string]bool{}
		for range 120 {
			time.Sleep(fakecluster.TTL)
			all, _ := w.Registry.Moves(w.Context())
			for _, m := range all {
				seen[m.Batch] = true
			}
		}
		w.Want(len(seen), "[0-7]")
	})
}

func TestAGroupArrivesAsAWhole(t *testing.T) {
	for _, n := range []int{0, 64} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			fakecluster.Run(t, func(w *fakecluster.World) {
				for i := range n {
					addIdleMachine(w, fmt.Sprint("f", i), true)
				}
				text := "-- z.service --\n" + preferM1
				for i := range 16 {
					text += fmt.Sprintf("-- a%d.service --\n%s[Unit]\nRequires=z.service\n[X-Model]\nNeeds=z.service\n", i, preferM1)
				}
				w.Deploy(text)
				w.Mark("m1", schedule.Draining)
				to := w.AwaitPhase(record.MoveStarting).To
				sizes := map[int]bool{}
				for range 600 {
					time.Sleep(50 * time.Millisecond)
					w.Mu.Lock()
					sizes[len(w.Machines[to].Units)] = true
					w.Mu.Unlock()
				}
				w.Want(len(sizes), "2")
				w.Want(w.Where("a0.service"), to)
			})
		})
	}
}

func TestANewVolumeWaitsForTheEndOfAMove(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		c := "[X-Fleet]\nPrefer=hostname=m1\n[Container]\nImage=x\n"
		w.Deploy("-- c.container --\n" + c)
		w.SetBroken("m2", true)
		w.SetBroken("m3", true)
		w.Mark("m1", schedule.Draining)
		w.AwaitPhase(record.MoveStarting)
		time.Sleep(time.Second)
		w.OK(w.Registry.RollOut(w.Context(), "c.container", w.Parse(c+"Volume=data:/d")))
		time.Sleep(2 * time.Minute)
		w.Want(w.Where("c.container"), "m1")
	})
}

func TestAMoveSurvivesEventsInEachPhase(t *testing.T) {
	t.Parallel()
	events := map[string]func(*fakecluster.World, record.Move){
		"outage": func(w *fakecluster.World, m record.Move) {
			w.CutAll(true)
			time.Sleep(30 * time.Second)
			w.SetCut("m2", false)
			w.SetCut("m3", false)
			time.Sleep(6 * time.Second)
			w.SetCut("m1", false)
		},
		"daemons":  func(w *fakecluster.World, m record.Move) { w.PowerOn(m.From); w.PowerOn(m.To) },
		"toOff":    func(w *fakecluster.World, m record.Move) { w.PowerOff(m.To) },
		"uncordon": func(w *fakecluster.World, m record.Move) { w.Mark("m1", schedule.Open) },
		"apply": func(w *fakecluster.World, m record.Move) {
			_, err := w.Apply(fakecluster.Files(strings.ReplaceAll(webAndDB, "/x", "/y")), deploy.PlanOptions{})
			w.Want(err, "<nil>")
		},
		"restart": func(w *fakecluster.World, m record.Move) {
			w.Want(w.Client.Restart(w.Limited(), []string{"db.service"}, nil), "<nil>")
		},
		"reload": func(w *fakecluster.World, m record.Move) {
			w.OK(w.Registry.SetDesiredState(w.Context(), web, record.Inactive))
			time.Sleep(time.Second)
			w.OK(w.Registry.SetDesiredState(w.Context(), web, record.Launched))
			time.Sleep(time.Minute)
			w.Mark("m1", schedule.Open) // a draining machine takes no unit
		},
		"newMember": func(w *fakecluster.World, m record.Move) { launchUnit(w, "s.service", service+"MachineOf=web.service") },
		"newData": func(w *fakecluster.World, m record.Move) {
			launchUnit(w, "s.container", "[Unit]\nRequires=db.service\n[Container]\nImage=x\nVolume=d:/d\n[X-Model]\nData=d\nNeeds=db.service")
		},
	}
	type moment struct {
		phase record.MovePhase
		bad   bool
	}
	moments := []moment{
		{"preparing", false},
		{"stopping", false},
		{"starting", false},
		{"preparing", true},
		{"stopping", true},
		{"starting", true},
		{"returning", true},
		{"restoring", true},
	}
	for name, at := range sweep.Pairs(sweep.Names(events), moments) {
		t.Run(fmt.Sprint(name, "-", at.phase, "-", at.bad), func(t *testing.T) {
			fakecluster.Run(t, func(w *fakecluster.World) {
				w.Deploy(webAndDB + "StopTime=8s")
				w.SetBroken("m2", at.bad)
				w.SetBroken("m3", at.bad)
				w.Mark("m1", schedule.Draining)
				events[name](w, w.AwaitPhase(at.phase))
				time.Sleep(2 * time.Minute)
				w.Want(w.Where(web), "m.")
				w.Want(w.Where("db.service"), "m.")
			})
		})
	}
}

func TestANewDaemonStillReportsTheOldCopy(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.OK(w.Registry.SetMetadata(w.Context(), "m1", "role", "web"))
		w.Deploy(webOnM1 + "MachineMetadata=role=web\n[X-Model]\nStopTime=40s")
		w.OK(w.Registry.SetMetadata(w.Context(), "m2", "role", "web"))
		w.OK(w.Registry.SetMetadata(w.Context(), "m1", "role", "db"))
		time.Sleep(5 * time.Second)
		w.PowerOn("m1")
		time.Sleep(time.Minute)
		w.Want(w.Where(web), "m2") // noteStart has checked the order
	})
}

func TestTheRestartOfAGlobalUnitWaitsForItsUsers(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy("-- g.service --\n" + service + "Global=yes")
		_, err := w.Apply(instances("[Unit]\nRequires=g.service\n[X-Model]\nNeeds=g.service\nStopTime=30s"), deploy.PlanOptions{})
		w.OK(err)
		_, err = w.Registry.RequestRestart(w.Context(), []string{"g.service"})
		w.OK(err)
		least := 3
		for range 200 {
			time.Sleep(time.Second)
			least = min(least, len(w.Where(threeWebs[0])+w.Where(threeWebs[1])+w.Where(threeWebs[2]))/2)
		}
		w.Want(least, "2")
	})
}

func TestANewUnitDoesNotUndoAFailedDrain(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(webAndDB)
		w.SetBroken("m2", true)
		w.SetBroken("m3", true)
		w.Want(w.Client.Drain(w.Limited(), "m1"), ".*failed.*")
		time.Sleep(time.Minute)
		launchUnit(w, "s.service", service+"MachineOf=web.service")
		time.Sleep(time.Minute)
		w.Want(w.Where(web), "m1")
	})
}

func TestAGroupWithAnUnplacedUnitHasAWayBack(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(webAndDB)
		w.Mark("m1", schedule.Cordoned)
		launchUnit(w, "s.service", service+"MachineOf=web.service")
		time.Sleep(fakecluster.TTL)
		w.Want(w.Where(web), "m1")
		w.SetBroken("m2", true)
		w.SetBroken("m3", true)
		w.Mark("m1", schedule.Draining)
		time.Sleep(time.Minute)
		w.Want(w.Where(web), "m1")
	})
}

func TestAFailedReturnIsReported(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(webOnM1)
		w.OK(w.Client.Drain(w.Limited(), "m1"))
		w.SetBroken("m1", true)
		w.Want(w.Client.Undrain(w.Limited(), "m1"), "return.*failed.*")
		if w.Client.Undrain(w.Limited(), "m1") == nil && len(w.Notices()) == 0 {
			t.Error("the failed return is forgotten")
		}
	})
}

func TestATrialOnADeadMachineDoesNotPass(t *testing.T) {
	const web = "[Service]\nExecStart=/web\n[X-Fleet]\nHealthGrace=2s\n"
	cutAfterStart := func(w *fakecluster.World) {
		for w.StartsOf("web.service") < 2 || w.Where("web.service") == "" {
			time.Sleep(100 * time.Millisecond)
		}
		time.Sleep(1500 * time.Millisecond)
		w.SetCut(w.Where("web.service"), true)
	}
	for _, id := range []string{"m2", "m3"} { // at least one of them is not the leader
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.Deploy("-- web.service --\n" + web + "Prefer=hostname=m1\nRequire=hostname!=" + id)
			go cutAfterStart(w)
			w.Want(w.Client.Drain(w.Limited(), "m1"), ".*failed: .* is out of reach")
		})
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.Deploy("-- web.service --\n" + web + "MachineID=" + id)
			go cutAfterStart(w)
			w.OK(w.Registry.RollOut(w.Context(), "web.service", w.Parse(web+"Heal=no\nMachineID="+id)))
			w.Want(deploy.WaitForRollouts(w.Limited(), w.Client, []string{"web.service"}, deploy.WaitOptions{}), ".*no machine can run.*")
		})
	}
}

const manyWebs = "-- web@1.service --\n" + service + "%[1]s-- web@2.service --\n" + service + "%[1]s-- web@3.service --\n" + service + "%[1]s-- web@4.service --\n" + service + "%[1]s"

func TestLaterTrialsOverlapAndStillTakeTheReleaseBack(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.FolderName = "shop"
		w.Deploy(fmt.Sprintf(manyWebs, "Environment=V=1\n"))
		begin := time.Now()
		w.Deploy(fmt.Sprintf(manyWebs, "Environment=V=2\n"))
		took := time.Since(begin)
		w.Want(took > 2*trial.DefaultGrace && took < 4*trial.DefaultGrace, "true")

		good := hashesOfWebs(w)
		go func() { // the second instance fails when the last one has its file
			for hashesOfWebs(w)[3] == good[3] {
				time.Sleep(10 * time.Millisecond)
			}
			on := w.Where("web@2.service")
			w.Locked(func() { w.Machines[on].Set(w.Machines[on].Units["web@2.service"], "failed", "failed", "exit-code") })
		}()
		_, err := w.Apply(fakecluster.Files(fmt.Sprintf(manyWebs, "Environment=V=3\n")), deploy.PlanOptions{})
		w.Want(err, "(?s).*rollout of web@2.service failed.*")
		w.Want(slices.Equal(hashesOfWebs(w), good), "true")
	})
}

func TestTheFirstReplicaOfEachReleaseHasItsTrialAlone(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		for version := range 3 {
			folder := w.Project(fmt.Sprintf("\n  web: {image: a, restart: always, environment: {V: %d}, deploy: {replicas: 5}}\n", version))
			plan, err := deploy.NewPlan(w.Context(), w.Client, folder, deploy.PlanOptions{})
			w.OK(err)
			var starts []time.Time
			started := map[string]bool{}
			w.OK(plan.Apply(w.Context(), w.Client, deploy.WaitOptions{Report: func(e deploy.Event) {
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
				w.Want(waits, `\[true false false false\]`)
			}
		}
	})
}

func TestACrashAfterTheFirstTrialTakesTheReleaseBack(t *testing.T) {
	for _, state := range [][2]string{{"failed", "failed"}, {"activating", "auto-restart"}} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.FolderName = "shop"
			w.Deploy(fmt.Sprintf(manyWebs, "Environment=V=1\n"))
			good := hashesOfWebs(w)
			go func() { // the first instance has passed when the last one has its file
				for hashesOfWebs(w)[3] == good[3] {
					time.Sleep(10 * time.Millisecond)
				}
				on := w.Where("web@1.service")
				w.Locked(func() { w.Machines[on].Set(w.Machines[on].Units["web@1.service"], state[0], state[1], "exit-code") })
			}()
			_, err := w.Apply(fakecluster.Files(fmt.Sprintf(manyWebs, "Environment=V=2\n")), deploy.PlanOptions{})
			w.Want(err, "(?s).*web@1.service has crashed after its trial.*")
			w.Want(slices.Equal(hashesOfWebs(w), good), "true")
		})
	}
}

func TestAnApplyThatEndsEarlyNamesItsLastCause(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.FolderName = "shop"
		w.Deploy(fmt.Sprintf(manyWebs, "Environment=V=1\n"))
		folder, err := deploy.Read(fakecluster.Files(fmt.Sprintf(manyWebs, "Environment=V=2\n")))
		w.OK(err)
		plan, err := deploy.NewPlan(w.Context(), w.Client, folder, deploy.PlanOptions{Application: "shop"})
		w.OK(err)
		ctx, cancel := context.WithTimeout(w.Context(), 2*time.Second)
		defer cancel()
		err = plan.Apply(ctx, w.Client, deploy.WaitOptions{})
		w.Want(err.Error(), "context deadline exceeded; last cause: the rollout of web@.*")
	})
}

func hashesOfWebs(w *fakecluster.World) (all []unit.Hash) {
	for i := range 4 {
		u, err := w.Registry.Unit(w.Context(), fmt.Sprintf("web@%d.service", i+1))
		w.OK(err)
		all = append(all, u.Hash)
	}
	return all
}

func TestOnlyTheFirstOfSeveralInstancesHasALongRestart(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(fmt.Sprintf(manyWebs, ""))
		seconds := func(names ...string) int {
			begin := time.Now()
			w.OK(deploy.Restart(w.Limited(), w.Client, names, nil))
			w.OK(deploy.Wait(w.Limited(), w.Client, names, deploy.WaitOptions{Grace: time.Second}))
			return int(time.Since(begin).Seconds())
		}
		w.Want(seconds("web@1.service"), "2") // the model takes over a second for a stop and a start
		w.Want(seconds("web@1.service", "web@2.service"), "8")
	})
}
