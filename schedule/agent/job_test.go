package agent_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestTheLastRunOfAJobIsInTheStore(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.CreateJob(fakecluster.Job("90s", ""), record.Launched)
		w.WantJob("working running m1 1")
		w.WantJob("finished success m1 1")
		w.SetBroken("m2", true)
		w.SetBroken("m3", true)
		w.PowerOff("m1")
		w.WantJob("working running m[23] 2")
		w.WantJob("failing exit-code m[23] 2")
	})
}

func TestATerminatedJobHasSucceededOnlyIfItsFileSaysSo(t *testing.T) {
	for more, want := range map[string]string{"": "interrupted", "[Service]\nSuccessExitStatus=143": "success"} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.CreateJob(fakecluster.Job("1h", more), record.Launched)
			w.Mu.Lock()
			m := w.Machines["m1"]
			m.Units["job.service"].ExitCode = 143
			m.Set(m.Units["job.service"], "inactive", "dead", "success")
			w.Mu.Unlock()
			w.WantJob(".* " + want + " m1 1")
		})
	}
}

func TestAFailedRunOfATimerIsReportedAfterAFailOver(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(fakecluster.Job("1s", "") + "\n-- job.timer --\n[Timer]\nOnCalendar=daily\n[X-Model]\nLoads=job.service")
		rec := func(result string) {
			u, err := w.Registry.Unit(w.Context(), "job.service")
			w.OK(err)
			w.OK(w.Registry.SetRun(w.Context(), u, record.JobRun{Machine: u.Machine, Hash: u.Hash.String(), Result: result}))
		}
		rec("exit-code")
		w.PowerOff(w.Where("job.timer"))
		time.Sleep(time.Minute)
		w.Want(w.Notices(), ".the last run of job.service has failed on m. .exit-code..")
		rec(record.JobSucceeded)
		w.Want(len(w.Notices()), "0")
	})
}

func TestAJobRunsOnceForEachFile(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableDisks()
		w.Deploy(fakecluster.Job("1s", "Once=yes"))
		w.PowerOff("m1")
		w.PowerOn("m1")
		w.WantJob("finished success m1 1")
		w.OK(w.Client.Drain(w.Context(), "m1"))
		w.OK(w.Client.Undrain(w.Context(), "m1"))
		_, err := w.Registry.RequestRestart(w.Context(), []string{"job.service"})
		w.OK(err)
		w.WantJob("finished success m1 1")
		w.PowerOff("m1")
		w.WantJob("finished success m1 1")

		w.Deploy(fakecluster.Job("2s", "Once=yes"))
		w.WantJob("finished success m[23] 2")
		_, err = w.Apply(fakecluster.Files(fakecluster.Job("2s\nFault=exit", "Once=yes")), deploy.PlanOptions{})
		w.Want(err, ".*exit-code.*")
		w.WantJob("finished exit-code m[23] 3") // the rollback does not repeat the earlier file
	})
}

func TestAJobStaysFinishedWhileSystemdSkipsItsStart(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableDisks()
		w.Deploy(fakecluster.Job("1s", "Once=yes"))
		w.WantJob("finished success m1 1")
		u, err := w.Registry.Unit(w.Context(), "job.service")
		w.OK(err)
		for _, s := range []unit.State{{Active: "inactive", Sub: "dead", Pending: true}, {Active: "activating", Sub: "condition"}} {
			s.Hash, s.Load = u.Hash, "loaded"
			w.Want(record.Judge(u, record.UnitState{Machine: "m1", State: s}, "").Kind, "finished")
		}
	})
}

func TestOnlyAUserRepeatsAnInterruptedJob(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableDisks()
		w.CreateJob(fakecluster.Job("20s", "Once=yes"), record.Launched)
		w.PowerOff("m1")
		w.WantJob("failing interrupted m1 1")
		w.OK(w.Registry.RequestStart(w.Context(), "job.service"))
		w.WantJob("finished success m[23] 2")
	})
}

