package deploy_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
)

// damage is the key in tree.Rows that a unit with the option Migrates= of its model sets, as soon as it starts.
const damage = "damage"

// migrate changes the live data of the volumes that a starting unit names, on any machine. The caller holds the lock.
func (p *pools) migrate(u *modelUnit) {
	for _, volume := range u.get("Migrates") {
		for _, d := range p.disks {
			if t := d.at(volume); t != nil && t != d.plain {
				t.Rows[damage] = append(slices.Clip(t.Rows[damage]), p.clock)
				t.Version++
			}
		}
	}
}

// version returns the shop with a web server on m3. Only the application connects that unit with the data.
func version(options, web string) string {
	return shopWith(options) + "-- web.service --\n[Service]\nExecStart=/web\n[X-Fleet]\nMachineID=m3\n[X-Model]\n" + web + "\n"
}

// migration returns a job beside the database.
func migration(model string) string {
	return "-- migrate.service --\n[Unit]\nRequires=db.service\n[Service]\nType=oneshot\n[X-Fleet]\nOnce=yes\n[X-Model]\nRunTime=1s\n" + model + "\n"
}

func (p *pools) openShop(text string) {
	p.Helper()
	p.folderName = "shop"
	p.deploy(text)
	time.Sleep(80 * time.Second)
}

// failToDeploy returns the point that the failure leads to.
func (p *pools) failToDeploy(text string) record.RecoveryPoint {
	p.Helper()
	_, failure := p.apply(files(text), deploy.PlanOptions{})
	point, ok, err := deploy.UndoPointAfter(p.Context(), p.client, failure)
	if !ok {
		p.Fatalf("got no point and %v after the error %v", err, failure)
	}
	time.Sleep(40 * time.Second)
	return point
}

func (p *pools) undo(kept string) error {
	q := record.Recovery{Volume: "rows"}
	q.Kept = kept
	_, err := deploy.UndoUpdate(p.limited(), p.client, q, deploy.RecoverOptions{Accept: func(deploy.VolumeRecovery) bool { return true }})
	return err
}

func (p *pools) acknowledged(volume string) (rows []int) {
	p.locked(func() { rows = slices.Clone(p.rows[volume]) })
	return rows
}

func (p *pools) rowsOn(volume, key string) (rows []int) {
	p.Helper()
	groups := p.groups()
	g := groups[slices.IndexFunc(groups, func(g record.VolumeGroup) bool { return g.Has(volume) })]
	p.locked(func() { rows = p.disks[g.Machine].at(volume).Rows[key] })
	return rows
}

// wantUndone requires the files of a folder, no damage, and some rows.
func (p *pools) wantUndone(text string, rows []int) {
	p.Helper()
	p.want(p.problems(), "")
	p.want(p.rowsOn("rows", damage), `\[\]`)
	live := p.rowsOn("rows", "rows")
	if len(live) < len(rows) || !slices.Equal(live[:len(rows)], rows) {
		p.Errorf("got the rows %v, want them to begin with %v", live, rows)
	}
	changes, err := p.apply(files(text), deploy.PlanOptions{})
	p.ok(err)
	if strings.Contains(changes, "replace") || strings.Contains(changes, "start") {
		p.Errorf("the old folder still has changes: %s", changes)
	}
}

func (p *pools) points() (kinds []string) {
	p.Helper()
	list, err := p.client.RecoveryPoints(p.Context(), "rows", p.group().Machine)
	p.ok(err)
	for _, point := range list.Points {
		kinds = append(kinds, string(point.Kind))
	}
	return kinds
}

// A later rollout of the first file can fail before it reaches the data. The old point would undo much more.
func TestAPointBelongsOnlyToTheLastUpdateOfAUnit(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.openShop(version("Copies=2", ""))
		var hashes []string
		for _, change := range []string{"Note=1", "Note=2"} {
			p.deploy(version("Copies=2", change))
			time.Sleep(time.Hour)
			u, err := p.reg.Unit(p.Context(), "web.service")
			p.ok(err)
			hashes = append(hashes, u.Hash.String())
		}
		p.want(p.points(), `\[copy before-update before-update\]`)
		isUp := func(string) bool { return true }
		_, first := p.groups().UndoPoint("web.service", hashes[0], isUp)
		_, second := p.groups().UndoPoint("web.service", hashes[1], isUp)
		_, lost := p.groups().UndoPoint("web.service", hashes[1], func(string) bool { return false })
		p.want(fmt.Sprint(first, second, lost), "false true false")
	})
}

