package deploy_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/record"
)

// savedRows returns the number of rows in each backup of the group.
func (p *pools) savedRows() (counts []int) {
	p.locked(func() {
		for _, b := range p.backups {
			if b.tree != nil {
				counts = append(counts, len(b.tree.Rows["rows"]))
			}
		}
	})
	return counts
}

func TestAnIdleGroupReplacesTheUntestedBackupOfAnEarlierDaemon(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=1")
		p.enableBackups()
		p.locked(func() { p.isIdle = true })
		time.Sleep(62 * time.Minute)
		p.want(len(p.savedRows()), "2") // the tested backup, and an hourly one

		p.startDaemon("m1", true)
		time.Sleep(125 * time.Minute)
		p.want(len(p.savedRows()), "3")
	})
}

func TestBackupNowSavesEarlierWritesOrSaysWhyNot(t *testing.T) {
	simulatePools(t, func(p *pools) {
		backUp := func() error { return p.client.BackupNow(p.limited(), nil) }
		p.open("Copies=2")
		p.want(backUp(), ".*the cluster makes no backups.*")

		p.enableBackups()
		var written int
		p.locked(func() { written = len(p.rows["rows"]) })
		var steps []string
		p.ok(p.client.BackupNow(p.limited(), func(step string) { steps = append(steps, step) }))
		p.want(fmt.Sprint(steps), `\[Saving and testing volume .*`)
		if saved := p.savedRows(); slices.Max(saved) < written {
			p.Errorf("got backups with %v rows, want one with %d", saved, written)
		}

		p.locked(func() { p.garbles = true })
		p.want(backUp(), `volume \S+: on m2: the restored files differ from the original`)
		p.locked(func() { p.repoFailure = errors.New("access denied") })
		p.want(backUp(), `volume \S+: on m2: access denied\nthe store: on m1: access denied`)

		p.locked(func() { p.repoFailure = nil })
		p.powerOff("m1")
		p.want(backUp(), `volume \S+: m1 is down`)
	})
}

func TestBackupChangesSavesOnlyChangedDataAndPutsOffNoTest(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=2")
		p.enableBackups()
		p.ok(p.backUp())
		p.locked(func() { p.garbles = true }) // each test would fail
		time.Sleep(time.Minute)
		var written int
		p.locked(func() {
			p.isIdle = true
			written = len(p.rows["rows"])
		})
		p.ok(p.client.BackupChanges(p.limited(), nil))
		saved := p.savedRows()
		p.want(slices.Max(saved), fmt.Sprint(written))

		p.ok(p.client.BackupChanges(p.limited(), nil))
		p.want(len(p.savedRows()), fmt.Sprint(len(saved)))

		// The machines see only the second of two rounds.
		p.changeRepository(func(r *record.Repository) {
			r.Round += 2
			r.UntestedRounds = 1
		})
		p.want(p.client.BackupChanges(p.limited(), nil), `volume \S+: on m2: the restored files differ from the original`)
	})
}

func TestALockPutsOffTheThinningAndNoBackup(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=2")
		p.locked(func() { p.thinFailure = restic.ErrLocked })
		p.enableBackups()
		p.ok(p.backUp())
		r, err := p.reg.Repository(p.Context())
		p.ok(err)
		p.want(r.ThinError, "")

		var before int
		p.locked(func() { p.thinFailure, before = nil, p.thinned })
		time.Sleep(30 * time.Minute)
		p.locked(func() { p.want(p.thinned-before, "1") })
	})
}

// lastBackup returns the last backup of the group.
func (p *pools) lastBackup() (last savedBackup) {
	p.locked(func() {
		for _, b := range p.backups {
			if b.tree != nil {
				last = b
			}
		}
	})
	return last
}

func (p *pools) changeRepository(change func(*record.Repository)) {
	p.ok(p.reg.UpdateRepository(p.Context(), change))
}

// rest ends the writes, and makes a tested backup of them all.
func (p *pools) rest() {
	p.locked(func() { p.isIdle = true })
	p.enableBackups()
}

// setRows replaces the rows of the database, which must be idle.
func (p *pools) setRows(rows ...int) {
	on := p.group().Machine
	p.locked(func() {
		t := p.disks[on].at("rows")
		t.Rows["rows"] = rows
		t.Version++
	})
}

func (p *pools) liveRows() (rows []int) {
	on := p.group().Machine
	p.locked(func() { rows = p.disks[on].at("rows").Rows["rows"] })
	return rows
}

