package copies_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

// savedRows returns the number of rows in each backup of the group.
func savedRows(p *fakecluster.Pools) (counts []int) {
	p.Locked(func() {
		for _, b := range p.Backups {
			if b.Tree != nil {
				counts = append(counts, len(b.Tree.Rows["rows"]))
			}
		}
	})
	return counts
}

func TestAnIdleGroupReplacesTheUntestedBackupOfAnEarlierDaemon(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=1")
		p.EnableBackups()
		p.Locked(func() { p.IsIdle = true })
		time.Sleep(62 * time.Minute)
		p.Want(len(savedRows(p)), "2") // the tested backup, and an hourly one

		p.StartDaemon("m1", true)
		time.Sleep(125 * time.Minute)
		p.Want(len(savedRows(p)), "3")
	})
}

func TestBackupNowSavesEarlierWritesOrSaysWhyNot(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		backUp := func() error { return p.Client.BackupNow(p.Limited(), nil) }
		open(p, "Copies=2")
		p.Want(backUp(), ".*the cluster makes no backups.*")

		p.EnableBackups()
		var written int
		p.Locked(func() { written = len(p.Rows["rows"]) })
		var steps []string
		p.OK(p.Client.BackupNow(p.Limited(), func(step string) { steps = append(steps, step) }))
		p.Want(fmt.Sprint(steps), `\[Saving and testing volume .*`)
		if saved := savedRows(p); slices.Max(saved) < written {
			p.Errorf("got backups with %v rows, want one with %d", saved, written)
		}

		p.Locked(func() { p.Garbles = true })
		p.Want(backUp(), `volume \S+: on m2: the restored files differ from the original`)
		p.Locked(func() { p.RepoFailure = errors.New("access denied") })
		p.Want(backUp(), `volume \S+: on m2: access denied\nthe store: on m1: access denied`)

		p.Locked(func() { p.RepoFailure = nil })
		p.PowerOff("m1")
		p.Want(backUp(), `volume \S+: m1 is down`)
	})
}

func TestBackupChangesSavesOnlyChangedDataAndPutsOffNoTest(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=2")
		p.EnableBackups()
		p.OK(p.BackUp())
		p.Locked(func() { p.Garbles = true }) // each test would fail
		time.Sleep(time.Minute)
		var written int
		p.Locked(func() {
			p.IsIdle = true
			written = len(p.Rows["rows"])
		})
		p.OK(p.Client.BackupChanges(p.Limited(), nil))
		saved := savedRows(p)
		p.Want(slices.Max(saved), fmt.Sprint(written))

		p.OK(p.Client.BackupChanges(p.Limited(), nil))
		p.Want(len(savedRows(p)), fmt.Sprint(len(saved)))

		// The machines see only the second of two rounds.
		changeRepository(p, func(r *record.Repository) {
			r.Round += 2
			r.UntestedRounds = 1
		})
		p.Want(p.Client.BackupChanges(p.Limited(), nil), `volume \S+: on m2: the restored files differ from the original`)
	})
}

func TestALockPutsOffTheThinningAndNoBackup(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=2")
		p.Locked(func() { p.ThinFailure = restic.ErrLocked })
		p.EnableBackups()
		p.OK(p.BackUp())
		r, err := p.Registry.Repository(p.Context())
		p.OK(err)
		p.Want(r.ThinError, "")

		var before int
		p.Locked(func() { p.ThinFailure, before = nil, p.Thinned })
		time.Sleep(30 * time.Minute)
		p.Locked(func() { p.Want(p.Thinned-before, "1") })
	})
}

// lastBackup returns the last backup of the group.
func lastBackup(p *fakecluster.Pools) (last fakecluster.SavedBackup) {
	p.Locked(func() {
		for _, b := range p.Backups {
			if b.Tree != nil {
				last = b
			}
		}
	})
	return last
}

func changeRepository(p *fakecluster.Pools, change func(*record.Repository)) {
	p.OK(p.Registry.UpdateRepository(p.Context(), change))
}

// rest ends the writes, and makes a tested backup of them all.
func rest(p *fakecluster.Pools) {
	p.Locked(func() { p.IsIdle = true })
	p.EnableBackups()
}

// setRows replaces the rows of the database, which must be idle.
func setRows(p *fakecluster.Pools, rows ...int) {
	on := p.Group().Machine
	p.Locked(func() {
		t := p.Disks[on].At("rows")
		t.Rows["rows"] = rows
		t.Version++
	})
}

func liveRows(p *fakecluster.Pools) (rows []int) {
	on := p.Group().Machine
	p.Locked(func() { rows = p.Disks[on].At("rows").Rows["rows"] })
	return rows
}

