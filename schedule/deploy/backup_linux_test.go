package deploy_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"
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
