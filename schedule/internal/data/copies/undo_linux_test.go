package copies_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/sweep"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

// failToDeploy returns the point that the failure leads to.
func failToDeploy(p *fakecluster.Pools, text string) record.RecoveryPoint {
	p.Helper()
	_, failure := p.Apply(fakecluster.Files(text), deploy.PlanOptions{})
	point, ok, err := deploy.UndoPointAfter(p.Context(), p.Client, failure)
	if !ok {
		p.Fatalf("got no point and %v after the error %v", err, failure)
	}
	time.Sleep(40 * time.Second)
	return point
}

// A later rollout of the first file can fail before it reaches the data. The old point would undo much more.
func TestAPointBelongsOnlyToTheLastUpdateOfAUnit(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.OpenShop(fakecluster.Version("Copies=2", ""))
		var hashes []string
		for _, change := range []string{"Note=1", "Note=2"} {
			p.Deploy(fakecluster.Version("Copies=2", change))
			time.Sleep(time.Hour)
			u, err := p.Registry.Unit(p.Context(), "web.service")
			p.OK(err)
			hashes = append(hashes, u.Hash.String())
		}
		p.Want(p.Points(), `\[copy before-update before-update\]`)
		isUp := func(string) bool { return true }
		_, first := p.Groups().UndoPoint("web.service", hashes[0], isUp)
		_, second := p.Groups().UndoPoint("web.service", hashes[1], isUp)
		_, lost := p.Groups().UndoPoint("web.service", hashes[1], func(string) bool { return false })
		p.Want(fmt.Sprint(first, second, lost), "false true false")
	})
}

func TestOneCommandTakesBackAFailedUpdateWithItsData(t *testing.T) {
	old := fakecluster.Version("Copies=2", "")
	const bad = "Migrates=rows\nFault=exit"
	for name, next := range map[string]string{
		"in the database":    fakecluster.Version("Copies=2\n[X-Model]\n"+bad, ""),
		"on another machine": fakecluster.Version("Copies=2", bad),
		"in a new job":       old + fakecluster.Migration(bad),
		"with a new volume":  fakecluster.Version("Copies=2\n[Container]\nVolume=cache:/cache", bad),
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				p.OpenShop(old)
				p.Want(p.Points(), `\[copy\]`)
				rows := p.Acknowledged("rows")
				p.Locked(func() { p.AllowsTornVolumes = name == "with a new volume" })
				point := failToDeploy(p, next)
				p.Want(p.RowsOn("rows", fakecluster.Damage), `\[\d.*`)        // data never goes back unasked
				p.Want(p.PointsOfReleases(), "1 before 2( 2 before 3 back)?") // the way back has a point if another unit had passed
				p.OK(p.Undo(point.Name))
				p.WantUndone(old, rows)
				p.Want(fmt.Sprint(lost(p)), `\d+ 0`)
			})
		})
	}
}

func TestAPointHasTheLastWriteOfTheOldUnit(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		const old = fakecluster.DbOnM1 + "Copies=1\n[X-Model]\nStopTime=9s\n"
		p.OpenShop(old)
		failToDeploy(p, old+"Migrates=rows\nFault=exit\n")
		p.Want(p.Notices(), ".*release 2 of shop has failed.*")
		migrated := p.RowsOn("rows", fakecluster.Damage)[0]
		rows := slices.DeleteFunc(p.Acknowledged("rows"), func(row int) bool { return row > migrated })
		o, err := p.Registry.Overview(p.Context())
		p.OK(err)
		p.Want(fmt.Sprint(o.Notices), ".*fleetctl rollback shop 1 --data.*")
		p.OK(p.Undo(""))
		p.WantUndone(old, rows)
		if strings.Contains(fmt.Sprint(p.Notices()), "has failed") {
			p.Errorf("the status still has the failed release: %v", p.Notices())
		}
		if err := p.Undo(""); !errors.Is(err, deploy.ErrNoPoint) {
			p.Errorf("a second undo gives %v, want ErrNoPoint", err)
		}
	})
}

