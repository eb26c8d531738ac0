package copies_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

// container returns a file for m1 with some mounts, and an open section [X-Fleet].
func container(volumes ...string) string {
	return "[Container]\nImage=db\nVolume=" + strings.Join(volumes, "\nVolume=") + "\n[X-Fleet]\nPrefer=hostname=m1\n"
}

func folderOf(name, text string) string { return "-- " + name + " --\n" + text }

// runAsBefore starts a unit as an earlier release did.
func runAsBefore(p *fakecluster.Pools, name, text string) {
	p.StoreAsBefore(name, text, record.Launched)
	time.Sleep(30 * time.Second)
}

// coverages describes all volumes that are not forgotten.
func coverages(p *fakecluster.Pools) string {
	l, err := p.Registry.Layout(p.Context())
	p.OK(err)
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
func uploaded(p *fakecluster.Pools) (names []string) {
	p.Locked(func() {
		for _, b := range p.Backups {
			for i := 0; b.Tree != nil && !b.IsForgotten && i < len(b.Tree.Volumes); i++ {
				names = append(names, b.Tree.Volumes[i].Name)
			}
		}
	})
	slices.Sort(names)
	return slices.Compact(names)
}

// restoreLost accepts all risks, and returns their kinds.
func restoreLost(p *fakecluster.Pools) (risks []string, err error) {
	accept := func(plan deploy.VolumeRecovery) bool {
		for _, r := range plan.Move.Risks {
			risks = append(risks, fmt.Sprint(r.Kind, r.Volumes))
		}
		return true
	}
	time.Sleep(time.Minute)
	for _, failed := range deploy.RestoreAll(p.Limited(), p.Client, time.Time{}, deploy.RecoverOptions{Accept: accept}) {
		err = errors.Join(err, failed)
	}
	return risks, err
}

func wantAllRows(p *fakecluster.Pools) {
	p.Helper()
	p.Want(p.Problems(), "")
	p.Want(fmt.Sprint(lost(p)), "0 0")
}

func TestWithoutAnOptionABusyDatabaseIsSavedAndComesBack(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		shop := folderOf(fakecluster.DB, container("rows:/rows", "log:/log"))
		p.Deploy(shop)
		time.Sleep(time.Minute)
		p.EnableBackups()
		p.OK(p.BackUp())
		p.Want(fmt.Sprint(coverages(p), "; ", p.StartsOf(fakecluster.DB), uploaded(p)), `log in the pool, rows in the pool; 1 \[log rows\]`)
		p.Want(p.Notices(), `\[\]`)

		p.Deploy(shop + "[Service]\nEnvironment=V=2\n")
		p.Want(p.Points(), `.*before-update.*`)

		p.SetIdle(true)
		p.OK(p.BackUp())
		p.PowerOff("m1")
		_, err := restoreLost(p)
		p.OK(err)
		wantAllRows(p)
	})
}

func TestAnExistingVolumeIsSavedInPlaceUntilItsNextUpdate(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		text := container("rows:/rows", "log:/log")
		runAsBefore(p, fakecluster.DB, text)
		p.EnableBackups()
		p.Want(p.BackUp(), `(?s)volume log: on m1: the files have changed while they were read\n.*Copies=1.*volume rows: .*`)
		p.Want(p.Problems(), `(?s)the backup of volume log cannot be made whole: .* \| Only the pool can save .*Copies=0.*`)
		p.Want(uploaded(p), `\[\]`)

		p.SetIdle(true)
		time.Sleep(25 * time.Minute)
		p.Want(fmt.Sprint(p.Notices(), uploaded(p), savedRows(p)), `\[\] \[log rows\] \[\d+\]`)
		time.Sleep(3 * time.Hour)
		p.Want(savedRows(p), `\[\d+\]`) // unchanged files get no further backup
		p.SetIdle(false)
		time.Sleep(5 * time.Second)
		p.SetIdle(true)
		time.Sleep(62 * time.Minute)
		p.Want(savedRows(p), `\[\d+ \d+\]`)
		p.StartDaemon("m1", true)
		time.Sleep(time.Minute)
		p.Want(fmt.Sprint(coverages(p), "; ", p.StartsOf(fakecluster.DB)), "log in place, rows in place; 1")

		p.SetIdle(false)
		plan, err := p.PlanFor(folderOf(fakecluster.DB, text))
		p.OK(err)
		p.Want(plan.Warnings, `.*its volumes now enter the pool.*`)
		p.Want(plan.Diff(plan.Changes[0]), `(?s).*\+ ?Pool=auto.*`)
		p.Deploy(folderOf(fakecluster.DB, text))
		p.OK(p.BackUp())
		p.Want(fmt.Sprint(coverages(p), "; ", p.StartsOf(fakecluster.DB)), "log in the pool, rows in the pool; 2")
		wantAllRows(p)
	})
}