func TestOneCommandTakesBackAFailedUpdateWithItsData(t *testing.T) {
	old := version("Copies=2", "")
	const bad = "Migrates=rows\nFault=exit"
	for name, next := range map[string]string{
		"in the database":    version("Copies=2\n[X-Model]\n"+bad, ""),
		"on another machine": version("Copies=2", bad),
		"in a new job":       old + migration(bad),
		"with a new volume":  version("Copies=2\n[Container]\nVolume=cache:/cache", bad),
	} {
		t.Run(name, func(t *testing.T) {
			simulatePools(t, func(p *pools) {
				p.openShop(old)
				p.want(p.points(), `\[copy\]`)
				rows := p.acknowledged("rows")
				p.locked(func() { p.allowsTornVolumes = name == "with a new volume" })
				point := p.failToDeploy(next)
				p.want(p.rowsOn("rows", damage), `\[\d.*`)                    // data never goes back unasked
				p.want(p.pointsOfReleases(), "1 before 2( 2 before 3 back)?") // the way back has a point if another unit had passed
				p.ok(p.undo(point.Name))
				p.wantUndone(old, rows)
				p.want(fmt.Sprint(p.lost()), `\d+ 0`)
			})
		})
	}
}

func TestAPointHasTheLastWriteOfTheOldUnit(t *testing.T) {
	simulatePools(t, func(p *pools) {
		const old = dbOnM1 + "Copies=1\n[X-Model]\nStopTime=9s\n"
		p.openShop(old)
		p.failToDeploy(old + "Migrates=rows\nFault=exit\n")
		p.want(p.notices(), ".*release 2 of shop has failed.*")
		migrated := p.rowsOn("rows", damage)[0]
		rows := slices.DeleteFunc(p.acknowledged("rows"), func(row int) bool { return row > migrated })
		o, err := p.reg.Overview(p.Context())
		p.ok(err)
		p.want(fmt.Sprint(o.Notices), ".*fleetctl rollback shop 1 --data.*")
		p.ok(p.undo(""))
		p.wantUndone(old, rows)
		if strings.Contains(fmt.Sprint(p.notices()), "has failed") {
			p.Errorf("the status still has the failed release: %v", p.notices())
		}
		if err := p.undo(""); !errors.Is(err, deploy.ErrNoPoint) {
			p.Errorf("a second undo gives %v, want ErrNoPoint", err)
		}
	})
}

func TestNoAdviceLeadsToAPointOnADeadMachine(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.openShop(version(withFailover, ""))
		_, failure := p.apply(files(version(withFailover, "Migrates=rows\nFault=exit")), deploy.PlanOptions{})
		offers := func() string {
			o, err := p.reg.Overview(p.Context())
			p.ok(err)
			_, ok, err := deploy.UndoPointAfter(p.Context(), p.client, failure)
			p.ok(err)
			return fmt.Sprint("status ", strings.Contains(fmt.Sprint(o.Notices), "rollback shop 1 --data"), ", apply ", ok)
		}
		time.Sleep(40 * time.Second)
		p.want(offers(), "status true, apply true")
		p.powerOff("m1")
		defer p.powerOn("m1")
		time.Sleep(2 * ttl)
		p.want(offers(), "status false, apply false")
		time.Sleep(2 * time.Minute)
		p.want(p.group().Machine+": "+offers(), "m2: status false, apply false")
	})
}

func TestAnUpdateThatHasPassedItsTrialCanBeUndoneAndRepeated(t *testing.T) {
	simulatePools(t, func(p *pools) {
		const worker = "-- worker.service --\n[Service]\nExecStart=/worker\n"
		old := version("Copies=2", "") + migration("") + worker
		next := version("Copies=2", "Version=2") + migration("Migrates=rows")
		p.openShop(old)
		rows := p.acknowledged("rows")
		_, err := p.apply(files(next), deploy.PlanOptions{Prune: true, Application: "shop"})
		p.ok(err)
		p.deploy(next + "-- blog.service --\n[Service]\nExecStart=/blog\n")
		p.ok(p.client.MoveVolume(p.limited(), "rows", "m1", "m2", nil))
		time.Sleep(30 * time.Minute) // unused files go meanwhile

		p.ok(p.undo(p.group().Kept[0].Name))
		p.want(p.where("worker.service")+"|"+p.where("blog.service"), `m\d\|`)
		p.wantUndone(old, rows)

		p.deploy(next)
		p.want(p.rowsOn("rows", damage), `\[\d+\]`) // the job has run again
	})
}

