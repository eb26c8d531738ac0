package agent_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func drainOf(w *fakecluster.World, name string) {
	w.Helper()
	machine := w.Where(name)
	w.OK(errors.Join(w.Client.Drain(w.Context(), machine), w.Client.SetMachineState(w.Context(), machine, schedule.Open)))
}

func TestOnlyAPullChangesTheImageOfAllInstances(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		pull := func(text string) (string, error) {
			return w.Apply(fakecluster.Files(text), deploy.PlanOptions{Pull: true})
		}
		scale := func(n string) { _, err := w.Scale([]string{"web=" + n}); w.OK(err) }
		w.Deploy(fakecluster.WebTemplate)
		scale("1")
		w.Push("x", "v2")
		scale("2")
		drainOf(w, "web@1.container")
		edited := fakecluster.WebTemplate + "Label=a\n"
		w.Deploy(edited)
		w.Want(w.ImagesOf("web"), "x-v1 x-v1")

		out, err := pull(edited)
		w.Want(fmt.Sprint(out, err), "replace web@1.container\nreplace web@2.container\n<nil>")
		for _, o := range []deploy.PlanOptions{{}, {Pull: true}} {
			out, err = w.Apply(fakecluster.Files(edited), o)
			w.Want(fmt.Sprint(out, err), "<nil>")
		}
		w.Push("x", "bad")
		scale("3")
		w.Want(w.ImagesOf("web"), "x-v2 x-v2 x-v2")

		_, err = pull(edited)
		w.Want(err, "rollout of web@1.container failed.*")
		time.Sleep(time.Minute)
		w.Want(w.ImagesOf("web"), "x-v2 x-v2 x-v2")
		w.Deploy(fakecluster.WebTemplate) // this file has run with the first image
		w.Want(w.ImagesOf("web"), "x-v2 x-v2 x-v2")
		w.Want(w.Notices(), `\[\]`)
	})
}

func TestUploadedInstancesGetThePulledImage(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(fakecluster.WebTemplate)
		_, err := w.Scale([]string{"web=1"})
		w.OK(err)
		w.Push("x", "v2")
		_, err = w.Apply(fakecluster.Files(fakecluster.WebTemplate), deploy.PlanOptions{Pull: true})
		w.OK(err)
		w.Push("x", "v3")
		var names []string
		for i := range 20 {
			names = append(names, fmt.Sprintf("web@%d.container", i+2))
		}
		_, err = deploy.UploadAll(w.Context(), w.Client, names, deploy.UploadOptions{})
		w.OK(err)
		_, err = deploy.Launch(w.Context(), w.Client, names)
		w.OK(errors.Join(err, deploy.Wait(w.Context(), w.Client, names, deploy.WaitOptions{})))
		w.Want(w.ImagesOf("web"), "(x-v2 ){20}x-v2")
	})
}

func TestAnUndoAndAnEditWithPullAlwaysGetTheRightImage(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		const app = "-- app.container --\n[Container]\nImage=x\nPull=always\n"
		w.Deploy(app)
		w.Push("x", "bad")
		_, err := w.Apply(fakecluster.Files(app+"Label=a\n"), deploy.PlanOptions{})
		w.Want(err, "rollout of app.container failed.*")
		time.Sleep(time.Minute)
		w.Want(w.ImagesOf("app"), "x-v1")
		w.Push("x", "v2")
		w.Deploy(app + "Label=a\n")
		w.Want(w.ImagesOf("app"), "x-v2")
		time.Sleep(time.Hour)
		w.Locked(func() { w.IsDown = true })
		w.OK(w.UndoRollouts("app.container"))
		time.Sleep(time.Minute)
		w.Want(w.ImagesOf("app"), "x-v1")
	})
}

