package deploy_test

import (
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const needsDB = "\n[Unit]\nRequires=db.service\n[X-Model]\nNeeds=db.service\n"

// rollOutDB gives db.service a new file, and returns the ended rollout with the time that it took.
func (w *world) rollOutDB(more string) (record.Rollout, time.Duration) {
	w.Helper()
	f, err := unit.Parse(files(onM1("db", more+"\n[Service]\nEnvironment=V=2"))["db.service"].Data)
	w.ok(err)
	w.ok(w.reg.RollOut(w.Context(), "db.service", f))
	for begin := time.Now(); time.Since(begin) < time.Hour; time.Sleep(time.Second) {
		u, err := w.reg.Unit(w.Context(), "db.service")
		w.ok(err)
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
		"slow stop":           onM1("db", db+"\n[X-Model]\nStopTime=40s"),
		"withdrawn dependent": onM1("db", db) + servedWeb(1, "Ports=8080"+needsDB),
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				busy := time.Now().Add(time.Hour)
				w.enableServices(&busy)
				w.deploy(folder)
				r, took := w.rollOutDB(db)
				if r.State != record.RolloutComplete || took < 30*time.Second {
					w.Errorf("the rollout is %s after %v (%s), want it complete after over 30s", r.State, took, r.Message)
				}
			})
		})
	}
}

func TestARolloutEndsIfTheOldCopyNeverStops(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(onM1("db", "[X-Model]\nStopTime=10h"))
		r, took := w.rollOutDB("")
		w.want(r.Message, "unit is not active after 2m0s")
		w.want(took.Truncate(time.Minute), "22m0s")
	})
}

func TestAKeptUnitNeedsItsOwnGraceOnlyIfItRestarts(t *testing.T) {
	for name, c := range map[string]struct {
		folder   string
		from, to time.Duration
	}{
		"restarted":     {onM1("db", "") + onM1("app", "HealthGrace=40s"+needsDB), 40 * time.Second, 50 * time.Second},
		"keeps running": {onM1("db", "") + onM1("app", "HealthGrace=40s\nMachineOf=db.service"), 5 * time.Second, 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				w.deploy(c.folder)
				r, took := w.rollOutDB("")
				w.want(r.Stored.Keeps, ".app.service.")
				if r.State != record.RolloutComplete || took < c.from || took > c.to {
					w.Errorf("the rollout is %s after %v (%s), want it complete after %v to %v", r.State, took, r.Message, c.from, c.to)
				}
			})
		})
	}
}

func TestAFailedTrialOfAKeptUnitBringsTheOldFileBack(t *testing.T) {
	simulate(t, func(w *world) {
		app := onM1("app", "HealthGrace=40s"+needsDB)
		w.deploy(onM1("db", "") + app)
		time.AfterFunc(20*time.Second, func() {
			w.mu.Lock()
			defer w.mu.Unlock()
			m := w.machines["m1"]
			m.set(m.units["app.service"], "failed", "failed", "exit-code")
		})
		_, err := w.apply(files(onM1("db", "[Service]\nEnvironment=V=2")+app), deploy.PlanOptions{})
		w.want(err, `rollout of db.service failed: app.service worked before, but now has failed \(exit-code\).*`)
	})
}