func TestOnlyTheSequelOfAGoodBackupSkipsFiles(t *testing.T) {
	for _, options := range []string{"Copies=1", "Copies=2"} {
		t.Run(options, func(t *testing.T) {
			simulatePools(t, func(p *pools) {
				wantNext := func(isIncremental bool, after string) {
					p.Helper()
					_ = p.client.BackupNow(p.limited(), nil) // some fail on purpose
					if got := p.lastBackup().isIncremental; got != isIncremental {
						p.Errorf("after %s: got incremental %v, want %v", after, got, isIncremental)
					}
				}
				p.open(options)
				p.enableBackups()
				p.want(p.lastBackup().isIncremental, "false")
				wantNext(true, "a good backup")

				p.locked(func() { p.garbles = true })
				wantNext(true, "a second good backup")
				p.locked(func() { p.garbles = false })
				wantNext(false, "a failed test")

				p.changeRepository(func(r *record.Repository) { r.Address = "elsewhere" })
				wantNext(false, "a change of the repository")
				p.startDaemon(p.lastBackup().machine, true)
				time.Sleep(time.Minute)
				wantNext(false, "a restart")
				p.ok(p.recover(record.MoveRestore, record.RestoreOptions{Partial: true}))
				time.Sleep(time.Minute)
				wantNext(false, "a restore")
			})
		})
	}
}

func TestABadFileCostsOnlyItself(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=1")
		p.rest()
		whole := p.lastBackup().Time.UTC().Format(time.RFC3339)
		p.setRows(1)
		p.locked(func() { p.disks["m1"].hasBadBlock = true })
		p.want(p.client.BackupNow(p.limited(), nil), `volume \S+: the backup lacks unreadable files: "rows/table"`)
		p.want(p.problems(), `the backup of volume \S+ lacks unreadable files: "rows/table" \| Check the disk [^\n]*`)

		count := len(p.savedRows())
		p.setRows(2)
		time.Sleep(62 * time.Minute)
		p.want(len(p.savedRows())-count, "1") // the failed test ends no hourly backup

		p.locked(func() { p.disks["m1"].hasBadBlock = false })
		p.want(p.recover(record.MoveRestore, record.RestoreOptions{}), `.*the backup lacks "rows/table". Nothing has changed.* --partial.* --at `+whole)
		p.want(p.liveRows(), `\[2\]`)
		p.ok(p.client.BackupNow(p.limited(), nil))
		p.want(p.notices(), `\[\]`)
	})
}

func TestTheSourceRepeatsTheBackupOfABadCopy(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=2")
		p.rest()
		p.setRows(1)
		p.locked(func() { p.disks["m2"].hasBadBlock = true })
		time.Sleep(62 * time.Minute)
		var machines []string
		p.locked(func() {
			for _, b := range p.backups {
				if b.tree != nil && b.Lacks == nil {
					machines = append(machines, fmt.Sprint(b.machine, b.tree.Rows["rows"][:1]))
				}
			}
		})
		p.want(machines, `\[m2\[\d+\] m1\[1\]\]`)
		p.want(p.problems(), "")
	})
}

func TestARestoreNamesWhatTheRepositoryHasLost(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=1")
		p.rest()
		p.locked(func() { p.isRotten = true })
		p.enableBackups()
		p.want(p.problems(), `.*fails its test: on m1: failed to read "rows/table" from the repository.*strake backup --to NEW-REPOSITORY`)

		p.want(p.recover(record.MoveRestore, record.RestoreOptions{Dir: "/old"}), `.*"rows/table".*All other files are in /old`)
		p.locked(func() { p.want(len(p.extracted.Rows["/srv/wal"]), `[1-9]\d+`) })

		p.want(p.recover(record.MoveRestore, record.RestoreOptions{}), `.*"rows/table".*Nothing has changed.*--partial.*`)
		p.want(len(p.liveRows()), `[1-9]\d+`)

		q := record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1"}
		q.Partial = true
		m, err := p.client.RecoverVolume(p.limited(), q, nil)
		p.ok(err)
		p.want(fmt.Sprint(m.Group.Lost, p.liveRows()), `"rows/table"\[\]`)
	})
}

func TestAVolumeThatIsNewerThanABackupKeepsItsFiles(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=2")
		p.rest()
		p.setRows(1, 2)
		p.enableBackups()
		at := time.Now()
		time.Sleep(time.Minute)
		p.locked(func() { p.allowsTornVolumes = true })
		p.deploy(shopWith("Copies=2\n[Container]\nVolume=cache:/cache"))
		time.Sleep(time.Minute)
		p.setRows(1, 2, 3)
		p.locked(func() { p.disks["m1"].at("cache").Rows["cache"] = []int{7} })

		q := record.Recovery{Cause: record.MoveRestore, Volume: "cache", From: "m1"}
		q.At = at
		_, err := p.client.RecoverVolume(p.limited(), q, nil)
		p.want(err, ".*failed: the oldest backup is from .*")
		p.want(p.liveRows(), `\[1 2 3\]`)

		q.Volume = "rows"
		m, err := p.client.RecoverVolume(p.limited(), q, nil)
		p.ok(err)
		p.want(fmt.Sprint(m.Skipped, p.liveRows(), p.rowsOn("cache", "cache")), `\[cache\] \[1 2\] \[7\]`)
	})
}