func TestAWriteDuringABackupInPlaceWithdrawsIt(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		runAsBefore(p, fakecluster.DB, container("rows:/rows"))
		p.SetIdle(true)
		p.EnableBackups()
		p.OK(p.BackUp())
		p.Locked(func() { p.Backups = nil })
		done := make(chan error)
		go func() { done <- p.BackUp() }()
		time.Sleep(fakecluster.ReadTime / 2)
		p.SetIdle(false)
		time.Sleep(time.Second)
		p.SetIdle(true)
		p.OK(<-done)
		var kept []bool
		p.Locked(func() {
			for _, b := range p.Backups {
				if b.Tree != nil {
					kept = append(kept, !b.IsForgotten)
				}
			}
		})
		p.Want(kept, `\[false true\]`)
	})
}

func TestABackupInPlaceComesBackOnItsMachineAndOnAnother(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		runAsBefore(p, fakecluster.DB, container("rows:/rows", "/srv/wal:/wal")+"Backup=/srv/wal\n")
		p.SetIdle(true)
		p.EnableBackups()
		p.OK(p.BackUp())
		restore := record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1"}
		points, err := p.Client.RecoveryPoints(p.Context(), "rows", "m1")
		p.OK(err)
		p.Want(points.Points[0].Kind, "backup")

		p.Locked(func() { p.Disks["m1"].Plain.Rows = map[string][]int{"rows": {1}, "/srv/wal": {1}} })
		_, err = p.Client.RecoverVolume(p.Limited(), restore, nil)
		p.OK(err)
		wantAllRows(p)

		p.PowerOff("m1")
		time.Sleep(time.Minute)
		p.Want(p.BackUp(), `volume /srv/wal: m1 is down\nvolume rows: m1 is down`)
		p.Want(p.Problems(), `(?s).*volume rows gets no backups, because it is out of reach on m1.*fleetctl volume restore rows.*`)
		restore.Dir = "/old"
		_, err = p.Client.RecoverVolume(p.Limited(), restore, nil)
		p.OK(err)
		p.Locked(func() { p.Want(len(p.Extracted.Rows["rows"]), fmt.Sprint(len(p.Rows["rows"]))) })

		risks, err := restoreLost(p)
		p.OK(err)
		p.Want(risks, `\[two-writers\[\]\]`)
		wantAllRows(p)
		p.OK(p.BackUp())
	})
}

func TestAFailedRestoreInPlaceChangesAndLeavesNothing(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		runAsBefore(p, fakecluster.DB, container("rows:/rows"))
		p.SetIdle(true)
		p.EnableBackups()
		p.OK(p.BackUp())
		p.Locked(func() { p.IsRotten = true })
		_, err := p.Client.RecoverVolume(p.Limited(), record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1"}, nil)
		p.Want(err, `.*"rows/table".*Nothing has changed.*--partial.*`)
		wantAllRows(p)
		names, _ := p.Disks["m1"].List(p.Context())
		p.Want(fmt.Sprint(names, p.StartsOf(fakecluster.DB)), `\[\] 1`)
	})
}

func TestMissingFilesAreNoBackup(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		runAsBefore(p, fakecluster.DB, container("rows:/rows"))
		p.SetIdle(true)
		p.Swap("m1", "rows")
		p.EnableBackups()
		p.Want(p.BackUp(), `volume rows: on m1: volume rows: file does not exist`)
		p.Want(p.Problems(), `(?s).*the backup of volume rows cannot be made whole.*Bring its files back.*`)
	})
}

