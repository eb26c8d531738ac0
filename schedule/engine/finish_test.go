package engine_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

// loadedJob returns the version and the state that m1 has of the job, and the state of its timer.
func loadedJob(w *fakecluster.World) (text string) {
	w.Locked(func() {
		units := w.Machines["m1"].Units
		if u := units["job.service"]; u != nil {
			text = u.File.Value("Service", "Environment") + " " + u.Active
		}
		if u := units["job.timer"]; u != nil {
			text += ", timer " + u.Active
		}
	})
	return text
}

func TestADeployLetsARunningJobFinish(t *testing.T) {
	byTimer := func(w *fakecluster.World) { w.Elapse("job.service") }
	byHand := func(w *fakecluster.World) {
		w.OK(w.Client.SetDesiredState(w.Context(), "job.service", record.Launched))
		time.Sleep(5 * time.Second)
	}
	restart := func(w *fakecluster.World) { w.PowerOn("m1") }
	nothing := func(*fakecluster.World) {}
	next := fakecluster.Nightly("2", "")
	for name, c := range map[string]struct {
		start, meanwhile func(*fakecluster.World)
		next             string
		hasNoStateFile   bool
	}{
		"timer":              {start: byTimer, meanwhile: nothing, next: next},
		"by hand":            {start: byHand, meanwhile: nothing, next: next},
		"new timer":          {start: byTimer, meanwhile: nothing, next: strings.Replace(next, "daily", "weekly", 1)},
		"restart":            {start: byHand, meanwhile: restart, next: next},
		"restart, no file":   {start: byTimer, meanwhile: restart, next: next, hasNoStateFile: true},
		"a further deploy":   {start: byTimer, meanwhile: func(w *fakecluster.World) { w.ApplyAndTell(next, deploy.PlanOptions{}) }, next: fakecluster.Nightly("3", "")},
		"no longer a secret": {start: byTimer, meanwhile: nothing, next: next},
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.Run(t, func(w *fakecluster.World) {
				first := fakecluster.Nightly("1", "")
				if !c.hasNoStateFile {
					w.EnableDisks()
				}
				if name == "no longer a secret" {
					w.OK(w.Client.SetSecret(w.Context(), "key", []byte("x")))
					first = fakecluster.Nightly("1", "Secrets=key")
				}
				w.ApplyAndTell(first, deploy.PlanOptions{})
				c.start(w)
				w.Want(fmt.Sprint(w.ApplyAndTell(c.next, deploy.PlanOptions{})), `0s \[job.service\]`)
				c.meanwhile(w)
				w.WantJob("working running m1 1 .*")
				w.Want(loadedJob(w), "VERSION=1 activating, timer inactive")
				w.Want(w.Notices(), `\[\]`)
				w.Locked(func() { w.Machines["m1"].Units["job.service"].LastStart = time.Time{} }) // systemd forgets a job without a timer
				time.Sleep(4 * time.Minute)
				w.WantJob("waiting success m1 1 .*")
				w.Want(loadedJob(w), "VERSION=2 inactive, timer active")
				w.Elapse("job.service")
				w.Want(loadedJob(w), "VERSION=2 activating, timer active")
			})
		})
	}
}

func TestARunThatFailsAfterADeployIsReported(t *testing.T) {
	for _, isDaemonAway := range []bool{false, true} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.EnableDisks()
			w.Deploy(strings.Replace(fakecluster.Nightly("1", "[X-Model]\nFault=exit"), "5m", "40s", 1))
			w.Elapse("job.service")
			begin := time.Now()
			w.Deploy(fakecluster.Nightly("2", ""))
			if isDaemonAway {
				time.Sleep(time.Until(begin.Add(32 * time.Second)))
				w.Daemons["m1"]()
				time.Sleep(5 * time.Second)
				w.PowerOn("m1")
			}
			w.WantJob("waiting exit-code m1 1 .*")
			w.Want(loadedJob(w), "VERSION=2 inactive, timer active")
			w.Want(w.Notices(), `\[the last run of job.service has failed on m1 .exit-code.\]`)
		})
	}
}

func TestADeployDoesNotWaitForAnUnchangedJobThatAUserHasStarted(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.ApplyAndTell(fakecluster.Nightly("1", ""), deploy.PlanOptions{})
		before, err := deploy.Launch(w.Context(), w.Client, []string{"job.service"})
		w.OK(err)
		time.Sleep(5 * time.Second)
		w.Want(fmt.Sprint(w.ApplyAndTell(fakecluster.Nightly("1", ""), deploy.PlanOptions{})), `0s \[\]`)
		w.OK(deploy.ReturnToTimers(w.Context(), w.Client, before))
		w.OK(deploy.Wait(w.Context(), w.Client, []string{"job.service"}, deploy.WaitOptions{}))

		w.OK(deploy.ReturnToTimers(w.Context(), w.Client, before))
		w.WantJob("waiting success m1 1 .*")
		w.PowerOff("m1")
		w.PowerOn("m1")
		w.WantJob("waiting success m1 1 .*")
	})
}