func TestUnitsOfAnEarlierVersionKeepWhatTheyRun(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		upgrade := func(isOld bool) {
			w.Configure = func(cfg *agent.Config) {
				m := cfg.Runner.(*fakecluster.Model)
				if m.IsOld = isOld; isOld {
					cfg.Runner = struct{ unit.Runner }{m}
				}
			}
			for _, id := range []string{"m3", "m2", "m1"} {
				w.PowerOn(id)
			}
			time.Sleep(time.Minute)
		}
		upgrade(true)
		w.Locked(func() { w.Machines["m1"].GetImage("x", "", true) })
		w.Push("x", "v2")
		const folder = fakecluster.WebTemplate + "-- all.container --\n[Container]\nImage=x\n[X-Fleet]\nGlobal=true\n"
		w.Deploy(folder)
		_, err := w.Scale([]string{"web=2"})
		w.OK(err)
		w.Push("x", "v3")
		starts := w.CountStarts()
		upgrade(false)
		if w.CountStarts() != starts {
			t.Errorf("got the starts %s, want %s", w.CountStarts(), starts)
		}
		drainOf(w, "web@1.container")
		drainOf(w, "web@2.container")
		w.Want(w.ImagesOf("web"), "x-v1 x-v2")

		w.Locked(func() { clear(w.LocalTag); delete(w.Last, "all.container") })
		w.PowerOff("m1")
		w.PowerOn("m1")
		time.Sleep(time.Minute)
		w.Want(w.ImagesOf("all"), "x-v1 x-v2 x-v2")
		_, err = w.Apply(fakecluster.Files(folder), deploy.PlanOptions{Pull: true})
		w.Want(fmt.Sprint(w.ImagesOf(""), err), "(x-v3 ?){5}<nil>")
	})
}

func TestAutoUpdatesAreRolloutsWithATrial(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy("-- app.container --\n[Container]\nImage=x\nAutoUpdate=registry\n-- db.container --\n[Container]\nImage=x\n")
		w.Push("x", "v2")
		skipToMidnight(w)
		w.Want(w.ImagesOf(""), "x-v2 x-v1")
		w.Push("x", "bad")
		skipToMidnight(w)
		w.Want(w.ImagesOf("")+fmt.Sprint(w.Notices()), "x-v2 x-v1.*app.container has its previous file.*")
		starts := w.CountStarts()
		if skipToMidnight(w); w.CountStarts() != starts {
			t.Errorf("a failed image is tried again: got the starts %s, want %s", w.CountStarts(), starts)
		}
	})
}

// skipToMidnight lets the day pass without daemons, which would take long.
func skipToMidnight(w *fakecluster.World) {
	for _, stop := range w.Daemons {
		stop()
	}
	midnight := time.Now().Truncate(24 * time.Hour).Add(24 * time.Hour)
	time.Sleep(time.Until(midnight) - time.Minute)
	for _, id := range []string{"m1", "m2", "m3"} {
		w.PowerOn(id)
	}
	time.Sleep(3 * time.Minute)
}

func TestAFailOverNeedsNoRegistry(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy("-- app.container --\n[Container]\nImage=x\n[Unit]\nRequires=db.service\n-- db.container --\n[Container]\nImage=y\n")
		w.Deploy("-- a.service --\n[Service]\nExecStart=/bin/a\n[X-Fleet]\nMachineID=m2\n") // m3 would now be the better place
		w.Deploy("-- b.service --\n[Service]\nExecStart=/bin/b\n[X-Fleet]\nMachineID=m2\n")
		w.Locked(func() { w.IsDown = true })
		w.PowerOff("m1")
		time.Sleep(2 * fakecluster.TTL)
		w.Want(w.Where("app.container")+w.Where("db.container")+w.ImagesOf("app"), "m2m2x-v1")
		time.Sleep(time.Minute)
		w.Want(w.Notices(), ".*app.container: no second machine can take it: on m3: no such image.*")
		w.Locked(func() { w.IsDown = false })
		time.Sleep(2 * time.Minute)
		w.Want(w.Notices(), `\[\]`)
	})
}