func TestAUnitRunsAndIsSavedWithoutRoomForAPool(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		p.Locked(func() { p.Disks["m1"].IsFull = true })
		shared := func(version string) string {
			return folderOf(fakecluster.DB, container("rows:/rows")) + folderOf("web.container", container("rows:/rows")+"[Service]\nEnvironment=V="+version+"\n")
		}
		p.Deploy(shared("1"))
		p.Deploy(shared("2"))
		p.SetIdle(true)
		p.EnableBackups()
		p.OK(p.BackUp())
		p.Want(fmt.Sprint(coverages(p), "; ", p.StartsOf(fakecluster.DB), uploaded(p)), `rows in place; 1 \[rows\]`)

		p.Locked(func() { p.Disks["m1"].IsFull = false })
		p.Deploy(shared("2") + folderOf("new.container", container("rows:/rows")))
		p.StartDaemon("m1", true)
		time.Sleep(time.Minute)
		p.Want(fmt.Sprint(coverages(p), "; ", p.StartsOf(fakecluster.DB)), `rows in place; 1`)

		p.Deploy(shared("3"))
		p.Want(coverages(p), `rows in the pool`)
		wantAllRows(p)
	})
}

func TestARollbackLeavesTheVolumesInThePool(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		runAsBefore(p, fakecluster.DB, container("rows:/rows"))
		_, err := p.Apply(fakecluster.Files(folderOf(fakecluster.DB, container("rows:/rows")+"[X-Model]\nFault=exit\n")), deploy.PlanOptions{})
		p.Want(err, "(?s).*failed.*")
		time.Sleep(time.Minute)
		p.Want(fmt.Sprint(coverages(p), "; ", p.Where(fakecluster.DB)), "rows in the pool; m1")
		p.Want(fmt.Sprint(lost(p)), "0 0")
	})
}

func TestAUnitOptsOut(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		project := func(cache string) string {
			return "\n  db: {image: db, volumes: ['rows:/rows']}\n  cache: {image: db, volumes: ['cache:/c'], x-fleet: {" + cache + "}}\nvolumes: {rows: {name: rows}, cache: {name: cache}}\n"
		}
		for _, step := range [][2]string{
			{"", "cache in the pool, rows in the pool"},
			{"Pool: no", "cache in place, rows in the pool"},
			{"Copies: 1", "cache in the pool, rows in the pool"},
			{"Copies: 0", "cache left out, rows in the pool"},
		} {
			p.Want(p.Up(project(step[0])), "<nil>")
			time.Sleep(time.Minute)
			p.Want(coverages(p), step[1])
		}
		p.OK(p.Client.DestroyUnit(p.Context(), "shop-cache.container"))
		p.EnableBackups()
		p.OK(p.BackUp())
		p.Want(fmt.Sprint(coverages(p), uploaded(p)), `cache left out, rows in the pool\[rows\]`)
	})
}

func TestTheVolumeOfAnImageStartsInThePool(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		p.Locked(func() { p.Inspection = &fakecluster.Inspection{Volumes: map[string][]string{"db:1": {"/data"}}} })
		const services = "\n  db: {image: db:1}\n"
		for range 2 {
			p.Want(p.Up(services), "<nil>")
			p.Want(fmt.Sprint(coverages(p), "; ", p.StartsOf("shop-db.container")), `\S+ in the pool; 1`)
		}
	})
}