func TestARolloutWaitsForTheJobsThatItWouldCutShort(t *testing.T) {
	db := func(version string) string {
		return "-- db.service --\n[Service]\nExecStart=/bin/db " + version + "\n"
	}
	needsDB := fakecluster.Nightly("1", "[Unit]\nRequires=db.service\n[X-Model]\nNeeds=db.service")
	for _, global := range []string{"", "[X-Fleet]\nGlobal=true\n"} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.ApplyAndTell(db("1")+global+needsDB, deploy.PlanOptions{})
			w.Elapse("job.service")
			w.Want(fmt.Sprint(w.ApplyAndTell(db("2")+global+needsDB, deploy.PlanOptions{})), `5m0s \[\]`)
			w.WantJob(`waiting success m1 \d job.service:1 .*`)
		})
	}
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableDisks()
		w.CreateJob(fakecluster.Job("5m", "Once=yes"), record.Launched)
		w.Want(fmt.Sprint(w.ApplyAndTell(fakecluster.Job("1s", "Once=yes"), deploy.PlanOptions{})), `5m0s \[\]`)
		u, err := w.Registry.Unit(w.Context(), "job.service")
		w.OK(err)
		w.Want(u.RunOf(u.Rollout.Old).Result+" "+u.RunOf(u.Rollout.New).Result, "success success")
	})
}

func TestATimerStartsAfterTheRolloutOfWhatItsJobUses(t *testing.T) {
	db := func(version string) string {
		return "-- db.service --\n[Service]\nExecStart=/bin/db " + version + "\n[X-Model]\nStopTime=25s\n"
	}
	needsDB := fakecluster.Nightly("1", "[Unit]\nRequires=db.service\n[X-Model]\nNeeds=db.service")
	for name, before := range map[string]string{"stopped": needsDB, "new": ""} {
		t.Run(name, func(t *testing.T) {
			fakecluster.Run(t, func(w *fakecluster.World) {
				w.ApplyAndTell(db("1")+before, deploy.PlanOptions{})
				if before != "" {
					w.OK(w.Client.SetDesiredState(w.Context(), "job.timer", record.Loaded))
					time.Sleep(5 * time.Second)
				}
				var duringRollout string
				time.AfterFunc(10*time.Second, func() {
					seen := loadedJob(w)
					w.Locked(func() { duringRollout = seen })
				})
				w.ApplyAndTell(db("2")+needsDB, deploy.PlanOptions{})
				w.Locked(func() { w.Want(duringRollout, "(VERSION=1 inactive(, timer inactive)?)?") })
				w.Want(loadedJob(w), "VERSION=1 inactive, timer active")
			})
		})
	}
}

func TestAPruneLetsARunningJobFinish(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		web := fakecluster.OnM1("web", "") + "\n"
		w.ApplyAndTell(web+fakecluster.Nightly("1", ""), deploy.PlanOptions{})
		w.Elapse("job.service")
		w.Want(fmt.Sprint(w.ApplyAndTell(web, deploy.PlanOptions{Prune: true})), `5m0s \[\]`)
		w.Want(loadedJob(w), "")
	})
}

func TestATimerMakesAComposeServiceAJob(t *testing.T) {
	const text = "services: {nightly: {image: a}, web: {image: b}}\n-- shop-nightly.timer --\n[Timer]\nOnCalendar=daily"
	fakecluster.Run(t, func(w *fakecluster.World) {
		plan, err := w.PlanProject(text, "--compose")
		w.OK(err)
		w.OK(plan.Apply(w.Context(), w.Client, deploy.WaitOptions{}))
		for name, want := range map[string]string{"shop-nightly.container": "true loaded", "shop-web.container": "false launched"} {
			u, err := w.Registry.Unit(w.Context(), name)
			w.OK(err)
			w.Want(fmt.Sprint(u.Profile.Job, " ", u.DesiredState), want)
		}
		w.WantProject(text, "--compose", "[] []")
	})
}

func TestARebootLetsARunningJobFinish(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(strings.Replace(fakecluster.Nightly("1", ""), "5m", "40m", 1))
		w.Elapse("job.service")
		begin := time.Now()
		guard := api.RebootGuard{Overview: w.Client.Overview}
		w.Want(guard.Admit(w.Context(), "m1", nil), "m1 runs the job job.service")
		w.OK(guard.Admit(w.Context(), "m2", nil))
		w.OK(w.Client.Drain(w.Context(), "m1"))
		w.Want(time.Since(begin).Round(5*time.Minute), "40m0s")
		w.OK(guard.Admit(w.Context(), "m1", nil))
		w.Want(w.Problems(), "")
	})
}
