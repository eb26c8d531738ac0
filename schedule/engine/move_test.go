package engine_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/unit"
)

const webOnM1 = "-- web.service --\n[Service]\nExecStart=/web\n[X-Fleet]\nPrefer=hostname=m1\n"

func TestAUnitThatFailsOnOneMachineHealsOnAnother(t *testing.T) {
	for more, want := range map[string]string{
		"": "m[23]", "Heal=no": "", "Movable=no": "", "Pin=first": "", "[Service]\nStateDirectory=web": "", "[Service]\nReadWritePaths=/srv": "",
		"[Unit]\nRequires=job.service\n-- job.service --\n[Service]\nType=oneshot\n[X-Fleet]\nPrefer=hostname=m1": "",
	} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.Log(more)
			w.EnableHealing()
			w.Deploy(webOnM1 + more)
			w.Want(w.Where("web.service"), "m1")
			w.SetBroken("m1", true)
			time.Sleep(time.Minute)
			if w.Want(w.Where("web.service"), want); want != "" {
				w.Want(w.Notices(), ".web.service kept failing on m1, and was moved to m..")
			}
			w.SetBroken("m1", false)
			time.Sleep(5 * time.Minute)
			w.Want(w.Where("web.service") == "", fmt.Sprint(more == "Heal=no"))
		})
	}
}

func TestAUnitThatFailsEverywhereSlowsDownAndIsReported(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{"exit", "loop", "reject"} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.EnableHealing()
			_, err := w.Apply(fakecluster.Files(webOnM1+"[X-Model]\nFault="+fault), deploy.PlanOptions{})
			w.Want(err, "unit web.service .*")
			time.Sleep(time.Minute)
			visited, last, moves := map[string]bool{}, "", 0
			for range 600 {
				time.Sleep(3 * time.Second)
				u, err := w.Registry.Unit(w.Context(), "web.service")
				if w.OK(err); u.Machine != last {
					visited[u.Machine], last, moves = true, u.Machine, moves+1
				}
			}
			if len(visited) != 3 || moves > 7 {
				w.Errorf("%s: %d moves in half an hour, to %v; want at most 7, to all machines", fault, moves, visited)
			}
			w.Want(w.Notices(), ".web.service keeps failing, and is retried less and less often: it has failed on each machine.*")
		})
	}
}

func TestAFrozenUnitIsRestarted(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableHealing()
		w.Deploy(webOnM1 + "[X-Model]\nCheck=yes")
		w.Mu.Lock()
		w.Machines["m1"].Units["web.service"].Frozen = true
		w.Mu.Unlock()
		time.Sleep(30 * time.Second)
		w.Want(w.Where("web.service"), "m1")
		time.Sleep(10 * time.Minute)
		w.Want(w.CountStarts(), "map.web.service:2.")
	})
}

func TestADrainThatBreaksAUnitReturnsItAndFails(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(webOnM1 + "[X-Model]\nStopTime=8s")
		w.SetBroken("m2", true)
		w.SetBroken("m3", true)
		var tried []string
		for range 2 {
			err := w.Client.Drain(w.Context(), "m1")
			w.Want(err, "drain of web.service from m1 to m.: failed: web.service has failed .exit-code. on m.")
			w.Want(w.Where("web.service"), "m1")
			tried = append(tried, fmt.Sprint(err))
		}
		w.Want(tried[0] != tried[1], "true")
		time.Sleep(10 * time.Minute)
		w.Want(w.CountStarts(), "map.web.service:5.")
		w.Want(w.Notices(), ".web.service stays on m1: .*")
	})
}

func TestANewRuleStopsTheOldCopyFirst(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.OK(w.Registry.SetMetadata(w.Context(), "m1", "role", "web"))
		w.Deploy("-- web.service --\n[Service]\nExecStart=/web\n[X-Model]\nStopTime=40s\n[X-Fleet]\nMachineMetadata=role=web")
		w.OK(errors.Join(w.Registry.SetMetadata(w.Context(), "m2", "role", "web"), w.Registry.SetMetadata(w.Context(), "m1", "role", "db")))
		time.Sleep(time.Minute)
		w.Want(w.Where("web.service"), "m2") // noteStart has checked the order
	})
}

