package deploy_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
)

// container returns a file for m1 with some mounts, and an open section [X-Fleet].
func container(volumes ...string) string {
	return "[Container]\nImage=db\nVolume=" + strings.Join(volumes, "\nVolume=") + "\n[X-Fleet]\nPrefer=hostname=m1\n"
}

func folderOf(name, text string) string { return "-- " + name + " --\n" + text }

func simulateStrake(t *testing.T, test func(p *pools)) {
	simulatePools(t, func(p *pools) {
		p.guardData()
		test(p)
	})
}

// runAsBefore starts a unit as an earlier release did.
func (p *pools) runAsBefore(name, text string) {
	p.storeAsBefore(name, text, record.Launched)
	time.Sleep(30 * time.Second)
}

func (p *pools) backUp() error { return p.client.BackupNow(p.limited(), nil) }

func (p *pools) setIdle(isIdle bool) { p.locked(func() { p.isIdle = isIdle }) }

// coverages describes all volumes that are not forgotten.
func (p *pools) coverages() string {
	l, err := p.reg.Layout(p.Context())
	p.ok(err)
	words := map[layout.Coverage]string{
		layout.NotCovered: "left out", layout.CoveredInPool: "in the pool", layout.CoveredInPlace: "in place", layout.CoverageUndecided: "undecided",
	}
	var all []string
	for _, v := range l.Volumes() {
		if !v.Forgotten {
			all = append(all, v.Name+" "+words[l.Coverage(v)])
		}
	}
	return strings.Join(slices.Compact(all), ", ")
}

// uploaded returns the volumes that some backup has.
func (p *pools) uploaded() (names []string) {
	p.locked(func() {
		for _, b := range p.backups {
			for i := 0; b.tree != nil && !b.isForgotten && i < len(b.tree.Volumes); i++ {
				names = append(names, b.tree.Volumes[i].Name)
			}
		}
	})
	slices.Sort(names)
	return slices.Compact(names)
}

// restoreLost accepts all risks, and returns their kinds.
func (p *pools) restoreLost() (risks []string, err error) {
	accept := func(plan deploy.VolumeRecovery) bool {
		for _, r := range plan.Move.Risks {
			risks = append(risks, fmt.Sprint(r.Kind, r.Volumes))
		}
		return true
	}
	time.Sleep(time.Minute)
	for _, failed := range deploy.RestoreAll(p.limited(), p.client, time.Time{}, deploy.RecoverOptions{Accept: accept}) {
		err = errors.Join(err, failed)
	}
	return risks, err
}

func (p *pools) wantAllRows() {
	p.Helper()
	p.want(p.problems(), "")
	p.want(fmt.Sprint(p.lost()), "0 0")
}

func TestWithoutAnOptionABusyDatabaseIsSavedAndComesBack(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		shop := folderOf(db, container("rows:/rows", "log:/log"))
		p.deploy(shop)
		time.Sleep(time.Minute)
		p.enableBackups()
		p.ok(p.backUp())
		p.want(fmt.Sprint(p.coverages(), "; ", p.startsOf(db), p.uploaded()), `log in the pool, rows in the pool; 1 \[log rows\]`)
		p.want(p.notices(), `\[\]`)

		p.deploy(shop + "[Service]\nEnvironment=V=2\n")
		p.want(p.points(), `.*before-update.*`)

		p.setIdle(true)
		p.ok(p.backUp())
		p.powerOff("m1")
		_, err := p.restoreLost()
		p.ok(err)
		p.wantAllRows()
	})
}