func TestAnUpgradeUploadsNoOutsideFolderUnasked(t *testing.T) {
	for choice, want := range map[string]string{
		"Backup":   `/mnt/media in place, rows in the pool; \[/mnt/media rows\]`,
		"NoBackup": `/mnt/media left out, rows in the pool; \[rows\]`,
	} {
		t.Run(choice, func(t *testing.T) {
			fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
				text := container("rows:/rows", "/mnt/media:/media")
				runAsBefore(p, fakecluster.DB, text)
				p.SetIdle(true)
				p.EnableBackups()
				p.Deploy(folderOf(fakecluster.DB, text))
				const finding = `(?s).*/mnt/media \(3072.0 GiB\) is outside its project.*Backup=/mnt/media.*NoBackup=/mnt/media.*`
				p.Want(p.BackUp(), finding)
				p.Want(p.AdviceFor("backup-partial"), `.*Backup=/mnt/media.*NoBackup=/mnt/media.*`)
				p.Want(p.Notices(), `.*3072.0 GiB.*`)
				p.Want(fmt.Sprint(p.Problems(), coverages(p), uploaded(p)), `/mnt/media undecided, rows in the pool\[rows\]`)

				p.Deploy(folderOf(fakecluster.DB, text+choice+"=/mnt/media\n"))
				p.OK(p.BackUp())
				p.Want(fmt.Sprint(coverages(p), "; ", uploaded(p)), want)
				p.Want(p.Notices(), `\[\]`)

				p.PowerOff("m1")
				risks, err := restoreLost(p)
				p.OK(err)
				if choice == "NoBackup" {
					p.Want(risks, `\[no-backup\[/mnt/media\] two-writers\[\]\]`)
					p.Locked(func() { delete(p.Rows, "/mnt/media") })
				}
				wantAllRows(p)
				p.Want(coverages(p), strings.Split(want, ";")[0])
			})
		})
	}
}

func TestEachKindOfMountGetsItsCoverage(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		p.SetIdle(true)
		folder := folderOf("agent.container", container("/var/run/docker.sock:/s", "/etc/localtime:/t", "/proc:/p", "/:/host", "/var/log:/l", "/mnt/films:/f:ro")) +
			folderOf("web.container", container("/srv/uploads:/u", "pages:/p")) +
			folderOf("cache.container", container("cache:/c")+"Pin=no\n") +
			folderOf("node.container", "[Container]\nImage=db\nVolume=state:/s\n[X-Fleet]\nGlobal=yes\n") +
			folderOf("ledger.service", "[Service]\nExecStart=/ledger\nStateDirectory=ledger\n") +
			folderOf("old.service", "[Service]\nExecStart=/usr/bin/podman run -v notes:/n -v /srv/old:/o old\n")
		p.Deploy(folder)
		p.Want(coverages(p), "/srv/old in place, /srv/uploads in place, /var/lib/ledger in the pool, /var/log left out, "+
			"cache left out, notes in the pool, pages in the pool, state in place")
		out, err := p.Apply(fakecluster.Files(folder), deploy.PlanOptions{})
		p.Want(fmt.Sprint(out, err), "<nil>")
	})
}

func TestAVolumeOfDockerIsAProblem(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		p.Deploy(folderOf("old.service", "[Service]\nExecStart=/usr/bin/docker run -v notes:/n old\n"))
		p.EnableBackups()
		p.Want(p.BackUp(), `volume notes: on m.: volume notes: it belongs to Docker`)
	})
}

func TestApplicationsOnOneNetworkKeepTheirDataApart(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		onProxy := func(volume string) string { return container(volume+":/data") + "[Container]\nNetwork=proxy\n" }
		for name, folder := range map[string]string{"shop": folderOf(fakecluster.DB, onProxy("rows")), "wiki": folderOf("wiki.container", onProxy("pages"))} {
			_, err := p.Apply(fakecluster.Files(folder), deploy.PlanOptions{Application: name})
			p.OK(err)
		}
		p.Want(fmt.Sprint(len(p.Groups()), p.Group().Units), `2 \[db.container\]`)
		p.SetIdle(true)
		p.EnableBackups()
		p.OK(p.BackUp())
		p.PowerOff("m1")
		_, err := restoreLost(p)
		p.OK(err)
		wantAllRows(p)
		p.Want(coverages(p), "pages in the pool, rows in the pool")
	})
}

func TestTheStatusAdvisesNoRestoreWhileOneRuns(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		runAsBefore(p, fakecluster.DB, container("rows:/rows"))
		p.SetIdle(true)
		p.EnableBackups()
		p.OK(p.BackUp())
		p.PowerOff("m1")
		time.Sleep(time.Minute)
		p.SlowVolumes.Store(true)
		result := make(chan error, 1)
		go func() {
			_, err := restoreLost(p)
			result <- err
		}()
		var seen string
		for len(result) == 0 {
			seen += p.Problems()
			time.Sleep(50 * time.Millisecond)
		}
		p.OK(<-result)
		p.Want(seen, `(?s).*out of reach on m1[^\n]*Wait: its restore to m. is running.*`)
	})
}
