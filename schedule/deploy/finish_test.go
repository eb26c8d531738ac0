package deploy_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
)

// nightly returns a job of five minutes with its timer.
func nightly(version, more string) string {
	const timer = "\n-- job.timer --\n[Timer]\nOnCalendar=daily\n[X-Model]\nLoads=job.service\n"
	return job("5m", more+"\n[Service]\nEnvironment=VERSION="+version) + timer
}

// elapse starts a job on m1 as its timer would.
func (w *world) elapse(name string) {
	w.locked(func() {
		u := w.machines["m1"].units[name]
		u.Pending = true
		u.LastStart = time.Now()
		u.machine.notify()
	})
	time.Sleep(5 * time.Second)
}

// loadedJob returns the version and the state that m1 has of the job, and the state of its timer.
func (w *world) loadedJob() (text string) {
	w.locked(func() {
		units := w.machines["m1"].units
		if u := units["job.service"]; u != nil {
			text = u.file.Value("Service", "Environment") + " " + u.Active
		}
		if u := units["job.timer"]; u != nil {
			text += ", timer " + u.Active
		}
	})
	return text
}

// applyAndTell returns how long a plan has taken, and the jobs that it has left to finish.
func (w *world) applyAndTell(text string, o deploy.PlanOptions) (took time.Duration, finishing []string) {
	w.Helper()
	folder, err := deploy.Read(files(text))
	w.ok(err)
	folder.SetName("shop")
	plan, err := deploy.NewPlan(w.Context(), w.client, folder, o)
	w.ok(err)
	ctx, cancel := context.WithTimeout(w.Context(), time.Hour)
	defer cancel()
	begin := time.Now()
	w.ok(plan.Apply(ctx, w.client, deploy.WaitOptions{Timeout: time.Minute, Report: func(e deploy.Event) {
		if e.Finishing != "" {
			finishing = append(finishing, e.Finishing)
		}
	}}))
	return time.Since(begin).Round(time.Minute), finishing
}

func TestADeployLetsARunningJobFinish(t *testing.T) {
	byTimer := func(w *world) { w.elapse("job.service") }
	byHand := func(w *world) {
		w.ok(w.client.SetDesiredState(w.Context(), "job.service", record.Launched))
		time.Sleep(5 * time.Second)
	}
	restart := func(w *world) { w.powerOn("m1") }
	nothing := func(*world) {}
	next := nightly("2", "")
	for name, c := range map[string]struct {
		start, meanwhile func(*world)
		next             string
		hasNoStateFile   bool
	}{
		"timer":              {start: byTimer, meanwhile: nothing, next: next},
		"by hand":            {start: byHand, meanwhile: nothing, next: next},
		"new timer":          {start: byTimer, meanwhile: nothing, next: strings.Replace(next, "daily", "weekly", 1)},
		"restart":            {start: byHand, meanwhile: restart, next: next},
		"restart, no file":   {start: byTimer, meanwhile: restart, next: next, hasNoStateFile: true},
		"a further deploy":   {start: byTimer, meanwhile: func(w *world) { w.applyAndTell(next, deploy.PlanOptions{}) }, next: nightly("3", "")},
		"no longer a secret": {start: byTimer, meanwhile: nothing, next: next},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				first := nightly("1", "")
				if !c.hasNoStateFile {
					w.enableDisks()
				}
				if name == "no longer a secret" {
					w.ok(w.client.SetSecret(w.Context(), "key", []byte("x")))
					first = nightly("1", "Secrets=key")
				}
				w.applyAndTell(first, deploy.PlanOptions{})
				c.start(w)
				w.want(fmt.Sprint(w.applyAndTell(c.next, deploy.PlanOptions{})), `0s \[job.service\]`)
				c.meanwhile(w)
				w.wantJob("working running m1 1 .*")
				w.want(w.loadedJob(), "VERSION=1 activating, timer inactive")
				w.want(w.notices(), `\[\]`)
				w.locked(func() { w.machines["m1"].units["job.service"].LastStart = time.Time{} }) // systemd forgets a job without a timer
				time.Sleep(4 * time.Minute)
				w.wantJob("waiting success m1 1 .*")
				w.want(w.loadedJob(), "VERSION=2 inactive, timer active")
				w.elapse("job.service")
				w.want(w.loadedJob(), "VERSION=2 activating, timer active")
			})
		})
	}
}

func TestARunThatFailsAfterADeployIsReported(t *testing.T) {
	for _, isDaemonAway := range []bool{false, true} {
		simulate(t, func(w *world) {
			w.enableDisks()
			w.deploy(strings.Replace(nightly("1", "[X-Model]\nFault=exit"), "5m", "40s", 1))
			w.elapse("job.service")
			begin := time.Now()
			w.deploy(nightly("2", ""))
			if isDaemonAway {
				time.Sleep(time.Until(begin.Add(32 * time.Second)))
				w.daemons["m1"]()
				time.Sleep(5 * time.Second)
				w.powerOn("m1")
			}
			w.wantJob("waiting exit-code m1 1 .*")
			w.want(w.loadedJob(), "VERSION=2 inactive, timer active")
			w.want(w.notices(), `\[the last run of job.service has failed on m1 .exit-code.\]`)
		})
	}
}