// The machine with the former data may be dead, although its lease has not ended.
func TestACopyOfFormerDataGoesOnlyIfItsOriginalIsInReach(t *testing.T) {
	for isInReach, want := range map[bool]string{true: `\[m1\]`, false: `\[m1 m2\]`} {
		t.Run(fmt.Sprint(isInReach), func(t *testing.T) {
			simulatePools(t, func(p *pools) {
				p.open("Copies=2")
				p.rest()
				p.setRows(1, 2)
				time.Sleep(time.Minute)
				p.locked(func() { p.closed = map[[2]string]bool{{"m2", "m1"}: !isInReach} })
				p.ok(p.recover(record.MoveRestore, record.RestoreOptions{}))
				time.Sleep(3 * time.Minute)
				var keepers []string
				for _, kept := range p.group().Kept {
					keepers = append(keepers, kept.Machine)
				}
				p.want(keepers, want)
			})
		})
	}
}

func TestEachFailureHasItsAdvice(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=1")
		p.rest()
		p.locked(func() { p.disks["m1"].isFull = true })
		p.enableBackups()
		p.want(p.problems(), ".*fails its test: on m1: no space left on device.*Free some space on that machine.*")
		p.locked(func() {
			p.want(len(p.downloads), "1") // only that of the first test
			p.disks["m1"].isFull = false
		})

		p.enableBackups()
		p.locked(func() { p.repoFailure = restic.ErrUnreachable })
		p.enableBackups()
		o, err := p.reg.Overview(p.Context())
		p.ok(err)
		p.want(o.Notices[0].Text+o.Notices[0].Advice, ".* fails: on m1: the repository is unreachable.*its login or SSH key.*")
	})
}

func TestARefusedThinningIsOnlyAWarning(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=1")
		p.locked(func() { p.thinFailure = errors.New("403") })
		p.rest()
		p.ok(p.client.BackupNow(p.limited(), nil))
		p.want(p.problems(), "")
		p.want(p.notices(), `\[old backups cannot be deleted, so the repository grows: on m1: 403\]`)

		p.changeRepository(func(r *record.Repository) { r.AppendOnly = true })
		p.ok(p.client.BackupNow(p.limited(), nil))
		p.want(p.notices(), `\[\]`)
		p.locked(func() { p.want(p.thinned, "2") })
	})
}

func TestThePauseOfAFailingTestDoublesAndOutlastsARestart(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=1")
		p.locked(func() { p.garbles = true })
		p.rest()
		// The simulation of weeks would take minutes, so the record gets older instead.
		downloadsAfter := func(d time.Duration) (count int) {
			p.ok(p.reg.UpdateVolumeGroup(p.Context(), p.group().ID, func(g *record.VolumeGroup) error {
				g.Backup.TestFailed = time.Now().Add(-d)
				return nil
			}))
			p.startDaemon("m1", true)
			time.Sleep(time.Minute)
			p.locked(func() { count = len(p.downloads) })
			return count
		}
		for i, days := range []time.Duration{1, 2, 4, 7, 7} {
			pause := days * 24 * time.Hour
			p.want(fmt.Sprint(downloadsAfter(pause-time.Hour), downloadsAfter(pause)), fmt.Sprint(i+1, i+2))
		}
	})
}

func TestARestoreSaysWhatItWaitsFor(t *testing.T) {
	simulatePools(t, func(p *pools) {
		stepsOf := func(o record.RestoreOptions) (steps []string) {
			q := record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1", RestoreOptions: o}
			_, err := p.client.RecoverVolume(p.limited(), q, func(step string) { steps = append(steps, step) })
			p.ok(err)
			return steps
		}
		p.open(withFailover)
		p.rest()
		p.locked(func() { p.stepTime = 3 * time.Second })
		p.want(stepsOf(record.RestoreOptions{Dir: "/old"}), ".*: downloading, 25% of 4.0 MiB.*: waiting for the repository, which does not answer.*: verifying .*")

		p.locked(func() { p.stepTime = 0 })
		p.setCut("m1", true)
		time.Sleep(ttl + time.Second) // its leases last longer
		p.want(stepsOf(record.RestoreOptions{}), ".*copying: waiting until the old machine loses the lease of .*")
	})
}

