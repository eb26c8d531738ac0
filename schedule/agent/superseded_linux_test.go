package agent_test

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/sweep"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

// revisedShop is a project whose migration refuses data with a later revision than its own.
type revisedShop struct {
	*fakecluster.Pools
	dbOptions, jobOptions string // for x-fleet
	renamesJob            bool   // each revision has a service of its own
	ran                   []int  // the revisions of all runs; guarded by world.mu
}

const (
	revisedRows  = "shop_rows"
	revisionsKey = "revisions" // in tree.Rows
	// onThirdMachine lets a job run on another machine than its database.
	onThirdMachine = "MachineID: m3"
)

func simulateRevisions(t *testing.T, s revisedShop, test func(s *revisedShop)) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		s.Pools = p
		p.Locked(func() { p.OnStart = s.migrate })
		p.OK(s.revise(1))
		test(&s)
	})
}

// migrate changes the data when the job starts, so a run that fails leaves its revision, too.
func (s *revisedShop) migrate(job *fakecluster.ModelUnit) {
	revision, _ := strconv.Atoi(job.File.Value("X-Model", "Revision"))
	if revision == 0 {
		return
	}
	s.ran = append(s.ran, revision)
	for id, m := range s.Machines {
		if db := m.Units["shop-db.container"]; db == nil || !db.IsActive() {
			continue
		}
		t := s.Disks[id].At(revisedRows)
		if found := len(t.Rows[revisionsKey]); found > revision {
			s.Errorf("the migration to revision %d finds revision %d on %s; all runs: %v", revision, found, id, s.ran)
		}
		for len(t.Rows[revisionsKey]) < revision {
			t.Rows[revisionsKey] = append(slices.Clip(t.Rows[revisionsKey]), 0)
			t.Version++
		}
	}
}

// text returns the services of a revision. The changes are pairs of an old and a new text.
func (s *revisedShop) text(revision int, changes ...string) string {
	job := "migrate"
	if s.renamesJob {
		job = fmt.Sprint("migrate", revision)
	}
	text := fmt.Sprintf(`
  db: {image: db, restart: always, volumes: [rows:/rows], healthcheck: {test: ok}, labels: [model.Check=1], networks: [default], x-fleet: {Prefer: hostname=m1, %[2]s}}
  %[4]s: {image: job%[1]d, depends_on: {db: {condition: service_healthy}}, labels: [model.RunTime=2s, model.Revision=%[1]d], networks: [default], x-fleet: {%[3]s}}
  web: {image: web%[1]d, restart: always, depends_on: {%[4]s: {condition: service_completed_successfully}}, labels: [model.Version=%[1]d], networks: [default]}
volumes: {rows: {}}
`, revision, s.dbOptions, s.jobOptions, job)
	if s.jobOptions == onThirdMachine {
		text = strings.ReplaceAll(text, "networks: [default]", "network_mode: none")
	}
	return strings.NewReplacer(changes...).Replace(text)
}

func (s *revisedShop) revise(revision int, changes ...string) error {
	defer time.Sleep(80 * time.Second)
	plan, err := deploy.NewPlan(s.Context(), s.Client, s.Project(s.text(revision, changes...)), deploy.PlanOptions{Prune: true})
	if err != nil {
		return err
	}
	return plan.Apply(s.Limited(), s.Client, deploy.WaitOptions{})
}

// wantAfter checks the version that serves, and the revisions of all runs, as in "1 serves after [1 2]".
func (s *revisedShop) wantAfter(event, want string) {
	s.Helper()
	time.Sleep(2 * time.Minute)
	on := s.Where("shop-web.container")
	version := "nothing"
	s.Locked(func() {
		if m := s.Machines[on]; m != nil {
			version = m.Units["shop-web.container"].File.Value("X-Model", "Version")
		}
		if got := fmt.Sprint(version, " serves after ", s.ran); got != want {
			s.Errorf("after %s: got %q, want %q", event, got, want)
		}
	})
	if s.Failed() {
		s.Fatal(s.Problems())
	}
}

func (s *revisedShop) home() string { return s.Where("shop-db.container") }

