package deploy_test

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
	"github.com/strakeproject/strake/unit"
)

func (w *world) enableHealing() {
	w.heals = true
	for _, id := range []string{"m1", "m2", "m3"} {
		w.powerOn(id)
	}
	time.Sleep(time.Second)
}

func (w *world) setBroken(machine string, broken bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.broken[machine] = broken
}

func (w *world) deploy(text string) {
	w.Helper()
	_, err := w.apply(files(text), deploy.PlanOptions{})
	w.ok(err)
}

// want matches a value with a regular expression.
func (w *world) want(got any, pattern string) {
	w.Helper()
	if err, ok := got.(error); ok {
		got = printed(w.T, err)
	}
	if !regexp.MustCompile("(?s)^(" + pattern + ")$").MatchString(fmt.Sprint(got)) {
		w.Errorf("got %q, want a match of %q", fmt.Sprint(got), pattern)
	}
}

func (w *world) notices() (all []string) {
	o, err := w.reg.Overview(w.Context())
	w.ok(err)
	for _, n := range o.Notices {
		all = append(all, n.Message())
	}
	return all
}

const webOnM1 = "-- web.service --\n[Service]\nExecStart=/web\n[X-Fleet]\nPrefer=hostname=m1\n"

func TestAUnitThatFailsOnOneMachineHealsOnAnother(t *testing.T) {
	for more, want := range map[string]string{
		"": "m[23]", "Heal=no": "", "Movable=no": "", "Pin=first": "", "[Service]\nStateDirectory=web": "", "[Service]\nReadWritePaths=/srv": "",
		"[Unit]\nRequires=job.service\n-- job.service --\n[Service]\nType=oneshot\n[X-Fleet]\nPrefer=hostname=m1": "",
	} {
		simulate(t, func(w *world) {
			w.Log(more)
			w.enableHealing()
			w.deploy(webOnM1 + more)
			w.want(w.where("web.service"), "m1")
			w.setBroken("m1", true)
			time.Sleep(time.Minute)
			if w.want(w.where("web.service"), want); want != "" {
				w.want(w.notices(), ".web.service kept failing on m1, and was moved to m..")
			}
			w.setBroken("m1", false)
			time.Sleep(5 * time.Minute)
			w.want(w.where("web.service") == "", fmt.Sprint(more == "Heal=no"))
		})
	}
}

func TestAUnitThatFailsEverywhereSlowsDownAndIsReported(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{"exit", "loop", "reject"} {
		simulate(t, func(w *world) {
			w.enableHealing()
			_, err := w.apply(files(webOnM1+"[X-Model]\nFault="+fault), deploy.PlanOptions{})
			w.want(err, "unit web.service .*")
			time.Sleep(time.Minute)
			visited, last, moves := map[string]bool{}, "", 0
			for range 600 {
				time.Sleep(3 * time.Second)
				u, err := w.reg.Unit(w.Context(), "web.service")
				if w.ok(err); u.Machine != last {
					visited[u.Machine], last, moves = true, u.Machine, moves+1
				}
			}
			if len(visited) != 3 || moves > 7 {
				w.Errorf("%s: %d moves in half an hour, to %v; want at most 7, to all machines", fault, moves, visited)
			}
			w.want(w.notices(), ".web.service keeps failing, and is retried less and less often: it has failed on each machine.*")
		})
	}
}

func TestAFrozenUnitIsRestarted(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableHealing()
		w.deploy(webOnM1 + "[X-Model]\nCheck=yes")
		w.mu.Lock()
		w.machines["m1"].units["web.service"].frozen = true
		w.mu.Unlock()
		time.Sleep(30 * time.Second)
		w.want(w.where("web.service"), "m1")
		time.Sleep(10 * time.Minute)
		w.want(w.countStarts(), "map.web.service:2.")
	})
}

func TestADrainThatBreaksAUnitReturnsItAndFails(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(webOnM1 + "[X-Model]\nStopTime=8s")
		w.setBroken("m2", true)
		w.setBroken("m3", true)
		var tried []string
		for range 2 {
			err := w.client.Drain(w.Context(), "m1")
			w.want(err, "drain of web.service from m1 to m.: failed: web.service has failed .exit-code. on m.")
			w.want(w.where("web.service"), "m1")
			tried = append(tried, fmt.Sprint(err))
		}
		w.want(tried[0] != tried[1], "true")
		time.Sleep(10 * time.Minute)
		w.want(w.countStarts(), "map.web.service:5.")
		w.want(w.notices(), ".web.service stays on m1: .*")
	})
}

func TestANewRuleStopsTheOldCopyFirst(t *testing.T) {
	simulate(t, func(w *world) {
		w.ok(w.reg.SetMetadata(w.Context(), "m1", "role", "web"))
		w.deploy("-- web.service --\n[Service]\nExecStart=/web\n[X-Model]\nStopTime=40s\n[X-Fleet]\nMachineMetadata=role=web")
		w.ok(errors.Join(w.reg.SetMetadata(w.Context(), "m2", "role", "web"), w.reg.SetMetadata(w.Context(), "m1", "role", "db")))
		time.Sleep(time.Minute)
		w.want(w.where("web.service"), "m2") // noteStart has checked the order
	})
}

