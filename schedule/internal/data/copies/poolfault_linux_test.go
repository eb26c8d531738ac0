package copies_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/deploy/appdir"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

// plainShop has no absolute path, which would stay outside the pool.
var plainShop = strings.Replace(fakecluster.ShopWith(""), "Volume=/srv/wal:/wal\n", "", 1)

// withDefaults runs a test on a cluster that adds the safe defaults, and whose shop has no option.
func withDefaults(t *testing.T, test func(p *fakecluster.Pools)) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.GuardData()
		p.Deploy(plainShop)
		time.Sleep(80 * time.Second)
		test(p)
	})
}

func TestEachVolumeGetsACopyWithoutARestartUnlessItOptsOut(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		clusterLevel := p.GuardData()
		clusterLevel.Store(level.DefaultCopies - 1)
		open(p, "")
		p.Want(holders(p), `\[\]`)
		starts := p.CountStarts()
		p.Locked(func() { p.IsIdle = true })
		time.Sleep(time.Minute)
		clusterLevel.Store(level.DefaultCopies)
		time.Sleep(time.Minute)
		p.Want(holders(p), `\[m[23]\]`)
		p.Want(p.CountStarts() == starts, "true")
		wantWhole(p, "m1")

		open(p, "Copies=1")
		p.Want(kinds(p), "m1:live m1:snap( m1:undo)?")
	})
}

func TestADefaultCopyOutlivesItsSourceButNeverTakesOverByItself(t *testing.T) {
	withDefaults(t, func(p *fakecluster.Pools) {
		p.PowerOff("m1")
		time.Sleep(30 * time.Minute)
		p.Want(p.Where(fakecluster.DB), "")
		p.Want(p.Problems(), ".*go on with the copy from .*fleetctl volume failover.*")
		p.OK(failOver(p))
		if lost, _ := lost(p); lost > 60 {
			p.Errorf("the copy lacks %d rows, want at most 60", lost)
		}
	})
}

func TestADefaultCopyServesAlsoBesideAVolumeOutsideThePool(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.GuardData()
		open(p, "")
		p.Locked(func() { p.IsIdle = true })
		time.Sleep(time.Minute)
		p.PowerOff("m1")
		p.Want(p.Problems(), ".*volume /srv/wal is not in one pool .*: fleetctl volume forget /srv/wal.* has a copy from .*")
		p.OK(p.Client.ForgetVolume(p.Context(), "/srv/wal", "m1"))
		p.OK(failOver(p))
		p.Want(len(p.RowsOn("rows", "rows")), fmt.Sprint(len(p.Acknowledged("rows"))))
	})
}

func TestTheAdviceLeadsToADefaultCopyThatTheRulesExclude(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.GuardData()
		const free = "-- db.container --\n[Container]\nImage=db\nVolume=rows:/rows\n"
		p.Deploy(free + "[X-Fleet]\nRequire=hostname=m1\n")
		time.Sleep(80 * time.Second)
		holder := holders(p)[0]
		p.PowerOff("m1")
		p.Want(p.Problems(), `.*until you apply it without that rule.*"fleetctl destroy db.container", and run: fleetctl volume failover rows.*`)
		p.OK(p.Client.DestroyUnit(p.Context(), fakecluster.DB))
		p.OK(failOver(p))
		p.Deploy(free)
		if lost, _ := lost(p); p.Where(fakecluster.DB) != holder || lost > 60 {
			p.Errorf("got the database on %q without %d rows, want %s and at most 60", p.Where(fakecluster.DB), lost, holder)
		}
	})
}

func TestNoUpdateRunsWithoutItsPointBecauseThePoolWasBroken(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.GuardData()
		p.OpenShop(fakecluster.NumberedShop(1))
		p.Locked(func() { p.Disks["m1"].FailsWrites = true })
		time.Sleep(35 * time.Second)
		time.AfterFunc(20*time.Second, func() { p.Locked(func() { p.Disks["m1"].FailsWrites = false }) })
		p.Deploy(fakecluster.NumberedShop(2))
		p.Want(p.PointsOfReleases(), "1 before 2")
	})
}