func TestAnExistingVolumeIsSavedInPlaceUntilItsNextUpdate(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		text := container("rows:/rows", "log:/log")
		p.runAsBefore(db, text)
		p.enableBackups()
		p.want(p.backUp(), `(?s)volume log: on m1: the files have changed while they were read\n.*Copies=1.*volume rows: .*`)
		p.want(p.problems(), `(?s)the backup of volume log cannot be made whole: .* \| Only the pool can save .*Copies=0.*`)
		p.want(p.uploaded(), `\[\]`)

		p.setIdle(true)
		time.Sleep(25 * time.Minute)
		p.want(fmt.Sprint(p.notices(), p.uploaded(), p.savedRows()), `\[\] \[log rows\] \[\d+\]`)
		time.Sleep(3 * time.Hour)
		p.want(p.savedRows(), `\[\d+\]`) // unchanged files get no further backup
		p.setIdle(false)
		time.Sleep(5 * time.Second)
		p.setIdle(true)
		time.Sleep(62 * time.Minute)
		p.want(p.savedRows(), `\[\d+ \d+\]`)
		p.startDaemon("m1", true)
		time.Sleep(time.Minute)
		p.want(fmt.Sprint(p.coverages(), "; ", p.startsOf(db)), "log in place, rows in place; 1")

		p.setIdle(false)
		plan, err := p.planFor(folderOf(db, text))
		p.ok(err)
		p.want(plan.Warnings, `.*its volumes now enter the pool.*`)
		p.want(plan.Diff(plan.Changes[0]), `(?s).*\+ ?Pool=auto.*`)
		p.deploy(folderOf(db, text))
		p.ok(p.backUp())
		p.want(fmt.Sprint(p.coverages(), "; ", p.startsOf(db)), "log in the pool, rows in the pool; 2")
		p.wantAllRows()
	})
}

func TestAWriteDuringABackupInPlaceWithdrawsIt(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		p.runAsBefore(db, container("rows:/rows"))
		p.setIdle(true)
		p.enableBackups()
		p.ok(p.backUp())
		p.locked(func() { p.backups = nil })
		done := make(chan error)
		go func() { done <- p.backUp() }()
		time.Sleep(readTime / 2)
		p.setIdle(false)
		time.Sleep(time.Second)
		p.setIdle(true)
		p.ok(<-done)
		var kept []bool
		p.locked(func() {
			for _, b := range p.backups {
				if b.tree != nil {
					kept = append(kept, !b.isForgotten)
				}
			}
		})
		p.want(kept, `\[false true\]`)
	})
}

func TestABackupInPlaceComesBackOnItsMachineAndOnAnother(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		p.runAsBefore(db, container("rows:/rows", "/srv/wal:/wal")+"Backup=/srv/wal\n")
		p.setIdle(true)
		p.enableBackups()
		p.ok(p.backUp())
		restore := record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1"}
		points, err := p.client.RecoveryPoints(p.Context(), "rows", "m1")
		p.ok(err)
		p.want(points.Points[0].Kind, "backup")

		p.locked(func() { p.disks["m1"].plain.Rows = map[string][]int{"rows": {1}, "/srv/wal": {1}} })
		_, err = p.client.RecoverVolume(p.limited(), restore, nil)
		p.ok(err)
		p.wantAllRows()

		p.powerOff("m1")
		time.Sleep(time.Minute)
		p.want(p.backUp(), `volume /srv/wal: m1 is down\nvolume rows: m1 is down`)
		p.want(p.problems(), `(?s).*volume rows gets no backups, because it is out of reach on m1.*fleetctl volume restore rows.*`)
		restore.Dir = "/old"
		_, err = p.client.RecoverVolume(p.limited(), restore, nil)
		p.ok(err)
		p.locked(func() { p.want(len(p.extracted.Rows["rows"]), fmt.Sprint(len(p.rows["rows"]))) })

		risks, err := p.restoreLost()
		p.ok(err)
		p.want(risks, `\[two-writers\[\]\]`)
		p.wantAllRows()
		p.ok(p.backUp())
	})
}

func TestAFailedRestoreInPlaceChangesAndLeavesNothing(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		p.runAsBefore(db, container("rows:/rows"))
		p.setIdle(true)
		p.enableBackups()
		p.ok(p.backUp())
		p.locked(func() { p.isRotten = true })
		_, err := p.client.RecoverVolume(p.limited(), record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1"}, nil)
		p.want(err, `.*"rows/table".*Nothing has changed.*--partial.*`)
		p.wantAllRows()
		names, _ := p.disks["m1"].List(p.Context())
		p.want(fmt.Sprint(names, p.startsOf(db)), `\[\] 1`)
	})
}