func (s *revisedShop) restore(o record.RestoreOptions) {
	s.Helper()
	_, err := s.Client.RecoverVolume(s.Limited(), record.Recovery{Cause: record.MoveRestore, Volume: revisedRows, From: s.home(), RestoreOptions: o}, nil)
	s.OK(err)
}

const (
	failsOver  = "Copies: 2, Failover: 20s"
	inThePool  = "Copies: 1"
	outOfPools = "Pool: no"
)

func TestARollbackLasts(t *testing.T) {
	shops := map[string]revisedShop{
		"a service":                {dbOptions: failsOver},
		"a job with Once":          {dbOptions: failsOver, jobOptions: "Once: yes"},
		"a renamed service":        {dbOptions: failsOver, renamesJob: true},
		"a renamed job with Once":  {dbOptions: failsOver, jobOptions: "Once: yes", renamesJob: true},
		"a job on another machine": {dbOptions: failsOver, jobOptions: onThirdMachine},
		"data outside the pool":    {dbOptions: outOfPools},
	}
	ways := map[string]func(s *revisedShop){
		"by hand": func(s *revisedShop) {
			s.OK(s.revise(2))
			s.OK(s.RollBack(deploy.RollbackOptions{}))
		},
		"after a failed web server": func(s *revisedShop) {
			s.Want(s.revise(2, "model.Version=2", "model.Version=2, model.Fault=exit"), ".*shop-web.container.*failed.*")
		},
		"after a failed migration": func(s *revisedShop) {
			s.Want(s.revise(2, "model.Revision=2", "model.Revision=2, model.Fault=exit"), ".*shop-migrate.*")
		},
	}
	for name, way := range sweep.Pairs(sweep.Names(shops), sweep.Names(ways)) {
		t.Run(name+" "+way, func(t *testing.T) {
			simulateRevisions(t, shops[name], func(s *revisedShop) {
				const want = "1 serves after [1 2]"
				ways[way](s)
				s.wantAfter("the rollback", want)
				s.Control(deploy.RestartAll, "shop")
				s.wantAfter("a restart", want)
				s.Control(deploy.StopAll, "shop")
				s.Control(deploy.StartAll, "shop")
				s.Control(deploy.StartAll, "shop")
				s.wantAfter("a stop and two starts", want)
				s.Reboot(s.home())
				s.wantAfter("a reboot", want)
				s.OK(s.revise(1, "Check=1", "Check=2"))
				s.wantAfter("a change of the database", want)
				if s.dbOptions != failsOver {
					return
				}
				drained := s.home()
				s.OK(s.Client.Drain(s.Limited(), drained))
				s.wantAfter("a drain", want)
				s.OK(s.Client.Undrain(s.Context(), drained))
				time.Sleep(2 * time.Minute)
				lost := s.home()
				s.PowerOff(lost)
				time.Sleep(2 * time.Minute)
				s.PowerOn(lost)
				s.Want(s.home() != lost, "true")
				s.wantAfter("a fail-over", want)
			})
		})
	}
}

func TestAJobThatAFailedReleaseHasLeftOutRunsNoMore(t *testing.T) {
	simulateRevisions(t, revisedShop{dbOptions: inThePool}, func(s *revisedShop) {
		s.OK(s.revise(2)) // its file comes from a rollout
		s.Want(s.revise(3, "migrate", "other", "model.Version=3", "model.Version=3, model.Fault=exit"), ".*shop-web.container.*")
		s.Control(deploy.RestartAll, "shop")
		s.wantAfter("a restart", "2 serves after [1 2 3]")
		s.OK(s.RollBack(deploy.RollbackOptions{To: 1}))
		s.Control(deploy.RestartAll, "shop")
		s.wantAfter("a further rollback and a restart", "1 serves after [1 2 3]")
	})
}

func TestAFailoverToACopyFromBeforeTheRollbackRunsNoOldJob(t *testing.T) {
	for _, renamesJob := range []bool{false, true} {
		t.Run(fmt.Sprint("renamed ", renamesJob), func(t *testing.T) {
			simulateRevisions(t, revisedShop{dbOptions: "Copies: 2", renamesJob: renamesJob}, func(s *revisedShop) {
				s.OK(s.revise(2))
				s.Locked(func() { s.CutCopies = 1000 })
				s.OK(s.RollBack(deploy.RollbackOptions{}))
				lost := s.home()
				s.PowerOff(lost)
				time.Sleep(time.Minute)
				_, err := s.Client.RecoverVolume(s.Limited(), record.Recovery{Cause: record.MoveFailover, Volume: revisedRows, From: lost}, nil)
				s.OK(err)
				s.wantAfter("the fail-over", "1 serves after [1 2]")
			})
		})
	}
}