func TestAnUndoOfTheDataTakesBackTheTemplates(t *testing.T) {
	simulatePools(t, func(p *pools) {
		const tie = "[Unit]\nRequires=db.container\n"
		p.openShop(shopWith("Copies=2") + webRunning("/good") + tie)
		p.scaleTo("web=2")
		time.Sleep(time.Hour)
		p.deploy(shopWith("Copies=2") + webRunning("/bad") + tie)
		p.ok(p.undo(""))
		p.scaleTo("web=3")
		p.want(p.programs("web@1.service", "web@2.service", "web@3.service"), "/good /good /good")
	})
}

// Only the application of their template connects these instances with the data.
func TestAnUpdateOfScaledInstancesLeavesAPoint(t *testing.T) {
	simulatePools(t, func(p *pools) {
		good := shopWith("Copies=2") + webRunning("/good")
		p.openShop(good)
		p.scaleTo("web=2")
		time.Sleep(time.Hour)
		before := len(p.group().Kept)
		p.scaleTo("web=3")
		p.want(len(p.group().Kept)-before, "0")

		rows := p.acknowledged("rows")
		p.deploy(shopWith("Copies=2") + webRunning("/bad") + "[X-Model]\nMigrates=rows\n")
		p.want(len(p.group().Kept)-before, "1")
		p.scaleTo("web=4")
		p.ok(p.undo(""))
		p.want(p.programs("web@1.service", "web@3.service")+"|"+p.where("web@4.service"), `/good /good\|`)
		p.wantUndone(good, rows)

		p.powerOff(p.group().Machine)
		time.Sleep(time.Minute)
		out, _ := p.apply(files(shopWith("Copies=2")+webRunning("/next")), deploy.PlanOptions{})
		p.want(out, ".*gets no recovery point from before this update: its machine is down.*")
	})
}

func TestTheDataOfAScaledInstanceBelongsToItsApplication(t *testing.T) {
	simulate(t, func(w *world) {
		w.folderName = "shop"
		w.deploy("-- cache@.container --\n[Container]\nImage=db\nVolume=cache-%i:/c\n")
		w.scaleTo("cache=1")
		volumes, err := w.client.Volumes(w.Context())
		w.ok(err)
		w.want(volumes[0].Name+" "+string(volumes[0].Application), "cache-1 shop")
	})
}

func TestFailedReleasesDoNotPushOutTheGoodPoint(t *testing.T) {
	simulatePools(t, func(p *pools) {
		old := version("Copies=1", "Version=good")
		p.openShop(version("Copies=1", ""))
		p.deploy(old)
		time.Sleep(10 * time.Minute)
		rows := p.acknowledged("rows")
		first := p.failToDeploy(version("Copies=1", "Migrates=rows\nFault=exit"))
		for try := range 10 {
			point := p.failToDeploy(version("Copies=1", fmt.Sprint("Migrates=rows\nFault=exit\nTry=", try/2)))
			advised, _ := p.group().UndoPoint()
			if point.Name == first.Name || point.Name != advised.Name {
				p.Errorf("try %d leads to the point %s, want the last one, %s", try, point.Name, advised.Name)
			}
		}
		p.want(p.kinds(), "m1:live m1:snap( m1:undo){10}")
		p.ok(p.undo(first.Name))
		p.wantUndone(old, rows)
	})
}

func TestHastyFixesDoNotPushOutTheGoodPoint(t *testing.T) {
	simulatePools(t, func(p *pools) {
		old := version("Copies=1", "")
		p.openShop(old)
		rows := p.acknowledged("rows")
		p.deploy(version("Copies=1", "Migrates=rows"))
		good := p.group().Kept[0].Name
		for try := range 12 {
			p.deploy(version("Copies=1", fmt.Sprint("Try=", try)))
		}
		p.ok(p.undo(good))
		p.wantUndone(old, rows)
	})
}

