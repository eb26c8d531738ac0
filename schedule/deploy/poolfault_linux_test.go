package deploy_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/deploy/appdir"
	"github.com/strakeproject/strake/schedule/record"
)

// plainShop has no absolute path, which would stay outside the pool.
var plainShop = strings.Replace(shopWith(""), "Volume=/srv/wal:/wal\n", "", 1)

// withDefaults runs a test on a cluster that adds the safe defaults, and whose shop has no option.
func withDefaults(t *testing.T, test func(p *pools)) {
	simulatePools(t, func(p *pools) {
		p.guardData()
		p.deploy(plainShop)
		time.Sleep(80 * time.Second)
		test(p)
	})
}

func TestEachVolumeGetsACopyWithoutARestartUnlessItOptsOut(t *testing.T) {
	simulatePools(t, func(p *pools) {
		clusterLevel := p.guardData()
		clusterLevel.Store(level.DefaultCopies - 1)
		p.open("")
		p.want(p.holders(), `\[\]`)
		starts := p.countStarts()
		p.locked(func() { p.isIdle = true })
		time.Sleep(time.Minute)
		clusterLevel.Store(level.DefaultCopies)
		time.Sleep(time.Minute)
		p.want(p.holders(), `\[m[23]\]`)
		p.want(p.countStarts() == starts, "true")
		p.wantWhole("m1")

		p.open("Copies=1")
		p.want(p.kinds(), "m1:live m1:snap( m1:undo)?")
	})
}

func TestADefaultCopyOutlivesItsSourceButNeverTakesOverByItself(t *testing.T) {
	withDefaults(t, func(p *pools) {
		p.powerOff("m1")
		time.Sleep(30 * time.Minute)
		p.want(p.where(db), "")
		p.want(p.problems(), ".*go on with the copy from .*fleetctl volume failover.*")
		p.ok(p.failOver())
		if lost, _ := p.lost(); lost > 60 {
			p.Errorf("the copy lacks %d rows, want at most 60", lost)
		}
	})
}

func TestADefaultCopyServesAlsoBesideAVolumeOutsideThePool(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.guardData()
		p.open("")
		p.locked(func() { p.isIdle = true })
		time.Sleep(time.Minute)
		p.powerOff("m1")
		p.want(p.problems(), ".*volume /srv/wal is not in one pool .*: fleetctl volume forget /srv/wal.* has a copy from .*")
		p.ok(p.client.ForgetVolume(p.Context(), "/srv/wal", "m1"))
		p.ok(p.failOver())
		p.want(len(p.rowsOn("rows", "rows")), fmt.Sprint(len(p.acknowledged("rows"))))
	})
}

func TestTheAdviceLeadsToADefaultCopyThatTheRulesExclude(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.guardData()
		const free = "-- db.container --\n[Container]\nImage=db\nVolume=rows:/rows\n"
		p.deploy(free + "[X-Fleet]\nRequire=hostname=m1\n")
		time.Sleep(80 * time.Second)
		holder := p.holders()[0]
		p.powerOff("m1")
		p.want(p.problems(), `.*until you apply it without that rule.*"fleetctl destroy db.container", and run: fleetctl volume failover rows.*`)
		p.ok(p.client.DestroyUnit(p.Context(), db))
		p.ok(p.failOver())
		p.deploy(free)
		if lost, _ := p.lost(); p.where(db) != holder || lost > 60 {
			p.Errorf("got the database on %q without %d rows, want %s and at most 60", p.where(db), lost, holder)
		}
	})
}

func TestNoUpdateRunsWithoutItsPointBecauseThePoolWasBroken(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.guardData()
		p.openShop(numberedShop(1))
		p.locked(func() { p.disks["m1"].failsWrites = true })
		time.Sleep(35 * time.Second)
		time.AfterFunc(20*time.Second, func() { p.locked(func() { p.disks["m1"].failsWrites = false }) })
		p.deploy(numberedShop(2))
		p.want(p.pointsOfReleases(), "1 before 2")
	})
}

func TestADefaultCopyNeverFillsItsHolder(t *testing.T) {
	withDefaults(t, func(p *pools) {
		first := p.holders()[0]
		p.locked(func() { p.disks[first].spareRows = 500 })
		time.Sleep(10 * time.Minute)
		second := map[string]string{"m2": "m3", "m3": "m2"}[first]
		p.want(fmt.Sprintf("%v %+v", p.holders(), p.group().Holders), `\[`+second+`\].*`)
		p.want(p.kinds(), "m1:live m1:snap "+second+":snap")

		p.locked(func() { p.disks[second].spareRows = 500 })
		time.Sleep(10 * time.Minute)
		p.want(p.kinds(), "m1:live m1:snap")
		p.want(p.notices(), ".*has no current copy: on m[23]: the machine has no room to spare.*")
		p.wantWhole("m1")
		var tries int
		p.locked(func() { tries = p.fullCopies })
		time.Sleep(time.Hour)
		p.locked(func() {
			p.want(p.fullCopies-tries, "0")
			p.disks[first].spareRows = 0
		})
		time.Sleep(3 * time.Minute)
		p.want(p.holders(), `\[`+first+`\]`)
	})
}

func TestAFullHolderKeepsTheLastCopyOfALostSource(t *testing.T) {
	withDefaults(t, func(p *pools) {
		holder := p.holders()[0]
		p.setCut("m1", true)
		p.locked(func() {
			p.isIdle = true
			p.disks[holder].spareRows = 1
		})
		time.Sleep(10 * time.Minute)
		p.ok(p.failOver())
		p.want(p.group().Machine, holder)
	})
}