func TestNothingStopsForAMissingImageOrSecret(t *testing.T) {
	for _, global := range []string{"", "Global=yes"} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			web := "[X-Fleet]\n" + global + "\n[Container]\nImage="
			w.Deploy("-- web.container --\n" + web + "x")
			before := w.CountStarts()
			for change, want := range map[string]string{"missing": "no such image", "x\n[X-Fleet]\nSecrets=typo": "secrets are disabled"} {
				f, err := unit.Parse([]byte(web + change))
				w.OK(errors.Join(err, w.Registry.RollOut(w.Context(), "web.container", f)))
				w.Want(deploy.WaitForRollouts(w.Context(), w.Client, []string{"web.container"}, deploy.WaitOptions{}), ".*"+want+".*")
			}
			time.Sleep(time.Minute)
			w.Want(w.CountStarts(), regexp.QuoteMeta(before))
		})
	}
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy("-- web.container --\n[Container]\nImage=x")
		time.Sleep(time.Minute)
		w.Locked(func() { // someone has removed the image from the standby
			w.IsDown = true
			for _, images := range w.Local {
				clear(images)
			}
		})
		w.Want(w.Client.Drain(w.Context(), w.Where("web.container")), ".*failed: web.container cannot be prepared: no such image")
		w.Want(w.CountStarts(), "map.web.container:1.")
	})
}

// instances returns a folder with a template, and one instance for each machine.
func instances(more string) fstest.MapFS {
	dir := fakecluster.Files("-- web@.service --\n[Service]\nExecStart=/web\n[X-Fleet]\nPorts=80\n" + more)
	for _, name := range threeWebs {
		dir[name] = &fstest.MapFile{Mode: fs.ModeSymlink, Data: []byte("web@.service")}
	}
	return dir
}

var threeWebs = []string{"web@1.service", "web@2.service", "web@3.service"}

func TestARestartGoesOneByOneWithoutItsClient(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		_, err := w.Apply(instances(""), deploy.PlanOptions{})
		w.OK(err)
		w.Deploy("-- all.service --\n[Service]\nExecStart=/all\n[X-Fleet]\nGlobal=yes")
		ctx, hangUp := context.WithTimeout(w.Context(), time.Second)
		defer hangUp()
		names := append([]string{"all.service"}, threeWebs...)
		w.Want(w.Client.Restart(ctx, names, nil), ".*deadline exceeded")
		for range 600 {
			time.Sleep(100 * time.Millisecond)
			working := 0
			for _, name := range names {
				working += len(strings.Fields(w.Where(name)))
			}
			w.Want(working, "5|6")
		}
		w.Want(w.CountStarts(), "map.all.service:6 web@1.service:2 web@2.service:2 web@3.service:2.")

		first := w.Where("web@1.service")
		time.AfterFunc(2*time.Second, func() { w.SetBroken(first, true) })
		w.Want(w.Client.Restart(w.Context(), threeWebs, nil), ".*web@1.service has failed.*web@3.service on m.: cancelled.*")
		w.Want(w.CountStarts(), ".* web@1.service:3 web@2.service:2 web@3.service:2.")
	})
}

func TestARolloutWorksWhileAMachineIsDown(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		_, err := w.Apply(instances(""), deploy.PlanOptions{})
		w.OK(err)
		lost := w.Where("web@1.service")
		w.PowerOff(lost)
		time.Sleep(3 * fakecluster.TTL)
		versions := func() (all string) {
			units, err := w.Registry.Units(w.Context())
			w.OK(err)
			for _, u := range units {
				all += cmp.Or(u.File.Value("X-Model", "Version"), "1")
			}
			return all
		}
		_, err = w.Apply(instances("[X-Model]\nVersion=2\nFault=exit"), deploy.PlanOptions{})
		w.Want(err, "rollout of web@2.service failed.*")
		time.Sleep(fakecluster.TTL)
		w.Want(versions(), "1111")
		w.Want(w.Notices(), ".web@2.service has its previous file: .*")

		_, err = w.Apply(instances("[X-Model]\nVersion=3"), deploy.PlanOptions{})
		w.Want(err, "unit web@1.service cannot be placed.*")
		w.Want(versions(), "3333")
		w.PowerOn(lost)
		time.Sleep(fakecluster.TTL)
		w.Want(w.Where("web@1.service"), lost)
	})
}

func TestARolloutThatCannotMoveAPinnedUnitFails(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(webOnM1 + "Pin=first")
		_, err := w.Apply(fakecluster.Files(webOnM1+"Pin=first\nMachineID=m2"), deploy.PlanOptions{})
		w.Want(err, ".*binds the unit to m1, but it has MachineID=m2.*")
		w.Want(w.CountStarts(), "map.web.service:1.")
	})
}

func TestADrainSaysThatItsMachineHasDied(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(webOnM1)
		w.PowerOff("m1")
		defer w.PowerOn("m1")
		w.OK(w.Client.SetMachineState(w.Context(), "m1", schedule.Draining))
		time.Sleep(2 * fakecluster.TTL)
		_, err := w.Client.WaitForDrain(w.Limited(), "m1", api.Status{})
		w.Want(err, "machine m1 is down; .*: fleetctl uncordon m1")
	})
}