func TestAnUndoTakesAllGroupsOfTheApplication(t *testing.T) {
	simulatePools(t, func(p *pools) {
		pages := strings.Replace(wiki, "m1", "m2", 1)
		old := version("Copies=1", "") + pages
		p.openShop(old)
		rows := p.acknowledged("rows")
		point := p.failToDeploy(version("Copies=1", "Migrates=rows\nMigrates=pages\nFault=exit") + pages)
		p.want(p.rowsOn("pages", damage), `\[\d.*`)
		q := record.Recovery{Volume: point.Volume}
		q.Kept = point.Name
		if _, err := deploy.UndoUpdate(p.limited(), p.client, q, deploy.RecoverOptions{}); !errors.Is(err, deploy.ErrRisky) {
			p.Errorf("got %v without Accept, want ErrRisky", err)
		}
		p.ok(p.undo(""))
		p.wantUndone(old, rows)
		p.want(p.rowsOn("pages", damage), `\[\]`)
		p.want(p.points(), `\[kept before-update\]`)
	})
}

func TestOnlyANewFileOfTheApplicationLeavesAPoint(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.openShop(version("Copies=2", "") + "-- api@.service --\n[Service]\nExecStart=/api\n-- api@1.service --\n[Service]\nExecStart=/api\n")
		p.ok(p.client.Restart(p.limited(), []string{db, "web.service"}, nil))
		p.ok(p.client.Drain(p.limited(), "m1"))
		p.powerOff("m3")
		p.powerOn("m3")
		plan, err := deploy.NewScalePlan(p.Context(), p.client, deploy.Scale{Template: "api@.service", Instances: 3})
		p.ok(err)
		p.ok(plan.Apply(p.limited(), p.client, deploy.WaitOptions{}))
		p.folderName = "blog"
		p.deploy("-- blog.service --\n[Service]\nExecStart=/blog\n")
		p.want(p.points(), `\[copy\]`)
	})
}

func TestAPointEnds(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.openShop(version("Copies=1", ""))
		for try := range 3 {
			p.deploy(version("Copies=1", fmt.Sprint("Try=", try)))
		}
		p.want(p.notices(), `\[volume \S+ \(with \S+, \S+\) gets no backups\]`)
		p.ok(p.client.ForgetKept(p.Context(), p.group().Kept[0].Name))
		p.want(p.kinds(), "m1:live m1:snap m1:undo m1:undo")

		last := p.group().Kept[1]
		p.want(last.Update.Expires.Sub(last.Time), "168h0m0s")
		p.locked(func() { p.disks["m1"].isFull = true })
		p.want(p.kinds()+" "+p.group().Kept[0].Name, "m1:live m1:snap m1:undo "+last.Name)

		p.ok(p.reg.UpdateVolumeGroup(p.Context(), p.group().ID, func(g *record.VolumeGroup) error {
			g.Kept[0].Update.Expires = time.Now()
			return nil
		}))
		p.want(p.kinds(), "m1:live m1:snap")
	})
}

func TestAnUpdateNeverLacksItsPointInSilence(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.openShop(version("Copies=1", ""))
		p.locked(func() { p.disks["m1"].refusesPoints = true })
		_, err := p.apply(files(version("Copies=1", "Migrates=rows")), deploy.PlanOptions{})
		p.want(err, ".*no recovery point from before the update: volume .*no space left.*")
		p.want(p.problems()+p.where("web.service"), "m3")
		p.want(p.rowsOn("rows", damage), `\[\]`)

		p.powerOff("m1")
		time.Sleep(time.Minute)
		out, _ := p.apply(files(version("Copies=1", "Version=maintenance")), deploy.PlanOptions{}) // the database is down
		p.want(out, ".*gets no recovery point from before this update: its machine is down.*")
		u, err := p.reg.Unit(p.Context(), "web.service")
		p.ok(err)
		p.want(u.Rollout.State, "complete")
		events, err := p.reg.Events(p.Context(), time.Time{})
		p.ok(err)
		p.want(events, ".*the update of web.service leaves no recovery point.*")
	})
}

func TestAnUndoSurvivesALossInEachPhase(t *testing.T) {
	for _, phase := range []record.MovePhase{record.MovePreparing, record.MoveStopping, record.MoveCopying, record.MoveStarting} {
		for _, lost := range []string{"m1", "m3"} {
			t.Run(fmt.Sprint(phase, " ", lost), func(t *testing.T) {
				simulatePools(t, func(p *pools) {
					old := version("Copies=2", "")
					p.openShop(old)
					rows := p.acknowledged("rows")
					p.deploy(version("Copies=2\n[X-Model]\nMigrates=rows", "Migrates=rows"))
					point := p.group().Kept[0].Name
					result := make(chan error, 1)
					go func() { result <- p.undo(point) }()
					p.awaitPhase(phase)
					p.powerOff(lost)
					time.Sleep(time.Minute)
					p.powerOn(lost)
					time.Sleep(time.Minute)
					if <-result != nil {
						p.ok(p.undo(point))
					}
					p.wantUndone(old, rows)
				})
			})
		}
	}
}