// Only a look can get an image from another machine. The start itself would ask the registry.
func TestAStartAfterAPruneWaitsForTheImage(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		const name = "app.container"
		w.Deploy("-- app.container --\n[Container]\nImage=x\n")
		w.OK(w.Client.SetDesiredState(w.Context(), name, record.Loaded))
		time.Sleep(5 * time.Second)
		machine := w.Where(name)
		w.Locked(func() {
			clear(w.Local[machine])
			w.LookTime = 10 * time.Second
		})
		w.OK(w.Client.SetDesiredState(w.Context(), name, record.Launched))
		time.Sleep(5 * time.Second)
		w.Want(w.ImagesOf("app"), "")
		time.Sleep(10 * time.Second)
		w.Want(w.ImagesOf("app"), "x-v1")
	})
}

func TestAnEditDoesNotBringTheImageOfAUnitWithTheSameFile(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		const file, edit = "[Container]\nImage=x\n", "Label=a\n"
		w.Deploy("-- a.container --\n" + file + "[X-Fleet]\nPrefer=hostname=m1\n")
		w.Push("x", "v2")
		w.Locked(func() { clear(w.LocalTag) })
		w.Deploy("-- b.container --\n" + file + edit)
		w.Deploy("-- a.container --\n" + file + edit)
		w.Want(w.ImagesOf("a.")+" "+w.ImagesOf("b."), `\[?x-v1\]? \[?x-v2\]?`)
	})
}

func TestAnApplyAfterARepairDoesNotReportTheOldLack(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		const folder = "-- web.container --\n[Container]\nImage=x\n"
		w.Locked(func() { w.IsDown, w.LookTime = true, time.Second })
		_, err := w.Apply(fakecluster.Files(folder), deploy.PlanOptions{})
		w.Want(err, "unit web.container cannot be loaded on m.: no such image")
		time.Sleep(5 * time.Minute)
		w.Locked(func() { w.IsDown = false })
		w.Deploy(folder)
		time.Sleep(5 * time.Second)
		w.Want(w.Notices(), `\[\]`)
	})
}

func TestAGroupGoesWhereItsPathsAreBeforeItsDataBindsIt(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		const folder = "-- db.container --\n[Container]\nImage=x\nVolume=rows:/rows\n[X-Model]\nData=rows\n" +
			"-- web.container --\n[Container]\nImage=x\nVolume=rows:/rows\nEnvironmentFile=/etc/web.env\n"
		w.Locked(func() { w.Paths["/etc/web.env"], w.Paths["/etc/late.env"] = "m3", "" })
		w.Deploy(folder)
		w.Want(w.Status(), "= db.container is working on m3, starts: 1\n= web.container is working on m3, starts: 1\n= data rows on m3\n")

		_, err := w.Apply(fakecluster.Files("-- late.container --\n[Container]\nImage=x\nVolume=late:/d\nEnvironmentFile=/etc/late.env\n"), deploy.PlanOptions{})
		w.Want(err, "unit late.container cannot be loaded on m.: /etc/late.env does not exist")
		w.Locked(func() { w.Paths["/etc/late.env"] = "m1" })
		time.Sleep(time.Minute)
		w.Want(w.Status(), ".*late.container is working on m1, starts: 1.*= data late on m1\n= data rows on m3\n")

		// Neither a new unit nor a new file takes a running group away.
		_, err = w.Apply(fakecluster.Files(folder+"EnvironmentFile=/etc/late.env\n"), deploy.PlanOptions{})
		w.Want(err, "rollout of web.container failed: unit cannot be loaded: /etc/late.env does not exist")
		const pair = "-- a.container --\n[Container]\nImage=x\n[X-Fleet]\nPrefer=hostname=m2\n"
		w.Deploy(pair)
		_, err = w.Apply(fakecluster.Files(pair+"-- b.container --\n[Container]\nImage=missing\n[Unit]\nRequires=a.service\n"), deploy.PlanOptions{})
		w.Want(err, "unit b.container cannot be loaded on m2: no such image")
		w.Want(w.CountStarts(), `map\[a.container:1 db.container:1 late.container:1 web.container:1\]`)
	})
}