func TestNoAdviceLeadsToAPointOnADeadMachine(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.OpenShop(fakecluster.Version(withFailover, ""))
		_, failure := p.Apply(fakecluster.Files(fakecluster.Version(withFailover, "Migrates=rows\nFault=exit")), deploy.PlanOptions{})
		offers := func() string {
			o, err := p.Registry.Overview(p.Context())
			p.OK(err)
			_, ok, err := deploy.UndoPointAfter(p.Context(), p.Client, failure)
			p.OK(err)
			return fmt.Sprint("status ", strings.Contains(fmt.Sprint(o.Notices), "rollback shop 1 --data"), ", apply ", ok)
		}
		time.Sleep(40 * time.Second)
		p.Want(offers(), "status true, apply true")
		p.PowerOff("m1")
		defer p.PowerOn("m1")
		time.Sleep(2 * fakecluster.TTL)
		p.Want(offers(), "status false, apply false")
		time.Sleep(2 * time.Minute)
		p.Want(p.Group().Machine+": "+offers(), "m2: status false, apply false")
	})
}

func TestAnUpdateThatHasPassedItsTrialCanBeUndoneAndRepeated(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		const worker = "-- worker.service --\n[Service]\nExecStart=/worker\n"
		old := fakecluster.Version("Copies=2", "") + fakecluster.Migration("") + worker
		next := fakecluster.Version("Copies=2", "Version=2") + fakecluster.Migration("Migrates=rows")
		p.OpenShop(old)
		rows := p.Acknowledged("rows")
		_, err := p.Apply(fakecluster.Files(next), deploy.PlanOptions{Prune: true, Application: "shop"})
		p.OK(err)
		p.Deploy(next + "-- blog.service --\n[Service]\nExecStart=/blog\n")
		p.OK(p.Client.MoveVolume(p.Limited(), "rows", "m1", "m2", nil))
		time.Sleep(30 * time.Minute) // unused files go meanwhile

		p.OK(p.Undo(p.Group().Kept[0].Name))
		p.Want(p.Where("worker.service")+"|"+p.Where("blog.service"), `m\d\|`)
		p.WantUndone(old, rows)

		p.Deploy(next)
		p.Want(p.RowsOn("rows", fakecluster.Damage), `\[\d+\]`) // the job has run again
	})
}

func TestAnUndoOfTheDataTakesBackTheTemplates(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		const tie = "[Unit]\nRequires=db.container\n"
		p.OpenShop(fakecluster.ShopWith("Copies=2") + fakecluster.WebRunning("/good") + tie)
		p.ScaleTo("web=2")
		time.Sleep(time.Hour)
		p.Deploy(fakecluster.ShopWith("Copies=2") + fakecluster.WebRunning("/bad") + tie)
		p.OK(p.Undo(""))
		p.ScaleTo("web=3")
		p.Want(p.Programs("web@1.service", "web@2.service", "web@3.service"), "/good /good /good")
	})
}

// Only the application of their template connects these instances with the data.
func TestAnUpdateOfScaledInstancesLeavesAPoint(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		good := fakecluster.ShopWith("Copies=2") + fakecluster.WebRunning("/good")
		p.OpenShop(good)
		p.ScaleTo("web=2")
		time.Sleep(time.Hour)
		before := len(p.Group().Kept)
		p.ScaleTo("web=3")
		p.Want(len(p.Group().Kept)-before, "0")

		rows := p.Acknowledged("rows")
		p.Deploy(fakecluster.ShopWith("Copies=2") + fakecluster.WebRunning("/bad") + "[X-Model]\nMigrates=rows\n")
		p.Want(len(p.Group().Kept)-before, "1")
		p.ScaleTo("web=4")
		p.OK(p.Undo(""))
		p.Want(p.Programs("web@1.service", "web@3.service")+"|"+p.Where("web@4.service"), `/good /good\|`)
		p.WantUndone(good, rows)

		p.PowerOff(p.Group().Machine)
		time.Sleep(time.Minute)
		out, _ := p.Apply(fakecluster.Files(fakecluster.ShopWith("Copies=2")+fakecluster.WebRunning("/next")), deploy.PlanOptions{})
		p.Want(out, ".*gets no recovery point from before this update: its machine is down.*")
	})
}

