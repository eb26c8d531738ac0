package deploy_test

import (
	"cmp"
	"errors"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// tickJob advances a unit with RunTime=. Its ExecCondition= and ExecStartPost= really run.
func (m *model) tickJob(u *modelUnit) {
	status := func(key string) int {
		cmd := exec.Command("sh", "-c", strings.TrimPrefix(cmp.Or(u.file.Value("Service", key), "true"), "+"))
		_ = cmd.Run()
		return cmd.ProcessState.ExitCode()
	}
	runTime, _ := time.ParseDuration(u.get("RunTime")[0])
	switch {
	case u.Pending:
		switch u.Pending = false; status("ExecCondition") {
		case 0:
			m.set(u, "activating", "start", "success")
			m.noteStart(m.id, u)
		case 255:
			m.set(u, "failed", "failed", "exit-code")
		default:
			m.set(u, "inactive", "dead", "exec-condition")
		}
	case u.Active != "activating" || time.Since(u.Since) < runTime:
	case u.fault() == "exit" || status("ExecStartPost") != 0:
		m.set(u, "failed", "failed", "exit-code")
	default:
		m.set(u, "inactive", "dead", "success")
		if m.onSuccess != nil {
			m.onSuccess(u)
		}
	}
}

func job(runTime, more string) string {
	return onM1("job", more+"\n[Service]\nType=oneshot\n[X-Model]\nRunTime="+runTime)
}

// createJob adds a job, and does not wait for its end.
func (w *world) createJob(text string, state record.State) {
	f, err := unit.Parse(files(text)["job.service"].Data)
	w.ok(err)
	w.ok(w.reg.CreateUnit(w.Context(), "job.service", f, state))
	time.Sleep(5 * time.Second)
}

// wantJob waits a minute. It then checks the verdict, the last run with its machine, and the number of runs.
func (w *world) wantJob(pattern string) {
	w.Helper()
	time.Sleep(time.Minute)
	status, err := w.client.Status(w.Context())
	w.ok(err)
	s := status.Units["job.service"]
	_, runs, _ := strings.Cut(strings.TrimSuffix(w.countStarts(), "]"), ":")
	w.want(strings.Join([]string{string(s.Verdict.Kind), s.LastRun.Result, s.LastRun.Machine, runs}, " "), pattern)
}

func TestTheLastRunOfAJobIsInTheStore(t *testing.T) {
	simulate(t, func(w *world) {
		w.createJob(job("90s", ""), record.Launched)
		w.wantJob("working running m1 1")
		w.wantJob("finished success m1 1")
		w.setBroken("m2", true)
		w.setBroken("m3", true)
		w.powerOff("m1")
		w.wantJob("working running m[23] 2")
		w.wantJob("failing exit-code m[23] 2")
	})
}

func TestATerminatedJobHasSucceededOnlyIfItsFileSaysSo(t *testing.T) {
	for more, want := range map[string]string{"": "interrupted", "[Service]\nSuccessExitStatus=143": "success"} {
		simulate(t, func(w *world) {
			w.createJob(job("1h", more), record.Launched)
			w.mu.Lock()
			m := w.machines["m1"]
			m.units["job.service"].ExitCode = 143
			m.set(m.units["job.service"], "inactive", "dead", "success")
			w.mu.Unlock()
			w.wantJob(".* " + want + " m1 1")
		})
	}
}

func TestAFailedRunOfATimerIsReportedAfterAFailOver(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(job("1s", "") + "\n-- job.timer --\n[Timer]\nOnCalendar=daily\n[X-Model]\nLoads=job.service")
		rec := func(result string) {
			u, err := w.reg.Unit(w.Context(), "job.service")
			w.ok(err)
			w.ok(w.reg.SetRun(w.Context(), u, record.JobRun{Machine: u.Machine, Hash: u.Hash.String(), Result: result}))
		}
		rec("exit-code")
		w.powerOff(w.where("job.timer"))
		time.Sleep(time.Minute)
		w.want(w.notices(), ".the last run of job.service has failed on m. .exit-code..")
		rec(record.JobSucceeded)
		w.want(len(w.notices()), "0")
	})
}

func TestAJobRunsOnceForEachFile(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableDisks()
		w.deploy(job("1s", "Once=yes"))
		w.powerOff("m1")
		w.powerOn("m1")
		w.wantJob("finished success m1 1")
		w.ok(w.client.Drain(w.Context(), "m1"))
		w.ok(w.client.Undrain(w.Context(), "m1"))
		_, err := w.reg.RequestRestart(w.Context(), []string{"job.service"})
		w.ok(err)
		w.wantJob("finished success m1 1")
		w.powerOff("m1")
		w.wantJob("finished success m1 1")

		w.deploy(job("2s", "Once=yes"))
		w.wantJob("finished success m[23] 2")
		_, err = w.apply(files(job("2s\nFault=exit", "Once=yes")), deploy.PlanOptions{})
		w.want(err, ".*exit-code.*")
		w.wantJob("finished exit-code m[23] 3") // the rollback does not repeat the earlier file
	})
}