func TestADefaultCopyNeverFillsItsHolder(t *testing.T) {
	withDefaults(t, func(p *fakecluster.Pools) {
		first := holders(p)[0]
		p.Locked(func() { p.Disks[first].SpareRows = 500 })
		time.Sleep(10 * time.Minute)
		second := map[string]string{"m2": "m3", "m3": "m2"}[first]
		p.Want(fmt.Sprintf("%v %+v", holders(p), p.Group().Holders), `\[`+second+`\].*`)
		p.Want(kinds(p), "m1:live m1:snap "+second+":snap")

		p.Locked(func() { p.Disks[second].SpareRows = 500 })
		time.Sleep(10 * time.Minute)
		p.Want(kinds(p), "m1:live m1:snap")
		p.Want(p.Notices(), ".*has no current copy: on m[23]: the machine has no room to spare.*")
		wantWhole(p, "m1")
		var tries int
		p.Locked(func() { tries = p.FullCopies })
		time.Sleep(time.Hour)
		p.Locked(func() {
			p.Want(p.FullCopies-tries, "0")
			p.Disks[first].SpareRows = 0
		})
		time.Sleep(3 * time.Minute)
		p.Want(holders(p), `\[`+first+`\]`)
	})
}

func TestAFullHolderKeepsTheLastCopyOfALostSource(t *testing.T) {
	withDefaults(t, func(p *fakecluster.Pools) {
		holder := holders(p)[0]
		p.SetCut("m1", true)
		p.Locked(func() {
			p.IsIdle = true
			p.Disks[holder].SpareRows = 1
		})
		time.Sleep(10 * time.Minute)
		p.OK(failOver(p))
		p.Want(p.Group().Machine, holder)
	})
}

func TestAFullSourceKeepsNoSnapshotForALostDefaultCopy(t *testing.T) {
	withDefaults(t, func(p *fakecluster.Pools) {
		p.Locked(func() { p.CopyTime = time.Hour })
		time.Sleep(5 * time.Minute)
		old := p.Group().Holders[0].Snapshot
		hasOld := func() (has bool) {
			p.Locked(func() { has = p.Disks["m1"].Trees[old] != nil })
			return has
		}
		p.Want(hasOld(), "true")
		p.Locked(func() { p.Disks["m1"].IsFull = true })
		time.Sleep(time.Minute)
		p.Want(hasOld(), "false")
	})
}

func TestAFullPoolIsAProblemThatNamesItsSnapshots(t *testing.T) {
	withDefaults(t, func(p *fakecluster.Pools) {
		p.Deploy(plainShop + "[Service]\nEnvironment=V=2\n")
		p.Locked(func() { p.Disks["m1"].IsFull = true })
		time.Sleep(15 * time.Second)
		p.Want(p.Problems(), "m1 has a full pool: .* also for deleted files: the recovery point "+p.Group().Kept[0].Name+" of .*")
		p.Locked(func() { p.Disks["m1"].IsFull = false })
		time.Sleep(15 * time.Second)
		wantWhole(p, "m1")
	})
}

func TestABrokenPoolHealsAndTheAdviceLosesNothing(t *testing.T) {
	withDefaults(t, func(p *fakecluster.Pools) {
		p.Locked(func() { p.Disks["m1"].FailsWrites = true })
		time.Sleep(20 * time.Second)
		p.Want(p.Where(fakecluster.DB), "")
		p.Want(p.Problems(), ".*m1 has a broken pool: .*")
		p.Want(p.Problems(), `.*is out of reach on m1: the pool is broken \| Wait until Strake has mounted the pool again, or reboot m1.*`)
		p.Locked(func() { p.Disks["m1"].FailsWrites = false })
		time.Sleep(30 * time.Second)
		wantWhole(p, "m1")
	})
}

