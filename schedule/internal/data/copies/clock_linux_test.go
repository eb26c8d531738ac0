package copies_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/data/copies"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

// setClocks lets the clocks of some machines jump to an error, and waits for the jobs that might mind.
func setClocks(p *fakecluster.Pools, offset time.Duration, ids ...string) {
	for _, id := range ids {
		p.Clocks.Offsets.Store(id, offset)
	}
	time.Sleep(3 * time.Minute)
}

func TestNoClockEndsAFreshPoint(t *testing.T) {
	all := []string{"m1", "m2", "m3"}
	for name, c := range map[string]struct {
		ids            []string
		before, after  time.Duration // the errors of their clocks, around the updates
		restartsDaemon bool
	}{
		"another machine starts in the future": {ids: []string{"m3"}, after: fakecluster.EightDays, restartsDaemon: true},
		"the source starts in the future":      {ids: []string{"m1"}, after: fakecluster.EightDays, restartsDaemon: true},
		"the source stamps in the past":        {ids: []string{"m1"}, before: -fakecluster.EightDays, restartsDaemon: true},
		"the source stamps in the future":      {ids: []string{"m1"}, before: fakecluster.EightDays, restartsDaemon: true},
		"all clocks jump forward":              {ids: all, after: fakecluster.EightDays},
		"all clocks return from the past":      {ids: all, before: -fakecluster.EightDays},
		"all clocks return from the future":    {ids: all, before: fakecluster.EightDays},
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				p.OpenShop(fakecluster.Version("Copies=2", ""))
				setClocks(p, c.before, c.ids...)
				for try := range 2 {
					p.Deploy(fakecluster.Version("Copies=2", fmt.Sprint("Try=", try)))
					time.Sleep(5 * time.Second)
				}
				if c.restartsDaemon {
					p.Clocks.Offsets.Store(c.ids[0], c.after)
					p.StartDaemon(c.ids[0], true)
				}
				setClocks(p, c.after, c.ids...)

				p.Want(p.Points(), `\[copy before-update before-update\]`)
				p.Want(strings.Count(kinds(p), "m1:undo"), "2")
				for _, k := range p.Group().Kept {
					if left := time.Until(k.Update.Expires); left > 7*24*time.Hour {
						p.Errorf("the point %s has %v left, want at most a week", k.Name, left)
					}
				}
			})
		})
	}
}

func TestAnOldPointEndsWithAnEventOnceMostClocksAgree(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.OpenShop(fakecluster.Version("Copies=1", ""))
		p.Deploy(fakecluster.Version("Copies=1", "Try=1"))
		setClocks(p, time.Hour, "m1")
		setClocks(p, 2*time.Hour, "m2")
		name := p.Group().Kept[0].Name
		p.OK(p.Registry.UpdateVolumeGroup(p.Context(), p.Group().ID, func(g *record.VolumeGroup) error {
			g.Kept[0].Update.Expires = time.Now()
			return nil
		}))
		p.Want(kinds(p), "m1:live m1:snap m1:undo")

		setClocks(p, 0, "m2")
		p.Want(kinds(p), "m1:live m1:snap")
		p.Want(p.DataEvents(), `\[the recovery point `+name+` of volume \S+ is deleted: it is seven days old\]`)
	})
}

func TestTheLatestBackupIsTheOneMadeLast(t *testing.T) {
	for name, c := range map[string]struct {
		first, second time.Duration // the errors of the source's clock
		isUnnumbered  bool          // as with release 0.4.0
		between       func(*fakecluster.Pools)
	}{
		"the first is from the future": {first: fakecluster.EightDays},
		"the second is from the past":  {second: -fakecluster.EightDays},
		"without numbers":              {first: fakecluster.EightDays, isUnnumbered: true},
		"after a fail-over": {first: fakecluster.EightDays, between: func(p *fakecluster.Pools) {
			p.PowerOff("m1")
			time.Sleep(3 * time.Minute)
			p.Want(p.Group().Machine, "m2")
		}},
		"after a restore": {first: fakecluster.EightDays, between: func(p *fakecluster.Pools) { p.OK(recover(p, record.MoveRestore, record.RestoreOptions{})) }},
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				save := func(offset time.Duration, row int) {
					setClocks(p, offset, "m1")
					setRows(p, row)
					p.OK(p.Client.BackupNow(p.Limited(), nil))
				}
				open(p, withFailover)
				rest(p)
				save(c.first, 1)
				if c.between != nil {
					c.between(p)
				}
				save(c.second, 2)
				if c.isUnnumbered {
					p.Locked(func() { dropNumbers(p) })
				}

				g := p.Group()
				var keeper *copies.Keeper
				p.Locked(func() { keeper = p.Keepers[g.Machine] })
				backups, err := keeper.BackupPoints(p.Context(), g)
				p.OK(err)
				points := g.RecoveryPoints(backups, func(string) bool { return true })
				last := lastBackup(p).Time
				if points[0].Kind != record.PointCopy || points[1].Kind != record.PointBackup || !points[1].Time.Equal(last) {
					p.Errorf("got the points %v, want a copy, and then the backup from %v", points, last)
				}
				p.Want(g.Backup.Data.Equal(last), "true")
				p.Want(strings.Contains(fmt.Sprint(p.Notices()), "has a recovery point from the future"), fmt.Sprint(c.first > 0))

				setRows(p, 3)
				p.OK(recover(p, record.MoveRestore, record.RestoreOptions{}))
				p.Want(liveRows(p), `\[2\]`)
			})
		})
	}
}

func dropNumbers(p *fakecluster.Pools) {
	isNew := func(tag string) bool {
		return strings.HasPrefix(tag, "number:") || strings.HasPrefix(tag, "snapshot:") || strings.HasPrefix(tag, "mark:")
	}
	for i, b := range p.Backups {
		p.Backups[i].Tags = slices.DeleteFunc(slices.Clone(b.Tags), isNew)
	}
}

func TestOnlyAnAgreedClockThinsTheBackups(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		thinned := func() (n int) {
			p.Locked(func() { n = p.Thinned })
			return n
		}
		p.Locked(func() { p.Needless = 3 })
		open(p, "Copies=1")
		setClocks(p, fakecluster.EightDays, "m1")
		rest(p)
		p.Want(thinned(), "0")

		setClocks(p, 0, "m1")
		p.Want(thinned(), "1")
		p.Want(p.DataEvents(), `\[the thinning has deleted 3 of the old backups\]`)
	})
}

func TestAnUndoForgetsTheRunOfAJobWhateverTheClocksSay(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		old := fakecluster.Version("Copies=2", "") + fakecluster.Migration("")
		next := fakecluster.Version("Copies=2", "Version=2") + fakecluster.Migration("Migrates=rows")
		p.OpenShop(old)
		setClocks(p, fakecluster.EightDays, "m1") // the run seems to be from long before the point
		p.Deploy(next)
		p.OK(p.Undo(""))
		p.Want(p.RowsOn("rows", fakecluster.Damage), `\[\]`)

		p.Deploy(next)
		p.Want(p.RowsOn("rows", fakecluster.Damage), `\[\d+\]`)
	})
}
