package deploy_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// pointsOfReleases returns a text such as "1 before 2 2 before 3 back".
func (p *pools) pointsOfReleases() string {
	var all []string
	for _, k := range p.group().Kept {
		if k.Update == nil {
			continue
		}
		all = append(all, fmt.Sprint(k.Update.Release, " before ", k.Update.By))
		if k.Update.IsBack {
			all = append(all, "back")
		}
	}
	return strings.Join(all, " ")
}

// numberedShop has a migration that changes the data, from the second version on.
func numberedShop(number int) string {
	model := fmt.Sprint("Version=", number)
	if number == 1 {
		return version("Copies=1", model) + migration(model)
	}
	return version("Copies=1", model) + migration(model+"\n"+migrates)
}

func (p *pools) webVersion() string {
	u, err := p.reg.Unit(p.Context(), "web.service")
	p.ok(err)
	return u.File.Value("X-Model", "Version")
}

func TestARollbackBringsBackTheDataOfEachRelease(t *testing.T) {
	withData := func(to int) deploy.RollbackOptions { return deploy.RollbackOptions{To: to, Data: true} }
	for name, steps := range map[string][]deploy.RollbackOptions{
		"one after the other":     {withData(4), withData(3), withData(2), withData(1), withData(5), withData(3)},
		"with other ones between": {{To: 4}, withData(4), withData(3), {To: 1}, withData(2), withData(1), withData(5)},
	} {
		t.Run(name, func(t *testing.T) {
			simulatePools(t, func(p *pools) {
				p.folderName = "shop"
				rows := map[int][]int{}
				for number := 1; number <= 5; number++ {
					p.deploy(numberedShop(number))
					time.Sleep(time.Minute)
					rows[number] = p.acknowledged("rows")
				}
				p.want(p.pointsOfReleases(), "1 before 2 2 before 3 3 before 4 4 before 5")
				for _, step := range steps {
					p.ok(p.rollBack(step))
					p.want(p.problems()+p.webVersion(), fmt.Sprint(step.To))
					if !step.Data {
						continue
					}
					p.want(p.migrations(), fmt.Sprint("5 runs, ", step.To-1, " on the data"))
					if live, want := p.rowsOn("rows", "rows"), rows[step.To]; len(live) < len(want) || !slices.Equal(live[:len(want)], want) {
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
			simulatePools(t, func(p *pools) {
				p.openShop(numberedShop(1))
				rows := p.acknowledged("rows")
				p.deploy(numberedShop(2))
				cache, err := p.reg.Follow(p.Context(), recordstore.Scope{})
				p.ok(err)
				defer cache.Close()
				ended := make(chan error, 1)
				go func() { ended <- p.rollBack(deploy.RollbackOptions{Data: true}) }()
				for cache.History("shop").Present().State != record.ReleaseRestoring {
					<-cache.Changed()
					cache.TakeChanges()
				}
				time.Sleep(delay)
				for _, id := range []string{"m1", "m2", "m3"} {
					p.powerOn(id) // it restarts the daemon
				}
				p.ok(<-ended)
				p.want(p.releases(), "1 apply succeeded, 2 apply succeeded, 3 rollback succeeded")
				p.wantUndone(numberedShop(1), rows)
			})
		})
	}
}

func TestARollbackTakesNoLaterDataInPlaceOfALostPoint(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.openShop(numberedShop(1))
		p.deploy(numberedShop(2))
		p.ok(p.rollBack(deploy.RollbackOptions{}))
		p.deploy(numberedShop(3))
		p.ok(p.client.ForgetKept(p.Context(), p.group().Kept[0].Name))
		p.want(p.rollBack(deploy.RollbackOptions{To: 1, Data: true}), ".*no recovery point has the data from the end of release 1 of shop.*")
	})
}

func TestAnUndoOfTheDataNeverBringsTheBadVersionBack(t *testing.T) {
	for name, goBack := range map[string]func(*pools) error{
		"after a rollback":            func(p *pools) error { return p.rollBack(deploy.RollbackOptions{}) },
		"after the undo of a rollout": func(p *pools) error { return p.undoRollouts("web.service") },
	} {
		t.Run(name, func(t *testing.T) {
			simulatePools(t, func(p *pools) {
				p.guardData().Store(level.Base)
				old := version("Copies=1", "")
				p.openShop(old)
				rows := p.acknowledged("rows")
				p.deploy(version("Copies=1", "Migrates=rows"))
				p.ok(goBack(p))
				time.Sleep(time.Minute)
				p.want(p.points(), `\[before-update before-update\]`)
				p.ok(p.undo(""))
				p.wantUndone(old, rows)
			})
		})
	}
}

func TestAnUndoOfTheDataTakesBackOneDeploy(t *testing.T) {
	simulatePools(t, func(p *pools) {
		const timer = "-- nightly.timer --\n[Timer]\nOnCalendar=daily\nPersistent=true\n[X-Model]\nLoads=nightly.service\n" +
			"-- nightly.service --\n[Service]\nType=oneshot\nExecStart=/nightly\n"
		p.openShop(version("Copies=1", ""))
		p.deploy(version("Copies=1", "") + timer)
		u, err := p.reg.Unit(p.Context(), "nightly.timer")
		p.ok(err)
		p.ok(p.reg.SetRun(p.Context(), u, record.JobRun{Machine: u.Machine, Hash: u.Hash.String(), Result: record.TimerStamped}))
		time.Sleep(time.Minute)
		rows := p.acknowledged("rows")
		p.deploy(version("Copies=1", "Migrates=rows") + timer)
		p.ok(p.undo(""))
		p.want(p.releases(), "1 apply succeeded, 2 apply succeeded, 3 apply succeeded, 4 rollback succeeded")
		p.wantUndone(version("Copies=1", "")+timer, rows)
	})
}

func TestAPointFromBeforeTheReleasesIsUndoneWithItsTemplate(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.guardData().Store(level.Base)
		p.openShop(shopWith("Copies=1") + webRunning("/good"))
		p.scaleTo("web=2")
		time.Sleep(time.Minute)
		p.deploy(shopWith("Copies=1") + webRunning("/bad") + "[X-Model]\nMigrates=rows\n")
		p.forgetReleases()
		time.Sleep(time.Minute)
		p.ok(p.undo(""))
		p.want(p.releases(), "1 observed succeeded, 2 rollback succeeded")
		p.want(p.programs("web@.service", "web@1.service", "web@2.service"), "/good /good /good")
		p.want(p.rowsOn("rows", damage), `\[\]`)
	})
}

func TestAnOvertakenReleaseLeadsToNoPoint(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.openShop(version("Copies=1", ""))
		_, failure := p.apply(files(version("Copies=1", "Migrates=rows\nFault=exit")), deploy.PlanOptions{})
		overtaken := &deploy.OvertakenError{}
		for err, want := range map[error]bool{failure: true, overtaken: false, errors.Join(overtaken, failure): false} {
			if _, got, errRead := deploy.UndoPointAfter(p.Context(), p.client, err); got != want || errRead != nil {
				p.Errorf("after %q: got %v and %v, want %v", err, got, errRead, want)
			}
		}
	})
}