func TestMissingFilesAreNoBackup(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		p.runAsBefore(db, container("rows:/rows"))
		p.setIdle(true)
		p.swap("m1", "rows")
		p.enableBackups()
		p.want(p.backUp(), `volume rows: on m1: volume rows: file does not exist`)
		p.want(p.problems(), `(?s).*the backup of volume rows cannot be made whole.*Bring its files back.*`)
	})
}

func TestAUnitRunsAndIsSavedWithoutRoomForAPool(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		p.locked(func() { p.disks["m1"].isFull = true })
		shared := func(version string) string {
			return folderOf(db, container("rows:/rows")) + folderOf("web.container", container("rows:/rows")+"[Service]\nEnvironment=V="+version+"\n")
		}
		p.deploy(shared("1"))
		p.deploy(shared("2"))
		p.setIdle(true)
		p.enableBackups()
		p.ok(p.backUp())
		p.want(fmt.Sprint(p.coverages(), "; ", p.startsOf(db), p.uploaded()), `rows in place; 1 \[rows\]`)

		p.locked(func() { p.disks["m1"].isFull = false })
		p.deploy(shared("2") + folderOf("new.container", container("rows:/rows")))
		p.startDaemon("m1", true)
		time.Sleep(time.Minute)
		p.want(fmt.Sprint(p.coverages(), "; ", p.startsOf(db)), `rows in place; 1`)

		p.deploy(shared("3"))
		p.want(p.coverages(), `rows in the pool`)
		p.wantAllRows()
	})
}

func TestARollbackLeavesTheVolumesInThePool(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		p.runAsBefore(db, container("rows:/rows"))
		_, err := p.apply(files(folderOf(db, container("rows:/rows")+"[X-Model]\nFault=exit\n")), deploy.PlanOptions{})
		p.want(err, "(?s).*failed.*")
		time.Sleep(time.Minute)
		p.want(fmt.Sprint(p.coverages(), "; ", p.where(db)), "rows in the pool; m1")
		p.want(fmt.Sprint(p.lost()), "0 0")
	})
}

func TestAUnitOptsOut(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		project := func(cache string) string {
			return "\n  db: {image: db, volumes: ['rows:/rows']}\n  cache: {image: db, volumes: ['cache:/c'], x-fleet: {" + cache + "}}\nvolumes: {rows: {name: rows}, cache: {name: cache}}\n"
		}
		for _, step := range [][2]string{
			{"", "cache in the pool, rows in the pool"},
			{"Pool: no", "cache in place, rows in the pool"},
			{"Copies: 1", "cache in the pool, rows in the pool"},
			{"Copies: 0", "cache left out, rows in the pool"},
		} {
			p.want(p.up(project(step[0])), "<nil>")
			time.Sleep(time.Minute)
			p.want(p.coverages(), step[1])
		}
		p.ok(p.client.DestroyUnit(p.Context(), "shop-cache.container"))
		p.enableBackups()
		p.ok(p.backUp())
		p.want(fmt.Sprint(p.coverages(), p.uploaded()), `cache left out, rows in the pool\[rows\]`)
	})
}

func TestTheVolumeOfAnImageStartsInThePool(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		p.locked(func() { p.inspection = &inspection{volumes: map[string][]string{"db:1": {"/data"}}} })
		const services = "\n  db: {image: db:1}\n"
		for range 2 {
			p.want(p.up(services), "<nil>")
			p.want(fmt.Sprint(p.coverages(), "; ", p.startsOf("shop-db.container")), `\S+ in the pool; 1`)
		}
	})
}