func TestARollbackLastsOnAMachineWithoutAQuorum(t *testing.T) {
	simulateRevisions(t, revisedShop{dbOptions: inThePool}, func(s *revisedShop) {
		s.OK(s.revise(2))
		s.Control(deploy.StopAll, "shop")
		s.OK(s.RollBack(deploy.RollbackOptions{}))
		s.Control(deploy.StartAll, "shop")
		s.OK(s.Client.Drain(s.Limited(), s.home()))
		s.wantAfter("a drain", "1 serves after [1 2]")
		home := s.home()
		bootAlone(s.Pools.World, home)
		s.Want(s.ActiveOn(home), ".*shop-web.container.*")
		s.SetCut(home, false)
		s.wantAfter("a boot without a quorum", "1 serves after [1 2]")
	})
}

func TestARollbackToAMovedTagRunsNoOldJob(t *testing.T) {
	simulateRevisions(t, revisedShop{dbOptions: inThePool}, func(s *revisedShop) {
		s.Push(s.migration().Profile.Images[0].Name, "v2")
		plan, err := deploy.NewPlan(s.Context(), s.Client, s.Project(s.text(1, "Revision=1", "Revision=1, model.Other=1")), deploy.PlanOptions{Pull: true})
		s.OK(err)
		s.OK(plan.Apply(s.Limited(), s.Client, deploy.WaitOptions{}))
		s.OK(s.revise(1)) // the first file, with the second image
		s.OK(s.RollBack(deploy.RollbackOptions{To: 1}))
		s.Want(s.migration().RunOf(s.migration().Hash).SupersededBy, "3")
		s.Control(deploy.RestartAll, "shop")
		s.wantAfter("a restart", "1 serves after [1 1 1]")
	})
}

func (s *revisedShop) migration() record.Unit {
	u, err := s.Registry.Unit(s.Context(), "shop-migrate.container")
	s.OK(err)
	return u
}

func TestAnOldJobFollowsTheMarkOfRestoredData(t *testing.T) {
	for _, options := range []string{"", onThirdMachine} {
		t.Run(cmp.Or(options, "beside the data"), func(t *testing.T) {
			simulateRevisions(t, revisedShop{dbOptions: inThePool, jobOptions: options}, func(s *revisedShop) {
				s.EnableBackups()
				first := time.Now()
				time.Sleep(time.Minute)
				s.OK(s.revise(2))
				s.OK(s.BackUp())
				second := time.Now()
				time.Sleep(time.Minute)
				s.OK(s.RollBack(deploy.RollbackOptions{}))
				s.restore(record.RestoreOptions{At: first})
				s.wantAfter("a restore of the first revision", "1 serves after [1 2 1]")
				s.restore(record.RestoreOptions{At: second})
				s.Control(deploy.RestartAll, "shop")
				s.wantAfter("a restore of the second revision", "1 serves after [1 2 1]")
				s.restore(record.RestoreOptions{At: first})
				s.OK(s.revise(2))
				s.wantAfter("the second revision on the old data", "2 serves after [1 2 1 1 2]")
			})
		})
	}
}

func TestARollbackWithItsDataEndsTheSkip(t *testing.T) {
	simulateRevisions(t, revisedShop{dbOptions: inThePool}, func(s *revisedShop) {
		s.OK(s.revise(2))
		s.OK(s.RollBack(deploy.RollbackOptions{}))
		s.OK(s.RollBack(deploy.RollbackOptions{Data: true}))
		s.wantAfter("the rollback of the data", "1 serves after [1 2 1]")
		s.OK(s.RollBack(deploy.RollbackOptions{To: 2}))
		s.wantAfter("the way to the second release", "2 serves after [1 2 1 2]")
	})
}

