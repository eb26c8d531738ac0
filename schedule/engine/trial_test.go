package engine_test

import (
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const needsDB = "\n[Unit]\nRequires=db.service\n[X-Model]\nNeeds=db.service\n"

// rollOutDB gives db.service a new file, and returns the ended rollout with the time that it took.
func rollOutDB(w *fakecluster.World, more string) (record.Rollout, time.Duration) {
	w.Helper()
	f, err := unit.Parse(fakecluster.Files(fakecluster.OnM1("db", more+"\n[Service]\nEnvironment=V=2"))["db.service"].Data)
	w.OK(err)
	w.OK(w.Registry.RollOut(w.Context(), "db.service", f))
	for begin := time.Now(); time.Since(begin) < time.Hour; time.Sleep(time.Second) {
		u, err := w.Registry.Unit(w.Context(), "db.service")
		w.OK(err)
		if !u.RollingOut() {
			return *u.Rollout, time.Since(begin)
		}
	}
	w.Fatal("the rollout has not ended after an hour")
	return record.Rollout{}, 0
}

func TestHealthTimeoutBeginsWhenTheOldCopyHasStopped(t *testing.T) {
	const db = "HealthTimeout=10s"
	for name, folder := range map[string]string{
		"slow stop":           fakecluster.OnM1("db", db+"\n[X-Model]\nStopTime=40s"),
		"withdrawn dependent": fakecluster.OnM1("db", db) + fakecluster.ServedWeb(1, "Ports=8080"+needsDB),
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.Run(t, func(w *fakecluster.World) {
				busy := time.Now().Add(time.Hour)
				w.EnableServices(&busy)
				w.Deploy(folder)
				r, took := rollOutDB(w, db)
				if r.State != record.RolloutComplete || took < 30*time.Second {
					w.Errorf("the rollout is %s after %v (%s), want it complete after over 30s", r.State, took, r.Message)
				}
			})
		})
	}
}

func TestARolloutEndsIfTheOldCopyNeverStops(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(fakecluster.OnM1("db", "[X-Model]\nStopTime=10h"))
		r, took := rollOutDB(w, "")
		w.Want(r.Message, "unit is not active after 2m0s")
		w.Want(took.Truncate(time.Minute), "22m0s")
	})
}

func TestAKeptUnitNeedsItsOwnGraceOnlyIfItRestarts(t *testing.T) {
	for name, c := range map[string]struct {
		folder   string
		from, to time.Duration
	}{
		"restarted":     {fakecluster.OnM1("db", "") + fakecluster.OnM1("app", "HealthGrace=40s"+needsDB), 40 * time.Second, 50 * time.Second},
		"keeps running": {fakecluster.OnM1("db", "") + fakecluster.OnM1("app", "HealthGrace=40s\nMachineOf=db.service"), 5 * time.Second, 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.Run(t, func(w *fakecluster.World) {
				w.Deploy(c.folder)
				r, took := rollOutDB(w, "")
				w.Want(r.Stored.Keeps, ".app.service.")
				if r.State != record.RolloutComplete || took < c.from || took > c.to {
					w.Errorf("the rollout is %s after %v (%s), want it complete after %v to %v", r.State, took, r.Message, c.from, c.to)
				}
			})
		})
	}
}

func TestAFailedTrialOfAKeptUnitBringsTheOldFileBack(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		app := fakecluster.OnM1("app", "HealthGrace=40s"+needsDB)
		w.Deploy(fakecluster.OnM1("db", "") + app)
		time.AfterFunc(20*time.Second, func() {
			w.Mu.Lock()
			defer w.Mu.Unlock()
			m := w.Machines["m1"]
			m.Set(m.Units["app.service"], "failed", "failed", "exit-code")
		})
		_, err := w.Apply(fakecluster.Files(fakecluster.OnM1("db", "[Service]\nEnvironment=V=2")+app), deploy.PlanOptions{})
		w.Want(err, `rollout of db.service failed: app.service worked before, but now has failed \(exit-code\).*`)
	})
}