func TestADeployDoesNotWaitForAnUnchangedJobThatAUserHasStarted(t *testing.T) {
	simulate(t, func(w *world) {
		w.applyAndTell(nightly("1", ""), deploy.PlanOptions{})
		before, err := deploy.Launch(w.Context(), w.client, []string{"job.service"})
		w.ok(err)
		time.Sleep(5 * time.Second)
		w.want(fmt.Sprint(w.applyAndTell(nightly("1", ""), deploy.PlanOptions{})), `0s \[\]`)
		w.ok(deploy.ReturnToTimers(w.Context(), w.client, before))
		w.ok(deploy.Wait(w.Context(), w.client, []string{"job.service"}, deploy.WaitOptions{}))

		w.ok(deploy.ReturnToTimers(w.Context(), w.client, before))
		w.wantJob("waiting success m1 1 .*")
		w.powerOff("m1")
		w.powerOn("m1")
		w.wantJob("waiting success m1 1 .*")
	})
}

func TestARolloutWaitsForTheJobsThatItWouldCutShort(t *testing.T) {
	db := func(version string) string {
		return "-- db.service --\n[Service]\nExecStart=/bin/db " + version + "\n"
	}
	needsDB := nightly("1", "[Unit]\nRequires=db.service\n[X-Model]\nNeeds=db.service")
	for _, global := range []string{"", "[X-Fleet]\nGlobal=true\n"} {
		simulate(t, func(w *world) {
			w.applyAndTell(db("1")+global+needsDB, deploy.PlanOptions{})
			w.elapse("job.service")
			w.want(fmt.Sprint(w.applyAndTell(db("2")+global+needsDB, deploy.PlanOptions{})), `5m0s \[\]`)
			w.wantJob(`waiting success m1 \d job.service:1 .*`)
		})
	}
	simulate(t, func(w *world) {
		w.enableDisks()
		w.createJob(job("5m", "Once=yes"), record.Launched)
		w.want(fmt.Sprint(w.applyAndTell(job("1s", "Once=yes"), deploy.PlanOptions{})), `5m0s \[\]`)
		u, err := w.reg.Unit(w.Context(), "job.service")
		w.ok(err)
		w.want(u.RunOf(u.Rollout.Old).Result+" "+u.RunOf(u.Rollout.New).Result, "success success")
	})
}

func TestATimerStartsAfterTheRolloutOfWhatItsJobUses(t *testing.T) {
	db := func(version string) string {
		return "-- db.service --\n[Service]\nExecStart=/bin/db " + version + "\n[X-Model]\nStopTime=25s\n"
	}
	needsDB := nightly("1", "[Unit]\nRequires=db.service\n[X-Model]\nNeeds=db.service")
	for name, before := range map[string]string{"stopped": needsDB, "new": ""} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				w.applyAndTell(db("1")+before, deploy.PlanOptions{})
				if before != "" {
					w.ok(w.client.SetDesiredState(w.Context(), "job.timer", record.Loaded))
					time.Sleep(5 * time.Second)
				}
				var duringRollout string
				time.AfterFunc(10*time.Second, func() {
					seen := w.loadedJob()
					w.locked(func() { duringRollout = seen })
				})
				w.applyAndTell(db("2")+needsDB, deploy.PlanOptions{})
				w.locked(func() { w.want(duringRollout, "(VERSION=1 inactive(, timer inactive)?)?") })
				w.want(w.loadedJob(), "VERSION=1 inactive, timer active")
			})
		})
	}
}

func TestAPruneLetsARunningJobFinish(t *testing.T) {
	simulate(t, func(w *world) {
		web := onM1("web", "") + "\n"
		w.applyAndTell(web+nightly("1", ""), deploy.PlanOptions{})
		w.elapse("job.service")
		w.want(fmt.Sprint(w.applyAndTell(web, deploy.PlanOptions{Prune: true})), `5m0s \[\]`)
		w.want(w.loadedJob(), "")
	})
}

func TestATimerMakesAComposeServiceAJob(t *testing.T) {
	const text = "services: {nightly: {image: a}, web: {image: b}}\n-- shop-nightly.timer --\n[Timer]\nOnCalendar=daily"
	simulate(t, func(w *world) {
		plan, err := w.planProject(text, "--compose")
		w.ok(err)
		w.ok(plan.Apply(w.Context(), w.client, deploy.WaitOptions{}))
		for name, want := range map[string]string{"shop-nightly.container": "true loaded", "shop-web.container": "false launched"} {
			u, err := w.reg.Unit(w.Context(), name)
			w.ok(err)
			w.want(fmt.Sprint(u.Profile.Job, " ", u.DesiredState), want)
		}
		w.wantProject(text, "--compose", "[] []")
	})
}

func TestARebootLetsARunningJobFinish(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(strings.Replace(nightly("1", ""), "5m", "40m", 1))
		w.elapse("job.service")
		begin := time.Now()
		guard := api.RebootGuard{Overview: w.client.Overview}
		w.want(guard.Admit(w.Context(), "m1", nil), "m1 runs the job job.service")
		w.ok(guard.Admit(w.Context(), "m2", nil))
		w.ok(w.client.Drain(w.Context(), "m1"))
		w.want(time.Since(begin).Round(5*time.Minute), "40m0s")
		w.ok(guard.Admit(w.Context(), "m1", nil))
		w.want(w.problems(), "")
	})
}