func TestOneStartRepeatsAJobThatAUserHasStopped(t *testing.T) {
	for _, stopped := range []record.State{record.Loaded, record.Inactive} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.EnableDisks()
			w.CreateJob(fakecluster.Job("20s", "Once=yes\n[X-Model]\nStopResult=exit-code"), record.Launched)
			set := func(state record.State, want string) {
				w.Helper()
				w.OK(w.Client.SetDesiredState(w.Context(), "job.service", state))
				w.WantJob(want)
			}
			set(stopped, "stopped interrupted m1 1")
			set(record.Launched, "finished success m1 2")
			set(stopped, "stopped success m1 2")
			set(record.Launched, "finished success m1 2")
		})
	}
}

func TestALoadedJobCountsAsWorkingWhileItRuns(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.CreateJob(fakecluster.Job("90s", ""), record.Loaded)
		w.Mu.Lock()
		u := w.Machines["m1"].Units["job.service"]
		u.Pending, u.LastStart = true, time.Now() // as by a timer that has been stopped since
		u.Machine.Notify()
		w.Mu.Unlock()
		w.WantJob("working running m1 1")
		w.WantJob("stopped success m1 1")
	})
}

// drainByHand is the drain of a person, and not that of a reboot.
func drainByHand(w *fakecluster.World, id string) error {
	before, err := w.Client.Status(w.Context())
	w.OK(errors.Join(err, w.Client.SetMachineState(w.Context(), id, schedule.Draining)))
	_, err = w.Client.WaitForDrain(w.Context(), id, before)
	return err
}

func TestADrainFailsOnceIfItInterruptsAJobForGood(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableDisks()
		w.CreateJob(fakecluster.Job("1h", "Once=yes"), record.Launched)
		w.Want(drainByHand(w, "m1"), ".*interrupted.*")
		w.OK(drainByHand(w, "m1"))
		w.WantJob("failing interrupted m1 1")
	})
}

func TestAJobReportsItsSuccessAfterAPartition(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableDisks()
		w.CreateJob(fakecluster.Job("20s", "Once=yes"), record.Launched)
		w.SetCut("m1", true)
		w.WantJob("failing interrupted m1 1")
		w.SetCut("m1", false)
		w.WantJob("finished success m1 1")
	})
}

func TestAJobThatHasNotRunKeepsItsRunInADrain(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableDisks()
		w.CreateJob(fakecluster.Job("1s", "Once=yes"), record.Loaded)
		w.OK(w.Client.Drain(w.Context(), "m1"))
		w.OK(w.Client.SetDesiredState(w.Context(), "job.service", record.Launched))
		w.WantJob("finished success m[23] 1")
	})
}

func TestOnlyADrainByHandWaitsForAJobWithinALimit(t *testing.T) {
	forReboot := func(w *fakecluster.World, id string) error { return w.Client.Drain(w.Context(), id) }
	for _, c := range []struct {
		drain             func(*fakecluster.World, string) error
		text, takes, want string
	}{
		{forReboot, fakecluster.Job("3m", "Once=yes"), "3m0s", "finished success m1 1"},
		{forReboot, fakecluster.Job("3m", "MachineID=m1"), "3m0s", "finished success m1 1"},
		{forReboot, fakecluster.Job("1h", "Once=yes"), "1h0m0s", "finished success m1 1"},
		{drainByHand, fakecluster.Job("1h", ""), "[5-7]m0s", "working running m[23] 2"},
	} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.EnableDisks()
			w.CreateJob(c.text, record.Launched)
			begin := time.Now()
			w.OK(c.drain(w, "m1"))
			w.Want(time.Since(begin).Round(time.Minute), c.takes)
			w.WantJob(c.want)
		})
	}
}

func TestOnceNeedsAPlainJob(t *testing.T) {
	for _, text := range []string{fakecluster.OnM1("job", "Once=yes"), fakecluster.Job("1s", "Once=yes\nGlobal=true"), fakecluster.Job("1s", "Once=yes\n[Service]\nRestart=on-failure")} {
		if _, err := deploy.Read(fakecluster.Files(text)); err == nil || !strings.Contains(err.Error(), "Once") {
			t.Errorf("%s: got %v, want an error about Once=", text, err)
		}
	}
}