func TestNothingStopsForAMissingImageOrSecret(t *testing.T) {
	for _, global := range []string{"", "Global=yes"} {
		simulate(t, func(w *world) {
			web := "[X-Fleet]\n" + global + "\n[Container]\nImage="
			w.deploy("-- web.container --\n" + web + "x")
			before := w.countStarts()
			for change, want := range map[string]string{"missing": "no such image", "x\n[X-Fleet]\nSecrets=typo": "secrets are disabled"} {
				f, err := unit.Parse([]byte(web + change))
				w.ok(errors.Join(err, w.reg.RollOut(w.Context(), "web.container", f)))
				w.want(deploy.WaitForRollouts(w.Context(), w.client, []string{"web.container"}, deploy.WaitOptions{}), ".*"+want+".*")
			}
			time.Sleep(time.Minute)
			w.want(w.countStarts(), regexp.QuoteMeta(before))
		})
	}
	simulate(t, func(w *world) {
		w.deploy("-- web.container --\n[Container]\nImage=x")
		time.Sleep(time.Minute)
		w.locked(func() { // someone has removed the image from the standby
			w.isDown = true
			for _, images := range w.local {
				clear(images)
			}
		})
		w.want(w.client.Drain(w.Context(), w.where("web.container")), ".*failed: web.container cannot be prepared: no such image")
		w.want(w.countStarts(), "map.web.container:1.")
	})
}

// instances returns a folder with a template, and one instance for each machine.
func instances(more string) fstest.MapFS {
	dir := files("-- web@.service --\n[Service]\nExecStart=/web\n[X-Fleet]\nPorts=80\n" + more)
	for _, name := range threeWebs {
		dir[name] = &fstest.MapFile{Mode: fs.ModeSymlink, Data: []byte("web@.service")}
	}
	return dir
}

var threeWebs = []string{"web@1.service", "web@2.service", "web@3.service"}

func TestARestartGoesOneByOneWithoutItsClient(t *testing.T) {
	simulate(t, func(w *world) {
		_, err := w.apply(instances(""), deploy.PlanOptions{})
		w.ok(err)
		w.deploy("-- all.service --\n[Service]\nExecStart=/all\n[X-Fleet]\nGlobal=yes")
		ctx, hangUp := context.WithTimeout(w.Context(), time.Second)
		defer hangUp()
		names := append([]string{"all.service"}, threeWebs...)
		w.want(w.client.Restart(ctx, names, nil), ".*deadline exceeded")
		for range 600 {
			time.Sleep(100 * time.Millisecond)
			working := 0
			for _, name := range names {
				working += len(strings.Fields(w.where(name)))
			}
			w.want(working, "5|6")
		}
		w.want(w.countStarts(), "map.all.service:6 web@1.service:2 web@2.service:2 web@3.service:2.")

		first := w.where("web@1.service")
		time.AfterFunc(2*time.Second, func() { w.setBroken(first, true) })
		w.want(w.client.Restart(w.Context(), threeWebs, nil), ".*web@1.service has failed.*web@3.service on m.: cancelled.*")
		w.want(w.countStarts(), ".* web@1.service:3 web@2.service:2 web@3.service:2.")
	})
}

func TestARolloutWorksWhileAMachineIsDown(t *testing.T) {
	simulate(t, func(w *world) {
		_, err := w.apply(instances(""), deploy.PlanOptions{})
		w.ok(err)
		lost := w.where("web@1.service")
		w.powerOff(lost)
		time.Sleep(3 * ttl)
		versions := func() (all string) {
			units, err := w.reg.Units(w.Context())
			w.ok(err)
			for _, u := range units {
				all += cmp.Or(u.File.Value("X-Model", "Version"), "1")
			}
			return all
		}
		_, err = w.apply(instances("[X-Model]\nVersion=2\nFault=exit"), deploy.PlanOptions{})
		w.want(err, "rollout of web@2.service failed.*")
		time.Sleep(ttl)
		w.want(versions(), "1111")
		w.want(w.notices(), ".web@2.service has its previous file: .*")

		_, err = w.apply(instances("[X-Model]\nVersion=3"), deploy.PlanOptions{})
		w.want(err, "unit web@1.service cannot be placed.*")
		w.want(versions(), "3333")
		w.powerOn(lost)
		time.Sleep(ttl)
		w.want(w.where("web@1.service"), lost)
	})
}

func TestARolloutThatCannotMoveAPinnedUnitFails(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(webOnM1 + "Pin=first")
		_, err := w.apply(files(webOnM1+"Pin=first\nMachineID=m2"), deploy.PlanOptions{})
		w.want(err, ".*binds the unit to m1, but it has MachineID=m2.*")
		w.want(w.countStarts(), "map.web.service:1.")
	})
}

func TestADrainSaysThatItsMachineHasDied(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(webOnM1)
		w.powerOff("m1")
		defer w.powerOn("m1")
		w.ok(w.client.SetMachineState(w.Context(), "m1", schedule.Draining))
		time.Sleep(2 * ttl)
		_, err := w.client.WaitForDrain(w.limited(), "m1", api.Status{})
		w.want(err, "machine m1 is down; .*: fleetctl uncordon m1")
	})
}