func TestTheAdviceLeadsToTheNewestPoint(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=2\nRequire=hostname!=m3")
		p.enableBackups()
		p.powerOff("m2")
		time.Sleep(3 * time.Minute)
		p.ok(p.client.BackupNow(p.limited(), nil))
		p.powerOff("m1")
		p.powerOn("m2")
		time.Sleep(time.Minute)
		p.want(p.points(), `\[backup copy\]`)
		p.want(p.problems(), ".*go on with the last backup: fleetctl volume restore.*")
		p.wantRisks(record.MoveRestore, "", "two-writers")
		p.wantRisks(record.MoveFailover, "", "lost-writes m2 two-writers older-point backup")
	})
}

func TestACopyCountsAgainWhenItsPoolTakesWrites(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open(withFailover + "\nRequire=hostname!=m3")
		p.enableBackups()
		time.Sleep(time.Minute)
		p.locked(func() { p.disks["m2"].failsWrites = true })
		time.Sleep(40 * time.Second)
		p.powerOff("m1")
		p.want(p.problems(), ".*The newest point is the copy on m2 .*, but its pool has failed: .*read-only.*")
		p.wantRisks(record.MoveRestore, "", "newer-copies m2")
		p.locked(func() { p.disks["m2"].failsWrites = false })
		time.Sleep(2 * time.Minute)
		p.want(p.where(db), "m2")
	})
}

func TestAnUndoEndsAMigrationThatHangsAndARestoreSaysThatItWaits(t *testing.T) {
	simulatePools(t, func(p *pools) {
		old := version("Copies=1", "") + migration("")
		p.openShop(old)
		p.enableBackups()
		rows := p.acknowledged("rows")
		hanging := strings.Replace(version("Copies=1", "")+migration("Migrates=rows"), "RunTime=1s", "RunTime=5h", 1)
		p.ok(p.reg.RollOut(p.Context(), "migrate.service", p.parse(string(files(hanging)["migrate.service"].Data))))
		time.Sleep(20 * time.Second)
		begin := time.Now()
		p.ok(p.undo(""))
		if took := time.Since(begin); took > time.Minute {
			p.Errorf("the undo took %v", took)
		}
		p.wantUndone(old, rows)

		p.ok(p.reg.RollOut(p.Context(), "migrate.service", p.parse(string(files(hanging)["migrate.service"].Data))))
		time.Sleep(20 * time.Second)
		var steps []string
		q := record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1"}
		_, _ = p.client.RecoverVolume(p.limited(), q, func(step string) { steps = append(steps, step) }) // it may time out
		p.want(steps, ".*: waiting for a (rollout|running job).*")
	})
}

func TestTheNextVersionOfADestroyedApplicationLeavesAPoint(t *testing.T) {
	simulatePools(t, func(p *pools) {
		const old = dbOnM1 + "Copies=1\n"
		p.openShop(old)
		p.ok(p.client.DestroyUnit(p.Context(), db))
		time.Sleep(25 * time.Minute)
		rows := p.acknowledged("rows")
		p.deploy(old + "[X-Model]\nMigrates=rows\n")
		p.ok(p.undo(""))
		p.wantUndone(old, rows)
	})
}

func TestDataOfAnUnknownOriginIsNotPreferredToABackup(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=1")
		p.enableBackups()
		p.powerOff("m1")
		p.locked(func() { p.isIdle = true })
		g := p.group()
		p.locked(func() { p.disks["m2"].trees[g.ID+"/live-drill"] = &tree{Volumes: g.Volumes, Version: 1} })
		time.Sleep(2 * time.Minute)
		p.want(p.points(), `\[kept backup\]`)
		p.want(p.problems(), ".*go on with the last backup: .*but its origin is unknown.*")
		q := record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1", DryRun: true}
		q.Kept = p.group().Kept[0].Name
		m, err := p.client.RecoverVolume(p.Context(), q, nil)
		p.ok(err)
		p.want(m.Risks, ".*older-point.*backup.*")
	})
}