func TestAnUpgradeUploadsNoOutsideFolderUnasked(t *testing.T) {
	for choice, want := range map[string]string{
		"Backup":   `/mnt/media in place, rows in the pool; \[/mnt/media rows\]`,
		"NoBackup": `/mnt/media left out, rows in the pool; \[rows\]`,
	} {
		t.Run(choice, func(t *testing.T) {
			simulateStrake(t, func(p *pools) {
				text := container("rows:/rows", "/mnt/media:/media")
				p.runAsBefore(db, text)
				p.setIdle(true)
				p.enableBackups()
				p.deploy(folderOf(db, text))
				const finding = `(?s).*/mnt/media \(3072.0 GiB\) is outside its project.*Backup=/mnt/media.*NoBackup=/mnt/media.*`
				p.want(p.backUp(), finding)
				p.want(p.adviceFor("backup-partial"), `.*Backup=/mnt/media.*NoBackup=/mnt/media.*`)
				p.want(p.notices(), `.*3072.0 GiB.*`)
				p.want(fmt.Sprint(p.problems(), p.coverages(), p.uploaded()), `/mnt/media undecided, rows in the pool\[rows\]`)

				p.deploy(folderOf(db, text+choice+"=/mnt/media\n"))
				p.ok(p.backUp())
				p.want(fmt.Sprint(p.coverages(), "; ", p.uploaded()), want)
				p.want(p.notices(), `\[\]`)

				p.powerOff("m1")
				risks, err := p.restoreLost()
				p.ok(err)
				if choice == "NoBackup" {
					p.want(risks, `\[no-backup\[/mnt/media\] two-writers\[\]\]`)
					p.locked(func() { delete(p.rows, "/mnt/media") })
				}
				p.wantAllRows()
				p.want(p.coverages(), strings.Split(want, ";")[0])
			})
		})
	}
}

func TestEachKindOfMountGetsItsCoverage(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		p.setIdle(true)
		folder := folderOf("agent.container", container("/var/run/docker.sock:/s", "/etc/localtime:/t", "/proc:/p", "/:/host", "/var/log:/l", "/mnt/films:/f:ro")) +
			folderOf("web.container", container("/srv/uploads:/u", "pages:/p")) +
			folderOf("cache.container", container("cache:/c")+"Pin=no\n") +
			folderOf("node.container", "[Container]\nImage=db\nVolume=state:/s\n[X-Fleet]\nGlobal=yes\n") +
			folderOf("ledger.service", "[Service]\nExecStart=/ledger\nStateDirectory=ledger\n") +
			folderOf("old.service", "[Service]\nExecStart=/usr/bin/podman run -v notes:/n -v /srv/old:/o old\n")
		p.deploy(folder)
		p.want(p.coverages(), "/srv/old in place, /srv/uploads in place, /var/lib/ledger in the pool, /var/log left out, "+
			"cache left out, notes in the pool, pages in the pool, state in place")
		out, err := p.apply(files(folder), deploy.PlanOptions{})
		p.want(fmt.Sprint(out, err), "<nil>")
	})
}

func TestAVolumeOfDockerIsAProblem(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		p.deploy(folderOf("old.service", "[Service]\nExecStart=/usr/bin/docker run -v notes:/n old\n"))
		p.enableBackups()
		p.want(p.backUp(), `volume notes: on m.: volume notes: it belongs to Docker`)
	})
}

func TestApplicationsOnOneNetworkKeepTheirDataApart(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		onProxy := func(volume string) string { return container(volume+":/data") + "[Container]\nNetwork=proxy\n" }
		for name, folder := range map[string]string{"shop": folderOf(db, onProxy("rows")), "wiki": folderOf("wiki.container", onProxy("pages"))} {
			_, err := p.apply(files(folder), deploy.PlanOptions{Application: name})
			p.ok(err)
		}
		p.want(fmt.Sprint(len(p.groups()), p.group().Units), `2 \[db.container\]`)
		p.setIdle(true)
		p.enableBackups()
		p.ok(p.backUp())
		p.powerOff("m1")
		_, err := p.restoreLost()
		p.ok(err)
		p.wantAllRows()
		p.want(p.coverages(), "pages in the pool, rows in the pool")
	})
}

func TestTheStatusAdvisesNoRestoreWhileOneRuns(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		p.runAsBefore(db, container("rows:/rows"))
		p.setIdle(true)
		p.enableBackups()
		p.ok(p.backUp())
		p.powerOff("m1")
		time.Sleep(time.Minute)
		p.slowVolumes.Store(true)
		result := make(chan error, 1)
		go func() {
			_, err := p.restoreLost()
			result <- err
		}()
		var seen string
		for len(result) == 0 {
			seen += p.problems()
			time.Sleep(50 * time.Millisecond)
		}
		p.ok(<-result)
		p.want(seen, `(?s).*out of reach on m1[^\n]*Wait: its restore to m. is running.*`)
	})
}