func TestTheFilesOfABackupAreInReachWithoutTheMachineOfTheVolume(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open(withFailover)
		p.rest()
		p.setRows(1, 2)
		p.enableBackups()
		holder := p.holders()[0]
		p.setCut("m1", true)
		tooEarly := p.recover(record.MoveRestore, record.RestoreOptions{Dir: "/old"}) // m1 still counts as up
		p.want(tooEarly, ".*the machine is out of reach, repeat the command")

		p.locked(func() { p.stepTime = 30 * time.Second }) // the fail-over comes meanwhile
		q := record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1"}
		q.Dir = "/old"
		m, err := p.client.RecoverVolume(p.limited(), q, nil)
		p.ok(err)
		p.want(m.To, holder)
		p.locked(func() { p.want(p.extracted.Rows["rows"], `\[1 2\]`) })
		p.want(p.group().Machine, holder)
		p.want(p.liveRows(), `\[1 2\]`)
	})
}

// A drill shares the repository with the live cluster. One simulated cluster plays both in turn.
func TestAClusterRestoresOnlyItsOwnHistory(t *testing.T) {
	simulatePools(t, func(p *pools) {
		save := func(history record.BackupHistory, row int) {
			p.changeRepository(func(r *record.Repository) { r.History = history })
			p.setRows(row)
			p.enableBackups()
		}
		restored := func(history record.BackupHistory) (rows []int) {
			p.changeRepository(func(r *record.Repository) { r.History = history })
			p.ok(p.recover(record.MoveRestore, record.RestoreOptions{Dir: "/old"}))
			p.locked(func() { rows = p.extracted.Rows["rows"] })
			return rows
		}
		p.open("Copies=1")
		p.rest()
		var live record.BackupHistory
		save(live, 1)
		drill := record.BackupHistory{Name: "drill", Parent: &record.BackupHistory{End: time.Now()}}
		time.Sleep(time.Minute)
		save(live, 2)
		p.want(restored(drill), `\[1\]`)

		save(drill, 3)
		p.want(restored(live), `\[2\]`)
		p.want(restored(drill), `\[3\]`)

		parent := drill
		parent.End = time.Now()
		p.want(restored(record.BackupHistory{Name: "third", Parent: &parent}), `\[3\]`)
	})
}

func TestARestoreFromAFileWithASlowClockHidesNoBackup(t *testing.T) {
	simulatePools(t, func(p *pools) {
		restored := func() (rows []int) {
			p.ok(p.recover(record.MoveRestore, record.RestoreOptions{Dir: "/old"}))
			p.locked(func() { rows = p.extracted.Rows["rows"] })
			return rows
		}
		p.open("Copies=1")
		p.rest()
		p.setRows(1)
		p.enableBackups()
		next := record.BackupHistory{Name: "second", Parent: &record.BackupHistory{End: time.Now(), IsOpen: true}}
		time.Sleep(time.Minute)
		p.setRows(2)
		p.enableBackups()
		p.changeRepository(func(r *record.Repository) { r.History = next })
		p.want(restored(), `\[2\]`)

		p.changeRepository(func(r *record.Repository) { next, r.History = r.History, record.BackupHistory{} })
		p.setRows(3) // the old cluster returns
		p.enableBackups()
		p.changeRepository(func(r *record.Repository) { r.History = next })
		p.want(restored(), `\[2\]`)
	})
}

func TestARestoredClusterSaysHowToTurnItsBackupsOn(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=1")
		p.rest()
		p.changeRepository(func(r *record.Repository) { r.Paused = true })
		o, err := p.reg.Overview(p.Context())
		p.ok(err)
		p.want(o.Notices, `(?s).*gets no backups.*Run: strake backup --to \S+\n  Add --env-file PATH.*`)
	})
}

func TestOnlyADrillRestoresBesideTheOldMachine(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=1")
		p.rest()
		p.changeRepository(func(r *record.Repository) {
			r.Paused = true
			r.History = record.BackupHistory{Name: "second", Parent: &record.BackupHistory{End: time.Now()}}
		})
		p.powerOff("m1")
		p.locked(func() { p.machines["m1"] = newModel(p.world, "m1") }) // it answers, and is outside of this cluster
		time.Sleep(2 * time.Minute)
		p.want(p.recover(record.MoveRestore, record.RestoreOptions{}), ".*the old machine still answers.*--drill")
		p.locked(func() { p.want(len(p.downloads), "1") }) // only that of the first test

		p.changeRepository(func(r *record.Repository) { r.History.Drill = true })
		q := record.Recovery{Cause: record.MoveRestore, Volume: "rows"}
		_, err := deploy.Recover(p.limited(), p.client, q, deploy.RecoverOptions{}) // accepts no risk
		p.ok(err)
		p.want(p.notices(), `\[this cluster is a restore drill[^\]]*\]`)
	})
}
