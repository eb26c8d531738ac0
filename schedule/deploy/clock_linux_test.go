package deploy_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/data/copies"
	"github.com/strakeproject/strake/schedule/record"
)

const eightDays = 8 * 24 * time.Hour

// setClocks lets the clocks of some machines jump to an error, and waits for the jobs that might mind.
func (p *pools) setClocks(offset time.Duration, ids ...string) {
	for _, id := range ids {
		p.clocks.offsets.Store(id, offset)
	}
	time.Sleep(3 * time.Minute)
}

func (p *pools) dataEvents() (texts []string) {
	events, err := p.reg.Events(p.Context(), time.Time{})
	p.ok(err)
	for _, e := range events {
		if e.Kind == record.EventData {
			texts = append(texts, e.Text)
		}
	}
	return texts
}

func TestNoClockEndsAFreshPoint(t *testing.T) {
	all := []string{"m1", "m2", "m3"}
	for name, c := range map[string]struct {
		ids            []string
		before, after  time.Duration // the errors of their clocks, around the updates
		restartsDaemon bool
	}{
		"another machine starts in the future": {ids: []string{"m3"}, after: eightDays, restartsDaemon: true},
		"the source starts in the future":      {ids: []string{"m1"}, after: eightDays, restartsDaemon: true},
		"the source stamps in the past":        {ids: []string{"m1"}, before: -eightDays, restartsDaemon: true},
		"the source stamps in the future":      {ids: []string{"m1"}, before: eightDays, restartsDaemon: true},
		"all clocks jump forward":              {ids: all, after: eightDays},
		"all clocks return from the past":      {ids: all, before: -eightDays},
		"all clocks return from the future":    {ids: all, before: eightDays},
	} {
		t.Run(name, func(t *testing.T) {
			simulatePools(t, func(p *pools) {
				p.openShop(version("Copies=2", ""))
				p.setClocks(c.before, c.ids...)
				for try := range 2 {
					p.deploy(version("Copies=2", fmt.Sprint("Try=", try)))
					time.Sleep(5 * time.Second)
				}
				if c.restartsDaemon {
					p.clocks.offsets.Store(c.ids[0], c.after)
					p.startDaemon(c.ids[0], true)
				}
				p.setClocks(c.after, c.ids...)

				p.want(p.points(), `\[copy before-update before-update\]`)
				p.want(strings.Count(p.kinds(), "m1:undo"), "2")
				for _, k := range p.group().Kept {
					if left := time.Until(k.Update.Expires); left > 7*24*time.Hour {
						p.Errorf("the point %s has %v left, want at most a week", k.Name, left)
					}
				}
			})
		})
	}
}

func TestAnOldPointEndsWithAnEventOnceMostClocksAgree(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.openShop(version("Copies=1", ""))
		p.deploy(version("Copies=1", "Try=1"))
		p.setClocks(time.Hour, "m1")
		p.setClocks(2*time.Hour, "m2")
		name := p.group().Kept[0].Name
		p.ok(p.reg.UpdateVolumeGroup(p.Context(), p.group().ID, func(g *record.VolumeGroup) error {
			g.Kept[0].Update.Expires = time.Now()
			return nil
		}))
		p.want(p.kinds(), "m1:live m1:snap m1:undo")

		p.setClocks(0, "m2")
		p.want(p.kinds(), "m1:live m1:snap")
		p.want(p.dataEvents(), `\[the recovery point `+name+` of volume \S+ is deleted: it is seven days old\]`)
	})
}

func TestTheLatestBackupIsTheOneMadeLast(t *testing.T) {
	for name, c := range map[string]struct {
		first, second time.Duration // the errors of the source's clock
		isUnnumbered  bool          // as with release 0.4.0
		between       func(*pools)
	}{
		"the first is from the future": {first: eightDays},
		"the second is from the past":  {second: -eightDays},
		"without numbers":              {first: eightDays, isUnnumbered: true},
		"after a fail-over": {first: eightDays, between: func(p *pools) {
			p.powerOff("m1")
			time.Sleep(3 * time.Minute)
			p.want(p.group().Machine, "m2")
		}},
		"after a restore": {first: eightDays, between: func(p *pools) { p.ok(p.recover(record.MoveRestore, record.RestoreOptions{})) }},
	} {
		t.Run(name, func(t *testing.T) {
			simulatePools(t, func(p *pools) {
				save := func(offset time.Duration, row int) {
					p.setClocks(offset, "m1")
					p.setRows(row)
					p.ok(p.client.BackupNow(p.limited(), nil))
				}
				p.open(withFailover)
				p.rest()
				save(c.first, 1)
				if c.between != nil {
					c.between(p)
				}
				save(c.second, 2)
				if c.isUnnumbered {
					p.locked(func() { p.dropNumbers() })
				}

				g := p.group()
				var keeper *copies.Keeper
				p.locked(func() { keeper = p.keepers[g.Machine] })
				backups, err := keeper.BackupPoints(p.Context(), g)
				p.ok(err)
				points := g.RecoveryPoints(backups, func(string) bool { return true })
				last := p.lastBackup().Time
				if points[0].Kind != record.PointCopy || points[1].Kind != record.PointBackup || !points[1].Time.Equal(last) {
					p.Errorf("got the points %v, want a copy, and then the backup from %v", points, last)
				}
				p.want(g.Backup.Data.Equal(last), "true")
				p.want(strings.Contains(fmt.Sprint(p.notices()), "has a recovery point from the future"), fmt.Sprint(c.first > 0))

				p.setRows(3)
				p.ok(p.recover(record.MoveRestore, record.RestoreOptions{}))
				p.want(p.liveRows(), `\[2\]`)
			})
		})
	}
}

func (p *pools) dropNumbers() {
	isNew := func(tag string) bool {
		return strings.HasPrefix(tag, "number:") || strings.HasPrefix(tag, "snapshot:") || strings.HasPrefix(tag, "mark:")
	}
	for i, b := range p.backups {
		p.backups[i].Tags = slices.DeleteFunc(slices.Clone(b.Tags), isNew)
	}
}

func TestOnlyAnAgreedClockThinsTheBackups(t *testing.T) {
	simulatePools(t, func(p *pools) {
		thinned := func() (n int) {
			p.locked(func() { n = p.thinned })
			return n
		}
		p.locked(func() { p.needless = 3 })
		p.open("Copies=1")
		p.setClocks(eightDays, "m1")
		p.rest()
		p.want(thinned(), "0")

		p.setClocks(0, "m1")
		p.want(thinned(), "1")
		p.want(p.dataEvents(), `\[the thinning has deleted 3 of the old backups\]`)
	})
}

func TestAnUndoForgetsTheRunOfAJobWhateverTheClocksSay(t *testing.T) {
	simulatePools(t, func(p *pools) {
		old := version("Copies=2", "") + migration("")
		next := version("Copies=2", "Version=2") + migration("Migrates=rows")
		p.openShop(old)
		p.setClocks(eightDays, "m1") // the run seems to be from long before the point
		p.deploy(next)
		p.ok(p.undo(""))
		p.want(p.rowsOn("rows", damage), `\[\]`)

		p.deploy(next)
		p.want(p.rowsOn("rows", damage), `\[\d+\]`)
	})
}