func TestTheDataOfAScaledInstanceBelongsToItsApplication(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.FolderName = "shop"
		w.Deploy("-- cache@.container --\n[Container]\nImage=db\nVolume=cache-%i:/c\n")
		w.ScaleTo("cache=1")
		volumes, err := w.Client.Volumes(w.Context())
		w.OK(err)
		w.Want(volumes[0].Name+" "+string(volumes[0].Application), "cache-1 shop")
	})
}

func TestFailedReleasesDoNotPushOutTheGoodPoint(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		old := fakecluster.Version("Copies=1", "Version=good")
		p.OpenShop(fakecluster.Version("Copies=1", ""))
		p.Deploy(old)
		time.Sleep(10 * time.Minute)
		rows := p.Acknowledged("rows")
		first := failToDeploy(p, fakecluster.Version("Copies=1", "Migrates=rows\nFault=exit"))
		for try := range 10 {
			point := failToDeploy(p, fakecluster.Version("Copies=1", fmt.Sprint("Migrates=rows\nFault=exit\nTry=", try/2)))
			advised, _ := p.Group().UndoPoint()
			if point.Name == first.Name || point.Name != advised.Name {
				p.Errorf("try %d leads to the point %s, want the last one, %s", try, point.Name, advised.Name)
			}
		}
		p.Want(kinds(p), "m1:live m1:snap( m1:undo){10}")
		p.OK(p.Undo(first.Name))
		p.WantUndone(old, rows)
	})
}

func TestHastyFixesDoNotPushOutTheGoodPoint(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		old := fakecluster.Version("Copies=1", "")
		p.OpenShop(old)
		rows := p.Acknowledged("rows")
		p.Deploy(fakecluster.Version("Copies=1", "Migrates=rows"))
		good := p.Group().Kept[0].Name
		for try := range 12 {
			p.Deploy(fakecluster.Version("Copies=1", fmt.Sprint("Try=", try)))
		}
		p.OK(p.Undo(good))
		p.WantUndone(old, rows)
	})
}

func TestAnUndoTakesAllGroupsOfTheApplication(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		pages := strings.Replace(wiki, "m1", "m2", 1)
		old := fakecluster.Version("Copies=1", "") + pages
		p.OpenShop(old)
		rows := p.Acknowledged("rows")
		point := failToDeploy(p, fakecluster.Version("Copies=1", "Migrates=rows\nMigrates=pages\nFault=exit")+pages)
		p.Want(p.RowsOn("pages", fakecluster.Damage), `\[\d.*`)
		q := record.Recovery{Volume: point.Volume}
		q.Kept = point.Name
		if _, err := deploy.UndoUpdate(p.Limited(), p.Client, q, deploy.RecoverOptions{}); !errors.Is(err, deploy.ErrRisky) {
			p.Errorf("got %v without Accept, want ErrRisky", err)
		}
		p.OK(p.Undo(""))
		p.WantUndone(old, rows)
		p.Want(p.RowsOn("pages", fakecluster.Damage), `\[\]`)
		p.Want(p.Points(), `\[kept before-update\]`)
	})
}

func TestOnlyANewFileOfTheApplicationLeavesAPoint(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.OpenShop(fakecluster.Version("Copies=2", "") + "-- api@.service --\n[Service]\nExecStart=/api\n-- api@1.service --\n[Service]\nExecStart=/api\n")
		p.OK(p.Client.Restart(p.Limited(), []string{fakecluster.DB, "web.service"}, nil))
		p.OK(p.Client.Drain(p.Limited(), "m1"))
		p.PowerOff("m3")
		p.PowerOn("m3")
		plan, err := deploy.NewScalePlan(p.Context(), p.Client, deploy.Scale{Template: "api@.service", Instances: 3})
		p.OK(err)
		p.OK(plan.Apply(p.Limited(), p.Client, deploy.WaitOptions{}))
		p.FolderName = "blog"
		p.Deploy("-- blog.service --\n[Service]\nExecStart=/blog\n")
		p.Want(p.Points(), `\[copy\]`)
	})
}