func TestAnOldJobRunsOnDataThatBeginsEmpty(t *testing.T) {
	simulateRevisions(t, revisedShop{dbOptions: outOfPools}, func(s *revisedShop) {
		s.OK(s.revise(2))
		s.OK(s.RollBack(deploy.RollbackOptions{}))
		lost := s.home()
		s.SetIdle(true)
		s.PowerOff(lost)
		time.Sleep(time.Minute)
		s.OK(s.Registry.ForgetVolume(s.Context(), revisedRows, lost))
		s.wantAfter("the loss of the data", "1 serves after [1 2 1]")
	})
}

func TestAnUpdateEndsTheSkip(t *testing.T) {
	simulateRevisions(t, revisedShop{dbOptions: inThePool}, func(s *revisedShop) {
		s.OK(s.revise(2))
		s.OK(s.RollBack(deploy.RollbackOptions{}))
		status, err := s.Client.Status(s.Context())
		s.OK(err)
		s.Want(status.Units["shop-migrate.container"].Verdict.Cause, "superseded")
		job, err := deploy.NewResolver(s.Client, deploy.ResolverOptions{}).ResolveForChange(s.Context(), "shop-migrate")
		s.OK(err)
		s.Want(deploy.StartAll(s.Context(), s.Client, []deploy.Selection{job}, deploy.ControlOptions{}), ".*fleetctl run shop-migrate.container")
		plan, err := deploy.NewPlan(s.Context(), s.Client, s.Project(s.text(1, "Check=1", "Check=2")), deploy.PlanOptions{})
		s.OK(err)
		s.Want(plan.Changes, `\[replace shop-db.container\]`)

		s.OK(s.revise(2))
		s.Control(deploy.RestartAll, "shop")
		s.wantAfter("the second revision and a restart", "2 serves after [1 2 2]")
		s.OK(s.RollBack(deploy.RollbackOptions{}))
		s.OK(s.revise(3))
		s.wantAfter("the third revision", "3 serves after [1 2 2 3]")
	})
}

func TestAnApplyOfAnEarlierFileRunsItsJob(t *testing.T) {
	for _, isStopped := range []bool{false, true} {
		t.Run(fmt.Sprint("stopped ", isStopped), func(t *testing.T) {
			simulateRevisions(t, revisedShop{dbOptions: inThePool}, func(s *revisedShop) {
				s.OK(s.revise(1, "job1", "other"))
				if isStopped {
					s.Control(deploy.StopAll, "shop")
				}
				s.OK(s.revise(1))
				s.wantAfter("the apply", "1 serves after [1 1 1]")
				s.Control(deploy.RestartAll, "shop")
				s.wantAfter("a restart", "1 serves after [1 1 1 1]")
			})
		})
	}
}

func TestTheRolloutOfAnEarlierFileRunsItsJobWithoutARelease(t *testing.T) {
	simulateRevisions(t, revisedShop{dbOptions: inThePool}, func(s *revisedShop) {
		first := s.migration()
		s.OK(s.revise(1, "job1", "other"))
		s.OK(s.Registry.RollOut(s.Context(), first.Name, first.File))
		s.wantAfter("the rollout", "1 serves after [1 1 1]")
	})
}

func TestAJobThatNoLaterFileHasFollowedIsNotSkipped(t *testing.T) {
	simulateRevisions(t, revisedShop{dbOptions: inThePool}, func(s *revisedShop) {
		s.Locked(func() { s.IsDown = true })
		s.Want(s.revise(2), ".*no such image.*")
		s.Locked(func() { s.IsDown = false })
		s.Control(deploy.RestartAll, "shop")
		s.wantAfter("a release that has not begun", "1 serves after [1 1]")
		s.OK(s.revise(1, "web1", "other"))
		s.OK(s.RollBack(deploy.RollbackOptions{}))
		s.Control(deploy.RestartAll, "shop")
		s.wantAfter("a release of another service", "1 serves after [1 1 1 1]")
	})
}

func TestARollbackStartsAServerThatHasOnceEnded(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Want(w.Up("\n  worker: {image: worker:1}"), "<nil>")
		time.Sleep(time.Hour)
		end(w, "worker", "inactive", "success")
		time.Sleep(time.Minute)
		w.Want(w.Up("\n  worker: {image: worker:2}"), "<nil>")
		w.OK(w.RollBack(deploy.RollbackOptions{}))
		w.WantServices("worker working 3")
	})
}