func TestOldVersionsAndImagesGo(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		version := func(n int) string { return fmt.Sprintf("-- app.container --\n[Container]\nImage=app%d\n", n) }
		held := func() (all []string) {
			w.Locked(func() {
				for _, images := range w.Local {
					all = slices.AppendSeq(all, maps.Keys(images))
				}
			})
			return slices.Compact(slices.Sorted(slices.Values(all)))
		}
		for n := range 5 {
			w.Deploy(version(n))
		}
		time.Sleep(time.Minute)
		w.Want(fmt.Sprint(w.Count("unit"), w.Count("images")), "2 2")
		time.Sleep(20 * time.Minute)
		w.Want(held(), `\[app3-v1 app4-v1\]`)

		// A file that is stored again outlives a collection that has seen it unused.
		w.OK(w.Client.DestroyUnit(w.Context(), "app.container"))
		unused, err := w.Registry.Collect(w.Context(), nil)
		w.OK(err)
		w.Deploy(version(4))
		w.OK(w.Client.DestroyUnit(w.Context(), "app.container"))
		_, err = w.Registry.Collect(w.Context(), unused)
		w.Want(fmt.Sprint(w.Count("unit"), err), "1 <nil>")
		time.Sleep(21 * time.Minute)
		w.Want(fmt.Sprint(w.Count("unit"), w.Count("images"), w.Count("job"), held()), `0 0 0 \[\]`)
	})
}

func TestARollbackToEachKeptReleaseNeedsNoRegistry(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.FolderName = "shop"
		for n := 1; n <= 12; n++ {
			w.Deploy(fmt.Sprintf("-- app.container --\n[Container]\nImage=app%d\n", n))
		}
		time.Sleep(25 * time.Minute)
		w.Locked(func() {
			w.IsDown = true
			for machine, images := range w.Local {
				if _, ok := images["app2-v1"]; ok {
					t.Errorf("%s still has the image of the eleventh release from the end", machine)
				}
			}
		})
		for _, n := range []int{3, 7, 11} {
			plan, err := deploy.NewRollbackPlan(w.Context(), w.Client, "shop", deploy.RollbackOptions{To: n})
			w.OK(err)
			w.OK(plan.Apply(w.Context(), w.Client, deploy.WaitOptions{}))
			w.Want(w.ImagesOf("app"), fmt.Sprintf("app%d-v1", n))
		}
	})
}

func TestAContainerWorksOnlyAfterItsCheck(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		const app = fakecluster.WebTemplate + "[X-Model]\nCheck=yes\nWarmUp="
		w.Deploy(app + "20s\n")
		begin := time.Now()
		_, err := w.Scale([]string{"web=2"})
		if took := time.Since(begin); err != nil || took < 20*time.Second {
			t.Errorf("got %v after %v, want success after the first check", err, took)
		}
		_, err = w.Apply(fakecluster.Files(app+"1h\n"), deploy.PlanOptions{})
		w.Want(err, "rollout of web@1.container failed: unit has not passed its health check after 2m0s.*")
		w.Want(w.CountStarts(), ".*web@2.container:1.")
	})
}

func TestTheStatusNamesATemplateThatAnApplyHasLeftBehind(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(fakecluster.WebTemplate)
		_, err := w.Scale([]string{"web=2"})
		w.OK(err)
		folder, err := deploy.Read(fakecluster.Files(fakecluster.WebTemplate + "Label=a\n"))
		w.OK(err)
		folder.Name = "" // a release would store the template without the client
		plan, err := deploy.NewPlan(w.Context(), w.Client, folder, deploy.PlanOptions{})
		w.OK(err)
		ctx, cancel := context.WithTimeout(w.Context(), time.Second)
		defer cancel()
		w.Want(plan.Apply(ctx, w.Client, deploy.WaitOptions{}), ".*deadline.*")
		time.Sleep(time.Minute)
		w.Want(w.Notices(), ".*web@.container has an older file than its instances.*")
		w.Deploy(fakecluster.WebTemplate + "Label=a\n")
		w.Want(w.Notices(), `\[\]`)
	})
}