func TestOnlyTheSequelOfAGoodBackupSkipsFiles(t *testing.T) {
	for _, options := range []string{"Copies=1", "Copies=2"} {
		t.Run(options, func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				wantNext := func(isIncremental bool, after string) {
					p.Helper()
					_ = p.Client.BackupNow(p.Limited(), nil) // some fail on purpose
					if got := lastBackup(p).IsIncremental; got != isIncremental {
						p.Errorf("after %s: got incremental %v, want %v", after, got, isIncremental)
					}
				}
				open(p, options)
				p.EnableBackups()
				p.Want(lastBackup(p).IsIncremental, "false")
				wantNext(true, "a good backup")

				p.Locked(func() { p.Garbles = true })
				wantNext(true, "a second good backup")
				p.Locked(func() { p.Garbles = false })
				wantNext(false, "a failed test")

				changeRepository(p, func(r *record.Repository) { r.Address = "elsewhere" })
				wantNext(false, "a change of the repository")
				p.StartDaemon(lastBackup(p).Machine, true)
				time.Sleep(time.Minute)
				wantNext(false, "a restart")
				p.OK(recover(p, record.MoveRestore, record.RestoreOptions{Partial: true}))
				time.Sleep(time.Minute)
				wantNext(false, "a restore")
			})
		})
	}
}

func TestABadFileCostsOnlyItself(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=1")
		rest(p)
		whole := lastBackup(p).Time.UTC().Format(time.RFC3339)
		setRows(p, 1)
		p.Locked(func() { p.Disks["m1"].HasBadBlock = true })
		p.Want(p.Client.BackupNow(p.Limited(), nil), `volume \S+: the backup lacks unreadable files: "rows/table"`)
		p.Want(p.Problems(), `the backup of volume \S+ lacks unreadable files: "rows/table" \| Check the disk [^\n]*`)

		count := len(savedRows(p))
		setRows(p, 2)
		time.Sleep(62 * time.Minute)
		p.Want(len(savedRows(p))-count, "1") // the failed test ends no hourly backup

		p.Locked(func() { p.Disks["m1"].HasBadBlock = false })
		p.Want(recover(p, record.MoveRestore, record.RestoreOptions{}), `.*the backup lacks "rows/table". Nothing has changed.* --partial.* --at `+whole)
		p.Want(liveRows(p), `\[2\]`)
		p.OK(p.Client.BackupNow(p.Limited(), nil))
		p.Want(p.Notices(), `\[\]`)
	})
}

func TestTheSourceRepeatsTheBackupOfABadCopy(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=2")
		rest(p)
		setRows(p, 1)
		p.Locked(func() { p.Disks["m2"].HasBadBlock = true })
		time.Sleep(62 * time.Minute)
		var machines []string
		p.Locked(func() {
			for _, b := range p.Backups {
				if b.Tree != nil && b.Lacks == nil {
					machines = append(machines, fmt.Sprint(b.Machine, b.Tree.Rows["rows"][:1]))
				}
			}
		})
		p.Want(machines, `\[m2\[\d+\] m1\[1\]\]`)
		p.Want(p.Problems(), "")
	})
}

func TestARestoreNamesWhatTheRepositoryHasLost(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=1")
		rest(p)
		p.Locked(func() { p.IsRotten = true })
		p.EnableBackups()
		p.Want(p.Problems(), `.*fails its test: on m1: failed to read "rows/table" from the repository.*strake backup --to NEW-REPOSITORY`)

		p.Want(recover(p, record.MoveRestore, record.RestoreOptions{Dir: "/old"}), `.*"rows/table".*All other files are in /old`)
		p.Locked(func() { p.Want(len(p.Extracted.Rows["/srv/wal"]), `[1-9]\d+`) })

		p.Want(recover(p, record.MoveRestore, record.RestoreOptions{}), `.*"rows/table".*Nothing has changed.*--partial.*`)
		p.Want(len(liveRows(p)), `[1-9]\d+`)

		q := record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1"}
		q.Partial = true
		m, err := p.Client.RecoverVolume(p.Limited(), q, nil)
		p.OK(err)
		p.Want(fmt.Sprint(m.Group.Lost, liveRows(p)), `"rows/table"\[\]`)
	})
}

func TestAVolumeThatIsNewerThanABackupKeepsItsFiles(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=2")
		rest(p)
		setRows(p, 1, 2)
		p.EnableBackups()
		at := time.Now()
		time.Sleep(time.Minute)
		p.Locked(func() { p.AllowsTornVolumes = true })
		p.Deploy(fakecluster.ShopWith("Copies=2\n[Container]\nVolume=cache:/cache"))
		time.Sleep(time.Minute)
		setRows(p, 1, 2, 3)
		p.Locked(func() { p.Disks["m1"].At("cache").Rows["cache"] = []int{7} })

		q := record.Recovery{Cause: record.MoveRestore, Volume: "cache", From: "m1"}
		q.At = at
		_, err := p.Client.RecoverVolume(p.Limited(), q, nil)
		p.Want(err, ".*failed: the oldest backup is from .*")
		p.Want(liveRows(p), `\[1 2 3\]`)

		q.Volume = "rows"
		m, err := p.Client.RecoverVolume(p.Limited(), q, nil)
		p.OK(err)
		p.Want(fmt.Sprint(m.Skipped, liveRows(p), p.RowsOn("cache", "cache")), `\[cache\] \[1 2\] \[7\]`)
	})
}