func TestAPointEnds(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.OpenShop(fakecluster.Version("Copies=1", ""))
		for try := range 3 {
			p.Deploy(fakecluster.Version("Copies=1", fmt.Sprint("Try=", try)))
		}
		p.Want(p.Notices(), `\[volume \S+ \(with \S+, \S+\) gets no backups\]`)
		p.OK(p.Client.ForgetKept(p.Context(), p.Group().Kept[0].Name))
		p.Want(kinds(p), "m1:live m1:snap m1:undo m1:undo")

		last := p.Group().Kept[1]
		p.Want(last.Update.Expires.Sub(last.Time), "168h0m0s")
		p.Locked(func() { p.Disks["m1"].IsFull = true })
		p.Want(kinds(p)+" "+p.Group().Kept[0].Name, "m1:live m1:snap m1:undo "+last.Name)

		p.OK(p.Registry.UpdateVolumeGroup(p.Context(), p.Group().ID, func(g *record.VolumeGroup) error {
			g.Kept[0].Update.Expires = time.Now()
			return nil
		}))
		p.Want(kinds(p), "m1:live m1:snap")
	})
}

func TestAnUpdateNeverLacksItsPointInSilence(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.OpenShop(fakecluster.Version("Copies=1", ""))
		p.Locked(func() { p.Disks["m1"].RefusesPoints = true })
		_, err := p.Apply(fakecluster.Files(fakecluster.Version("Copies=1", "Migrates=rows")), deploy.PlanOptions{})
		p.Want(err, ".*no recovery point from before the update: volume .*no space left.*")
		p.Want(p.Problems()+p.Where("web.service"), "m3")
		p.Want(p.RowsOn("rows", fakecluster.Damage), `\[\]`)

		p.PowerOff("m1")
		time.Sleep(time.Minute)
		out, _ := p.Apply(fakecluster.Files(fakecluster.Version("Copies=1", "Version=maintenance")), deploy.PlanOptions{}) // the database is down
		p.Want(out, ".*gets no recovery point from before this update: its machine is down.*")
		u, err := p.Registry.Unit(p.Context(), "web.service")
		p.OK(err)
		p.Want(u.Rollout.State, "complete")
		events, err := p.Registry.Events(p.Context(), time.Time{})
		p.OK(err)
		p.Want(events, ".*the update of web.service leaves no recovery point.*")
	})
}

func TestAnUndoSurvivesALossInEachPhase(t *testing.T) {
	phases := []record.MovePhase{record.MovePreparing, record.MoveStopping, record.MoveCopying, record.MoveStarting}
	for phase, lost := range sweep.Pairs(phases, []string{"m1", "m3"}) {
		t.Run(fmt.Sprint(phase, " ", lost), func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				old := fakecluster.Version("Copies=2", "")
				p.OpenShop(old)
				rows := p.Acknowledged("rows")
				p.Deploy(fakecluster.Version("Copies=2\n[X-Model]\nMigrates=rows", "Migrates=rows"))
				point := p.Group().Kept[0].Name
				result := make(chan error, 1)
				go func() { result <- p.Undo(point) }()
				p.AwaitPhase(phase)
				p.PowerOff(lost)
				time.Sleep(time.Minute)
				p.PowerOn(lost)
				time.Sleep(time.Minute)
				if <-result != nil {
					p.OK(p.Undo(point))
				}
				p.WantUndone(old, rows)
			})
		})
	}
}

