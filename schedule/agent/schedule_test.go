package agent_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

// scheduled returns a project with a database and the service nightly.
func scheduled(keys string) string {
	return "services: {db: {image: db}, nightly: {image: job, " + keys + "}}"
}

const atThree = "x-fleet: {Schedule: '0 3 * * *'}"

func TestEachProjectOfAFolderGetsItsOwnTimer(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		for _, name := range []string{"prod", "staging"} {
			w.WantProject(scheduled(atThree), "--name="+name, fmt.Sprintf("[] [load %s-nightly.container start %[1]s-db.container start %[1]s-nightly.timer]", name))
		}
		w.WantProject(scheduled(atThree), "--name=prod", "[] []")
		w.Locked(func() { w.Want(w.Starts["prod-nightly.container"], "0") })
		status, err := w.Client.Status(w.Context())
		w.OK(err)
		w.Want(status.Units["prod-nightly.container"].NextRun.Timer, "prod-nightly.timer")
	})
}

func TestAScheduleEndsWithoutPrune(t *testing.T) {
	for text, want := range map[string]string{
		scheduled("restart: always"):                 "[] [start shop-nightly.container destroy shop-nightly.timer]",
		"services: {db: {image: db}}":                "[] [destroy shop-nightly.container destroy shop-nightly.timer]",
		scheduled(atThree + ", scale: 0"):            "[] [destroy shop-nightly.container destroy shop-nightly.timer]",
		scheduled(atThree + ", profiles: [nightly]"): "[] []",
	} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.WantProject(scheduled(atThree), "", "[] [load shop-nightly.container start shop-db.container start shop-nightly.timer]")
			w.WantProject(text, "", want)
		})
	}
}

func TestATimerWaitsForTheServicesOfItsJob(t *testing.T) {
	const services = `
  migrate: {image: migrate, labels: [model.RunTime=1m]}
  nightly: {image: job, depends_on: {migrate: {condition: service_completed_successfully}}, ` + atThree + `}`
	fakecluster.Run(t, func(w *fakecluster.World) {
		plan, err := deploy.NewPlan(w.Context(), w.Client, w.Project(services), deploy.PlanOptions{})
		w.OK(err)
		done := make(chan error)
		go func() { done <- plan.Apply(w.Context(), w.Client, deploy.WaitOptions{}) }()
		time.Sleep(30 * time.Second)
		w.Locked(func() { w.Want(w.Starts["shop-nightly.timer"], "0") })
		w.OK(<-done)
		w.Locked(func() { w.Want(w.Starts["shop-nightly.timer"], "1") })
	})
}

func TestOnlyANewScheduleForgetsTheLastTimeOfItsTimer(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		disks := w.TempDir()
		w.Configure = func(cfg *agent.Config) { cfg.Host.TimersDir = filepath.Join(disks, cfg.Machine.ID) }
		for _, id := range []string{"m1", "m2", "m3"} {
			w.PowerOn(id)
		}
		stamp := func() time.Time {
			time.Sleep(time.Minute)
			info, err := os.Stat(filepath.Join(disks, w.Where("shop-nightly.timer"), "stamp-shop-nightly.timer"))
			w.OK(err)
			return info.ModTime()
		}
		w.WantProject(scheduled(atThree), "", "[] [load shop-nightly.container start shop-db.container start shop-nightly.timer]")
		first := stamp()
		timer, err := w.Registry.Unit(w.Context(), "shop-nightly.timer")
		w.OK(err)
		w.Want(timer.LastRun().Due.Format("15:04 MST"), "03:00 UTC")

		w.OK(w.Client.Drain(w.Context(), timer.Machine))
		if got := stamp(); !got.Equal(first) {
			w.Errorf("after a move, got the stamp %v, want %v", got, first)
		}
		changed := time.Now()
		w.WantProject(scheduled("x-fleet: {Schedule: '04:00'}"), "", "[] [load shop-nightly.container replace shop-nightly.timer]")
		if got := stamp(); got.Before(changed) {
			w.Errorf("got the stamp %v for the schedule from %v", got, changed)
		}
	})
}

func TestASingleFileCannotGetASchedule(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		daily := fakecluster.Job("1s", "Schedule=daily")
		read := func(text string) error {
			_, _, err := deploy.ReadUnit(w.Context(), w.Client, fakecluster.Files(text), "job.service")
			return err
		}
		const refusal = `job.service: line \d+: Schedule needs a timer, .*`
		w.Want(read(daily), refusal)
		w.Deploy(daily)
		w.OK(read(daily))
		w.Want(read(fakecluster.Job("1s", "Schedule=hourly")), refusal)
		u, err := w.Registry.Unit(w.Context(), "job.service")
		w.OK(err)
		w.Want(u.DesiredState, string(record.Loaded))
	})
}

func TestARunByHandDoesNotFailTheDeployOfOtherServices(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		project := func(version int) string {
			return fmt.Sprintf("\n  db: {image: db, restart: always, labels: {v: %d}}\n  nightly: {image: job, labels: [model.RunTime=1m], %s}", version, atThree)
		}
		w.Want(w.Up(project(1)), "<nil>")
		time.AfterFunc(2*time.Second, func() { w.OK(w.Registry.SetDesiredState(w.Context(), "shop-nightly.container", record.Launched)) })
		w.Want(w.Up(project(2)), "<nil>")
		w.Want(w.StartsOf("shop-nightly.container"), "1")
	})
}