// The machine with the former data may be dead, although its lease has not ended.
func TestACopyOfFormerDataGoesOnlyIfItsOriginalIsInReach(t *testing.T) {
	for isInReach, want := range map[bool]string{true: `\[m1\]`, false: `\[m1 m2\]`} {
		t.Run(fmt.Sprint(isInReach), func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				open(p, "Copies=2")
				rest(p)
				setRows(p, 1, 2)
				time.Sleep(time.Minute)
				p.Locked(func() { p.Closed = map[[2]string]bool{{"m2", "m1"}: !isInReach} })
				p.OK(recover(p, record.MoveRestore, record.RestoreOptions{}))
				time.Sleep(3 * time.Minute)
				var keepers []string
				for _, kept := range p.Group().Kept {
					keepers = append(keepers, kept.Machine)
				}
				p.Want(keepers, want)
			})
		})
	}
}

func TestEachFailureHasItsAdvice(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=1")
		rest(p)
		p.Locked(func() { p.Disks["m1"].IsFull = true })
		p.EnableBackups()
		p.Want(p.Problems(), ".*fails its test: on m1: no space left on device.*Free some space on that machine.*")
		p.Locked(func() {
			p.Want(len(p.Downloads), "1") // only that of the first test
			p.Disks["m1"].IsFull = false
		})

		p.EnableBackups()
		p.Locked(func() { p.RepoFailure = restic.ErrUnreachable })
		p.EnableBackups()
		o, err := p.Registry.Overview(p.Context())
		p.OK(err)
		p.Want(o.Notices[0].Text+o.Notices[0].Advice, ".* fails: on m1: the repository is unreachable.*its login or SSH key.*")
	})
}

func TestARefusedThinningIsOnlyAWarning(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=1")
		p.Locked(func() { p.ThinFailure = errors.New("403") })
		rest(p)
		p.OK(p.Client.BackupNow(p.Limited(), nil))
		p.Want(p.Problems(), "")
		p.Want(p.Notices(), `\[old backups cannot be deleted, so the repository grows: on m1: 403\]`)

		changeRepository(p, func(r *record.Repository) { r.AppendOnly = true })
		p.OK(p.Client.BackupNow(p.Limited(), nil))
		p.Want(p.Notices(), `\[\]`)
		p.Locked(func() { p.Want(p.Thinned, "2") })
	})
}

func TestThePauseOfAFailingTestDoublesAndOutlastsARestart(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=1")
		p.Locked(func() { p.Garbles = true })
		rest(p)
		// The simulation of weeks would take minutes, so the record gets older instead.
		downloadsAfter := func(d time.Duration) (count int) {
			p.OK(p.Registry.UpdateVolumeGroup(p.Context(), p.Group().ID, func(g *record.VolumeGroup) error {
				g.Backup.TestFailed = time.Now().Add(-d)
				return nil
			}))
			p.StartDaemon("m1", true)
			time.Sleep(time.Minute)
			p.Locked(func() { count = len(p.Downloads) })
			return count
		}
		for i, days := range []time.Duration{1, 2, 4, 7, 7} {
			pause := days * 24 * time.Hour
			p.Want(fmt.Sprint(downloadsAfter(pause-time.Hour), downloadsAfter(pause)), fmt.Sprint(i+1, i+2))
		}
	})
}

func TestARestoreSaysWhatItWaitsFor(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		stepsOf := func(o record.RestoreOptions) (steps []string) {
			q := record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1", RestoreOptions: o}
			_, err := p.Client.RecoverVolume(p.Limited(), q, func(step string) { steps = append(steps, step) })
			p.OK(err)
			return steps
		}
		open(p, withFailover)
		rest(p)
		p.Locked(func() { p.StepTime = 3 * time.Second })
		p.Want(stepsOf(record.RestoreOptions{Dir: "/old"}), ".*: downloading, 25% of 4.0 MiB.*: waiting for the repository, which does not answer.*: verifying .*")

		p.Locked(func() { p.StepTime = 0 })
		p.SetCut("m1", true)
		time.Sleep(fakecluster.TTL + time.Second) // its leases last longer
		p.Want(stepsOf(record.RestoreOptions{}), ".*copying: waiting until the old machine loses the lease of .*")
	})
}