func TestAJobStaysFinishedWhileSystemdSkipsItsStart(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableDisks()
		w.deploy(job("1s", "Once=yes"))
		w.wantJob("finished success m1 1")
		u, err := w.reg.Unit(w.Context(), "job.service")
		w.ok(err)
		for _, s := range []unit.State{{Active: "inactive", Sub: "dead", Pending: true}, {Active: "activating", Sub: "condition"}} {
			s.Hash, s.Load = u.Hash, "loaded"
			w.want(record.Judge(u, record.UnitState{Machine: "m1", State: s}, "").Kind, "finished")
		}
	})
}

func TestOnlyAUserRepeatsAnInterruptedJob(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableDisks()
		w.createJob(job("20s", "Once=yes"), record.Launched)
		w.powerOff("m1")
		w.wantJob("failing interrupted m1 1")
		w.ok(w.reg.RequestStart(w.Context(), "job.service"))
		w.wantJob("finished success m[23] 2")
	})
}

func TestOneStartRepeatsAJobThatAUserHasStopped(t *testing.T) {
	for _, stopped := range []record.State{record.Loaded, record.Inactive} {
		simulate(t, func(w *world) {
			w.enableDisks()
			w.createJob(job("20s", "Once=yes\n[X-Model]\nStopResult=exit-code"), record.Launched)
			set := func(state record.State, want string) {
				w.Helper()
				w.ok(w.client.SetDesiredState(w.Context(), "job.service", state))
				w.wantJob(want)
			}
			set(stopped, "stopped interrupted m1 1")
			set(record.Launched, "finished success m1 2")
			set(stopped, "stopped success m1 2")
			set(record.Launched, "finished success m1 2")
		})
	}
}

func TestALoadedJobCountsAsWorkingWhileItRuns(t *testing.T) {
	simulate(t, func(w *world) {
		w.createJob(job("90s", ""), record.Loaded)
		w.mu.Lock()
		u := w.machines["m1"].units["job.service"]
		u.Pending, u.LastStart = true, time.Now() // as by a timer that has been stopped since
		u.machine.notify()
		w.mu.Unlock()
		w.wantJob("working running m1 1")
		w.wantJob("stopped success m1 1")
	})
}

// drainByHand is the drain of a person, and not that of a reboot.
func (w *world) drainByHand(id string) error {
	before, err := w.client.Status(w.Context())
	w.ok(errors.Join(err, w.client.SetMachineState(w.Context(), id, schedule.Draining)))
	_, err = w.client.WaitForDrain(w.Context(), id, before)
	return err
}

func TestADrainFailsOnceIfItInterruptsAJobForGood(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableDisks()
		w.createJob(job("1h", "Once=yes"), record.Launched)
		w.want(w.drainByHand("m1"), ".*interrupted.*")
		w.ok(w.drainByHand("m1"))
		w.wantJob("failing interrupted m1 1")
	})
}

func TestAJobReportsItsSuccessAfterAPartition(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableDisks()
		w.createJob(job("20s", "Once=yes"), record.Launched)
		w.setCut("m1", true)
		w.wantJob("failing interrupted m1 1")
		w.setCut("m1", false)
		w.wantJob("finished success m1 1")
	})
}

func TestAJobThatHasNotRunKeepsItsRunInADrain(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableDisks()
		w.createJob(job("1s", "Once=yes"), record.Loaded)
		w.ok(w.client.Drain(w.Context(), "m1"))
		w.ok(w.client.SetDesiredState(w.Context(), "job.service", record.Launched))
		w.wantJob("finished success m[23] 1")
	})
}

func TestOnlyADrainByHandWaitsForAJobWithinALimit(t *testing.T) {
	forReboot := func(w *world, id string) error { return w.client.Drain(w.Context(), id) }
	for _, c := range []struct {
		drain             func(*world, string) error
		text, takes, want string
	}{
		{forReboot, job("3m", "Once=yes"), "3m0s", "finished success m1 1"},
		{forReboot, job("3m", "MachineID=m1"), "3m0s", "finished success m1 1"},
		{forReboot, job("1h", "Once=yes"), "1h0m0s", "finished success m1 1"},
		{(*world).drainByHand, job("1h", ""), "[5-7]m0s", "working running m[23] 2"},
	} {
		simulate(t, func(w *world) {
			w.enableDisks()
			w.createJob(c.text, record.Launched)
			begin := time.Now()
			w.ok(c.drain(w, "m1"))
			w.want(time.Since(begin).Round(time.Minute), c.takes)
			w.wantJob(c.want)
		})
	}
}

func TestOnceNeedsAPlainJob(t *testing.T) {
	for _, text := range []string{onM1("job", "Once=yes"), job("1s", "Once=yes\nGlobal=true"), job("1s", "Once=yes\n[Service]\nRestart=on-failure")} {
		if _, err := deploy.Read(files(text)); err == nil || !strings.Contains(err.Error(), "Once") {
			t.Errorf("%s: got %v, want an error about Once=", text, err)
		}
	}
}