func TestTheAdviceLeadsToTheNewestPoint(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=2\nRequire=hostname!=m3")
		p.EnableBackups()
		p.PowerOff("m2")
		time.Sleep(3 * time.Minute)
		p.OK(p.Client.BackupNow(p.Limited(), nil))
		p.PowerOff("m1")
		p.PowerOn("m2")
		time.Sleep(time.Minute)
		p.Want(p.Points(), `\[backup copy\]`)
		p.Want(p.Problems(), ".*go on with the last backup: fleetctl volume restore.*")
		wantRisks(p, record.MoveRestore, "", "two-writers")
		wantRisks(p, record.MoveFailover, "", "lost-writes m2 two-writers older-point backup")
	})
}

func TestACopyCountsAgainWhenItsPoolTakesWrites(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, withFailover+"\nRequire=hostname!=m3")
		p.EnableBackups()
		time.Sleep(time.Minute)
		p.Locked(func() { p.Disks["m2"].FailsWrites = true })
		time.Sleep(40 * time.Second)
		p.PowerOff("m1")
		p.Want(p.Problems(), ".*The newest point is the copy on m2 .*, but its pool has failed: .*read-only.*")
		wantRisks(p, record.MoveRestore, "", "newer-copies m2")
		p.Locked(func() { p.Disks["m2"].FailsWrites = false })
		time.Sleep(2 * time.Minute)
		p.Want(p.Where(fakecluster.DB), "m2")
	})
}

func TestAnUndoEndsAMigrationThatHangsAndARestoreSaysThatItWaits(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		old := fakecluster.Version("Copies=1", "") + fakecluster.Migration("")
		p.OpenShop(old)
		p.EnableBackups()
		rows := p.Acknowledged("rows")
		hanging := strings.Replace(fakecluster.Version("Copies=1", "")+fakecluster.Migration("Migrates=rows"), "RunTime=1s", "RunTime=5h", 1)
		p.OK(p.Registry.RollOut(p.Context(), "migrate.service", p.Parse(string(fakecluster.Files(hanging)["migrate.service"].Data))))
		time.Sleep(20 * time.Second)
		begin := time.Now()
		p.OK(p.Undo(""))
		if took := time.Since(begin); took > time.Minute {
			p.Errorf("the undo took %v", took)
		}
		p.WantUndone(old, rows)

		p.OK(p.Registry.RollOut(p.Context(), "migrate.service", p.Parse(string(fakecluster.Files(hanging)["migrate.service"].Data))))
		time.Sleep(20 * time.Second)
		var steps []string
		q := record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1"}
		_, _ = p.Client.RecoverVolume(p.Limited(), q, func(step string) { steps = append(steps, step) }) // it may time out
		p.Want(steps, ".*: waiting for a (rollout|running job).*")
	})
}

func TestTheNextVersionOfADestroyedApplicationLeavesAPoint(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		const old = fakecluster.DbOnM1 + "Copies=1\n"
		p.OpenShop(old)
		p.OK(p.Client.DestroyUnit(p.Context(), fakecluster.DB))
		time.Sleep(25 * time.Minute)
		rows := p.Acknowledged("rows")
		p.Deploy(old + "[X-Model]\nMigrates=rows\n")
		p.OK(p.Undo(""))
		p.WantUndone(old, rows)
	})
}

func TestDataOfAnUnknownOriginIsNotPreferredToABackup(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=1")
		p.EnableBackups()
		p.PowerOff("m1")
		p.Locked(func() { p.IsIdle = true })
		g := p.Group()
		p.Locked(func() { p.Disks["m2"].Trees[g.ID+"/live-drill"] = &fakecluster.Tree{Volumes: g.Volumes, Version: 1} })
		time.Sleep(2 * time.Minute)
		p.Want(p.Points(), `\[kept backup\]`)
		p.Want(p.Problems(), ".*go on with the last backup: .*but its origin is unknown.*")
		q := record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1", DryRun: true}
		q.Kept = p.Group().Kept[0].Name
		m, err := p.Client.RecoverVolume(p.Context(), q, nil)
		p.OK(err)
		p.Want(m.Risks, ".*older-point.*backup.*")
	})
}