func TestTheFilesFromBeforeThePoolGoLikeARecoveryPoint(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		originals := func() (n int) {
			p.Locked(func() { n = len(p.Disks["m1"].Originals) })
			return n
		}
		open(p, "")
		open(p, "Copies=1")
		p.Locked(func() {
			p.IsIdle = true
			p.Disks["m1"].Originals["rows"] = time.Now().Add(-fakecluster.EightDays)
			p.Disks["m1"].Originals["/srv/wal"] = time.Now().Add(-6 * 24 * time.Hour)
		})
		time.Sleep(2 * time.Hour)
		p.Want(originals(), "2")
		p.Locked(func() { p.Disks["m1"].IsFull = true })
		time.Sleep(time.Minute)
		p.Want(originals(), "0")
		p.Want(p.DataEvents(), ".*the files that volume rows had before it entered the pool are deleted: they are seven days old.*the pool is full.*")
	})
}

func TestARollbackTakesBackAllDataOrRefuses(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.GuardData()
		p.FolderName = "shop"
		p.AllowsTornVolumes = true
		shop := func(version int) string {
			return fmt.Sprint("-- db.container --\n[Container]\nImage=db\nVolume=rows:/rows\nEnvironment=V=", version, "\n",
				"-- files.container --\n[Container]\nImage=db\nVolume=uploads:/uploads\n[X-Fleet]\nPool=no\n")
		}
		p.Deploy(shop(1))
		p.Deploy(shop(2))
		p.Want(p.RollBack(deploy.RollbackOptions{Data: true}), ".*only a part of the data would go back: uploads\\. .*--keep.*")
		p.Want(p.RollBack(deploy.RollbackOptions{Data: true, KeepData: []string{"rows"}}), ".*rows is no volume of shop without a recovery point.*")
		_, err := p.Client.RollBack(p.Context(), record.Rollback{Application: "shop", Seen: 2, Data: true})
		p.Want(err, ".*only a part of the data would go back.*")
		p.Want(p.Releases(), "1 apply succeeded, 2 apply succeeded")
		p.OK(p.RollBack(deploy.RollbackOptions{Data: true, KeepData: []string{"uploads"}}))
		p.Want(p.Releases(), ".*, 3 rollback succeeded")
	})
}

func TestThePasswordOfADatabaseStaysWithItsData(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.GuardData()
		p.FolderName = "shop"
		deployWith := func(version int, password string) {
			const project = `-- compose.yaml --
services:
  db: {image: db, restart: always, volumes: [rows:/rows], secrets: [login]}
  web: {image: app%d, restart: always, secrets: [login, token]}
volumes: {rows: {}}
secrets: {login: {file: login.txt}, token: {file: token.txt}}
-- login.txt --
%s
-- token.txt --
%[1]d`
			dir, err := appdir.Read(p.Context(), p.OnDisk("shop", fmt.Sprintf(project, version, password)), appdir.Options{})
			p.OK(err)
			p.OK(fakecluster.ApplyFolder(p.Limited(), p.Client, dir.Folder))
			time.Sleep(time.Minute)
		}
		secrets := func() string {
			login, errLogin := p.Registry.Secret(p.Context(), "shop_login")
			token, errToken := p.Registry.Secret(p.Context(), "shop_token")
			p.OK(errors.Join(errLogin, errToken))
			return strings.Join(strings.Fields(string(login)+" "+string(token)), " ")
		}
		deployWith(1, "old")
		deployWith(2, "old")
		deployWith(3, "new") // the user has changed it in the database first
		p.OK(p.RollBack(deploy.RollbackOptions{To: 2}))
		p.Want(secrets(), "new 2")
		p.OK(p.RollBack(deploy.RollbackOptions{To: 1, Data: true}))
		p.Want(secrets(), "old 1")
		p.OK(p.RollBack(deploy.RollbackOptions{To: 2, Data: true}))
		p.Want(secrets(), "new 2")
	})
}