func TestAFullSourceKeepsNoSnapshotForALostDefaultCopy(t *testing.T) {
	withDefaults(t, func(p *pools) {
		p.locked(func() { p.copyTime = time.Hour })
		time.Sleep(5 * time.Minute)
		old := p.group().Holders[0].Snapshot
		hasOld := func() (has bool) {
			p.locked(func() { has = p.disks["m1"].trees[old] != nil })
			return has
		}
		p.want(hasOld(), "true")
		p.locked(func() { p.disks["m1"].isFull = true })
		time.Sleep(time.Minute)
		p.want(hasOld(), "false")
	})
}

func TestAFullPoolIsAProblemThatNamesItsSnapshots(t *testing.T) {
	withDefaults(t, func(p *pools) {
		p.deploy(plainShop + "[Service]\nEnvironment=V=2\n")
		p.locked(func() { p.disks["m1"].isFull = true })
		time.Sleep(15 * time.Second)
		p.want(p.problems(), "m1 has a full pool: .* also for deleted files: the recovery point "+p.group().Kept[0].Name+" of .*")
		p.locked(func() { p.disks["m1"].isFull = false })
		time.Sleep(15 * time.Second)
		p.wantWhole("m1")
	})
}

func TestABrokenPoolHealsAndTheAdviceLosesNothing(t *testing.T) {
	withDefaults(t, func(p *pools) {
		p.locked(func() { p.disks["m1"].failsWrites = true })
		time.Sleep(20 * time.Second)
		p.want(p.where(db), "")
		p.want(p.problems(), ".*m1 has a broken pool: .*")
		p.want(p.problems(), `.*is out of reach on m1: the pool is broken \| Wait until Strake has mounted the pool again, or reboot m1.*`)
		p.locked(func() { p.disks["m1"].failsWrites = false })
		time.Sleep(30 * time.Second)
		p.wantWhole("m1")
	})
}

func TestTheFilesFromBeforeThePoolGoLikeARecoveryPoint(t *testing.T) {
	simulatePools(t, func(p *pools) {
		originals := func() (n int) {
			p.locked(func() { n = len(p.disks["m1"].originals) })
			return n
		}
		p.open("")
		p.open("Copies=1")
		p.locked(func() {
			p.isIdle = true
			p.disks["m1"].originals["rows"] = time.Now().Add(-eightDays)
			p.disks["m1"].originals["/srv/wal"] = time.Now().Add(-6 * 24 * time.Hour)
		})
		time.Sleep(2 * time.Hour)
		p.want(originals(), "2")
		p.locked(func() { p.disks["m1"].isFull = true })
		time.Sleep(time.Minute)
		p.want(originals(), "0")
		p.want(p.dataEvents(), ".*the files that volume rows had before it entered the pool are deleted: they are seven days old.*the pool is full.*")
	})
}

func TestARollbackTakesBackAllDataOrRefuses(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.guardData()
		p.folderName = "shop"
		p.allowsTornVolumes = true
		shop := func(version int) string {
			return fmt.Sprint("-- db.container --\n[Container]\nImage=db\nVolume=rows:/rows\nEnvironment=V=", version, "\n",
				"-- files.container --\n[Container]\nImage=db\nVolume=uploads:/uploads\n[X-Fleet]\nPool=no\n")
		}
		p.deploy(shop(1))
		p.deploy(shop(2))
		p.want(p.rollBack(deploy.RollbackOptions{Data: true}), ".*only a part of the data would go back: uploads\\. .*--keep.*")
		p.want(p.rollBack(deploy.RollbackOptions{Data: true, KeepData: []string{"rows"}}), ".*rows is no volume of shop without a recovery point.*")
		_, err := p.client.RollBack(p.Context(), record.Rollback{Application: "shop", Seen: 2, Data: true})
		p.want(err, ".*only a part of the data would go back.*")
		p.want(p.releases(), "1 apply succeeded, 2 apply succeeded")
		p.ok(p.rollBack(deploy.RollbackOptions{Data: true, KeepData: []string{"uploads"}}))
		p.want(p.releases(), ".*, 3 rollback succeeded")
	})
}

func TestThePasswordOfADatabaseStaysWithItsData(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.guardData()
		p.folderName = "shop"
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
			dir, err := appdir.Read(p.Context(), p.onDisk("shop", fmt.Sprintf(project, version, password)), appdir.Options{})
			p.ok(err)
			p.ok(applyFolder(p.limited(), p.client, dir.Folder))
			time.Sleep(time.Minute)
		}
		secrets := func() string {
			login, errLogin := p.reg.Secret(p.Context(), "shop_login")
			token, errToken := p.reg.Secret(p.Context(), "shop_token")
			p.ok(errors.Join(errLogin, errToken))
			return strings.Join(strings.Fields(string(login)+" "+string(token)), " ")
		}
		deployWith(1, "old")
		deployWith(2, "old")
		deployWith(3, "new") // the user has changed it in the database first
		p.ok(p.rollBack(deploy.RollbackOptions{To: 2}))
		p.want(secrets(), "new 2")
		p.ok(p.rollBack(deploy.RollbackOptions{To: 1, Data: true}))
		p.want(secrets(), "old 1")
		p.ok(p.rollBack(deploy.RollbackOptions{To: 2, Data: true}))
		p.want(secrets(), "new 2")
	})
}