func TestTheFilesOfABackupAreInReachWithoutTheMachineOfTheVolume(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, withFailover)
		rest(p)
		setRows(p, 1, 2)
		p.EnableBackups()
		holder := holders(p)[0]
		p.SetCut("m1", true)
		tooEarly := recover(p, record.MoveRestore, record.RestoreOptions{Dir: "/old"}) // m1 still counts as up
		p.Want(tooEarly, ".*the machine is out of reach, repeat the command")

		p.Locked(func() { p.StepTime = 30 * time.Second }) // the fail-over comes meanwhile
		q := record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1"}
		q.Dir = "/old"
		m, err := p.Client.RecoverVolume(p.Limited(), q, nil)
		p.OK(err)
		p.Want(m.To, holder)
		p.Locked(func() { p.Want(p.Extracted.Rows["rows"], `\[1 2\]`) })
		p.Want(p.Group().Machine, holder)
		p.Want(liveRows(p), `\[1 2\]`)
	})
}

// A drill shares the repository with the live cluster. One simulated cluster plays both in turn.
func TestAClusterRestoresOnlyItsOwnHistory(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		save := func(history record.BackupHistory, row int) {
			changeRepository(p, func(r *record.Repository) { r.History = history })
			setRows(p, row)
			p.EnableBackups()
		}
		restored := func(history record.BackupHistory) (rows []int) {
			changeRepository(p, func(r *record.Repository) { r.History = history })
			p.OK(recover(p, record.MoveRestore, record.RestoreOptions{Dir: "/old"}))
			p.Locked(func() { rows = p.Extracted.Rows["rows"] })
			return rows
		}
		open(p, "Copies=1")
		rest(p)
		var live record.BackupHistory
		save(live, 1)
		drill := record.BackupHistory{Name: "drill", Parent: &record.BackupHistory{End: time.Now()}}
		time.Sleep(time.Minute)
		save(live, 2)
		p.Want(restored(drill), `\[1\]`)

		save(drill, 3)
		p.Want(restored(live), `\[2\]`)
		p.Want(restored(drill), `\[3\]`)

		parent := drill
		parent.End = time.Now()
		p.Want(restored(record.BackupHistory{Name: "third", Parent: &parent}), `\[3\]`)
	})
}

func TestARestoreFromAFileWithASlowClockHidesNoBackup(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		restored := func() (rows []int) {
			p.OK(recover(p, record.MoveRestore, record.RestoreOptions{Dir: "/old"}))
			p.Locked(func() { rows = p.Extracted.Rows["rows"] })
			return rows
		}
		open(p, "Copies=1")
		rest(p)
		setRows(p, 1)
		p.EnableBackups()
		next := record.BackupHistory{Name: "second", Parent: &record.BackupHistory{End: time.Now(), IsOpen: true}}
		time.Sleep(time.Minute)
		setRows(p, 2)
		p.EnableBackups()
		changeRepository(p, func(r *record.Repository) { r.History = next })
		p.Want(restored(), `\[2\]`)

		changeRepository(p, func(r *record.Repository) { next, r.History = r.History, record.BackupHistory{} })
		setRows(p, 3) // the old cluster returns
		p.EnableBackups()
		changeRepository(p, func(r *record.Repository) { r.History = next })
		p.Want(restored(), `\[2\]`)
	})
}

func TestARestoredClusterSaysHowToTurnItsBackupsOn(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=1")
		rest(p)
		changeRepository(p, func(r *record.Repository) { r.Paused = true })
		o, err := p.Registry.Overview(p.Context())
		p.OK(err)
		p.Want(o.Notices, `(?s).*gets no backups.*Run: strake backup --to \S+\n  Add --env-file PATH.*`)
	})
}

func TestOnlyADrillRestoresBesideTheOldMachine(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=1")
		rest(p)
		changeRepository(p, func(r *record.Repository) {
			r.Paused = true
			r.History = record.BackupHistory{Name: "second", Parent: &record.BackupHistory{End: time.Now()}}
		})
		p.PowerOff("m1")
		p.Locked(func() { p.Machines["m1"] = fakecluster.NewModel(p.World, "m1") }) // it answers, and is outside of this cluster
		time.Sleep(2 * time.Minute)
		p.Want(recover(p, record.MoveRestore, record.RestoreOptions{}), ".*the old machine still answers.*--drill")
		p.Locked(func() { p.Want(len(p.Downloads), "1") }) // only that of the first test

		changeRepository(p, func(r *record.Repository) { r.History.Drill = true })
		q := record.Recovery{Cause: record.MoveRestore, Volume: "rows"}
		_, err := deploy.Recover(p.Limited(), p.Client, q, deploy.RecoverOptions{}) // accepts no risk
		p.OK(err)
		p.Want(p.Notices(), `\[this cluster is a restore drill[^\]]*\]`)
	})
}
