package deploy_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

func webVersion(p *fakecluster.Pools) string {
	u, err := p.Registry.Unit(p.Context(), "web.service")
	p.OK(err)
	return u.File.Value("X-Model", "Version")
}

func TestARollbackBringsBackTheDataOfEachRelease(t *testing.T) {
	withData := func(to int) deploy.RollbackOptions { return deploy.RollbackOptions{To: to, Data: true} }
	for name, steps := range map[string][]deploy.RollbackOptions{
		"one after the other":     {withData(4), withData(3), withData(2), withData(1), withData(5), withData(3)},
		"with other ones between": {{To: 4}, withData(4), withData(3), {To: 1}, withData(2), withData(1), withData(5)},
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				p.FolderName = "shop"
				rows := map[int][]int{}
				for number := 1; number <= 5; number++ {
					p.Deploy(fakecluster.NumberedShop(number))
					time.Sleep(time.Minute)
					rows[number] = p.Acknowledged("rows")
				}
				p.Want(p.PointsOfReleases(), "1 before 2 2 before 3 3 before 4 4 before 5")
				for _, step := range steps {
					p.OK(p.RollBack(step))
					p.Want(p.Problems()+webVersion(p), fmt.Sprint(step.To))
					if !step.Data {
						continue
					}
					p.Want(p.Migrations(), fmt.Sprint("5 runs, ", step.To-1, " on the data"))
					if live, want := p.RowsOn("rows", "rows"), rows[step.To]; len(live) < len(want) || !slices.Equal(live[:len(want)], want) {
						p.Errorf("release %d: got the rows %v, want them to begin with %v", step.To, live, want)
					}
				}
			})
		})
	}
}

func TestANewLeaderEndsARollbackThatRestoresData(t *testing.T) {
	for _, delay := range []time.Duration{0, 300 * time.Millisecond, time.Second, 3 * time.Second} {
		t.Run(delay.String(), func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				p.OpenShop(fakecluster.NumberedShop(1))
				rows := p.Acknowledged("rows")
				p.Deploy(fakecluster.NumberedShop(2))
				cache, err := p.Registry.Follow(p.Context(), recordstore.Scope{})
				p.OK(err)
				defer cache.Close()
				ended := make(chan error, 1)
				go func() { ended <- p.RollBack(deploy.RollbackOptions{Data: true}) }()
				for cache.History("shop").Present().State != record.ReleaseRestoring {
					<-cache.Changed()
					cache.TakeChanges()
				}
				time.Sleep(delay)
				for _, id := range []string{"m1", "m2", "m3"} {
					p.PowerOn(id) // it restarts the daemon
				}
				p.OK(<-ended)
				p.Want(p.Releases(), "1 apply succeeded, 2 apply succeeded, 3 rollback succeeded")
				p.WantUndone(fakecluster.NumberedShop(1), rows)
			})
		})
	}
}

func TestARollbackTakesNoLaterDataInPlaceOfALostPoint(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.OpenShop(fakecluster.NumberedShop(1))
		p.Deploy(fakecluster.NumberedShop(2))
		p.OK(p.RollBack(deploy.RollbackOptions{}))
		p.Deploy(fakecluster.NumberedShop(3))
		p.OK(p.Client.ForgetKept(p.Context(), p.Group().Kept[0].Name))
		p.Want(p.RollBack(deploy.RollbackOptions{To: 1, Data: true}), ".*no recovery point has the data from the end of release 1 of shop.*")
	})
}

func TestAnUndoOfTheDataNeverBringsTheBadVersionBack(t *testing.T) {
	for name, goBack := range map[string]func(*fakecluster.Pools) error{
		"after a rollback":            func(p *fakecluster.Pools) error { return p.RollBack(deploy.RollbackOptions{}) },
		"after the undo of a rollout": func(p *fakecluster.Pools) error { return p.UndoRollouts("web.service") },
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				p.GuardData().Store(level.Base)
				old := fakecluster.Version("Copies=1", "")
				p.OpenShop(old)
				rows := p.Acknowledged("rows")
				p.Deploy(fakecluster.Version("Copies=1", "Migrates=rows"))
				p.OK(goBack(p))
				time.Sleep(time.Minute)
				p.Want(p.Points(), `\[before-update before-update\]`)
				p.OK(p.Undo(""))
				p.WantUndone(old, rows)
			})
		})
	}
}

func TestAnUndoOfTheDataTakesBackOneDeploy(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		const timer = "-- nightly.timer --\n[Timer]\nOnCalendar=daily\nPersistent=true\n[X-Model]\nLoads=nightly.service\n" +
			"-- nightly.service --\n[Service]\nType=oneshot\nExecStart=/nightly\n"
		p.OpenShop(fakecluster.Version("Copies=1", ""))
		p.Deploy(fakecluster.Version("Copies=1", "") + timer)
		u, err := p.Registry.Unit(p.Context(), "nightly.timer")
		p.OK(err)
		p.OK(p.Registry.SetRun(p.Context(), u, record.JobRun{Machine: u.Machine, Hash: u.Hash.String(), Result: record.TimerStamped}))
		time.Sleep(time.Minute)
		rows := p.Acknowledged("rows")
		p.Deploy(fakecluster.Version("Copies=1", "Migrates=rows") + timer)
		p.OK(p.Undo(""))
		p.Want(p.Releases(), "1 apply succeeded, 2 apply succeeded, 3 apply succeeded, 4 rollback succeeded")
		p.WantUndone(fakecluster.Version("Copies=1", "")+timer, rows)
	})
}

func TestAPointFromBeforeTheReleasesIsUndoneWithItsTemplate(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.GuardData().Store(level.Base)
		p.OpenShop(fakecluster.ShopWith("Copies=1") + fakecluster.WebRunning("/good"))
		p.ScaleTo("web=2")
		time.Sleep(time.Minute)
		p.Deploy(fakecluster.ShopWith("Copies=1") + fakecluster.WebRunning("/bad") + "[X-Model]\nMigrates=rows\n")
		forgetReleases(p.World)
		time.Sleep(time.Minute)
		p.OK(p.Undo(""))
		p.Want(p.Releases(), "1 observed succeeded, 2 rollback succeeded")
		p.Want(p.Programs("web@.service", "web@1.service", "web@2.service"), "/good /good /good")
		p.Want(p.RowsOn("rows", fakecluster.Damage), `\[\]`)
	})
}

func TestAnOvertakenReleaseLeadsToNoPoint(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.OpenShop(fakecluster.Version("Copies=1", ""))
		_, failure := p.Apply(fakecluster.Files(fakecluster.Version("Copies=1", "Migrates=rows\nFault=exit")), deploy.PlanOptions{})
		overtaken := &deploy.OvertakenError{}
		for err, want := range map[error]bool{failure: true, overtaken: false, errors.Join(overtaken, failure): false} {
			if _, got, errRead := deploy.UndoPointAfter(p.Context(), p.Client, err); got != want || errRead != nil {
				p.Errorf("after %q: got %v and %v, want %v", err, got, errRead, want)
			}
		}
	})
}
