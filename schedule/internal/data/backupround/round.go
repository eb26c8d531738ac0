// Package backupround asks a cluster for backups at once, and waits for them.
//
//  1. Start raises record.Repository.Round.
//  2. The machines save the store and each volume, test them if that is asked or due, and note that number with each result.
//  3. Wait reads the Progress until all results are there.
package backupround

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// The pause of Wait is a twentieth of the time so far, within these bounds.
const minPause, maxPause = 50 * time.Millisecond, time.Second / 2

// ErrOff means that the cluster has no repository, or only reads it.
var ErrOff = errkind.Conflict(errors.New("the cluster makes no backups, see: strake backup --help"))

// Progress is the state of a round. The API sends it as JSON.
type Progress struct {
	// Waiting names the subjects without a result, such as "volume rows".
	Waiting []string `json:"waiting,omitempty"`
	// Failed has a line for each subject whose backup or test has failed.
	Failed []string `json:"failed,omitempty"`
}

// Start begins a round, and returns its number.
func Start(ctx context.Context, reg *recordstore.Registry, withTests bool) (round int, _ error) {
	var asked record.Repository
	err := reg.UpdateRepository(ctx, func(r *record.Repository) {
		if r.IsOn() {
			r.Round++
			r.UntestedRounds++
		}
		if withTests {
			r.UntestedRounds = 0
		}
		asked = *r
	})
	if err == nil && !asked.IsOn() {
		return 0, ErrOff
	}
	return asked.Round, err
}

// Read returns the state of a round. The results of later rounds count, too.
func Read(ctx context.Context, reg *recordstore.Registry, round int) (p Progress, _ error) {
	l, err := reg.Layout(ctx)
	if err != nil {
		return p, err
	}
	if !l.Repository.IsOn() {
		return p, ErrOff
	}
	for _, g := range l.Groups {
		if g.Epoch == "" { // the group has ended
			continue
		}
		result := g.Backup
		if reason := sourceFault(l, g); reason != "" {
			result = record.Backup{Round: round, Error: reason}
		}
		p.add("volume "+g.Volumes[0].Name, result, round)
	}
	if err := p.addInPlace(ctx, reg, l, round); err != nil {
		return p, err
	}
	p.add("the store", l.Repository.Store, round)
	return p, nil
}

// addInPlace adds the volumes outside the pool.
func (p *Progress) addInPlace(ctx context.Context, reg *recordstore.Registry, l *layout.Layout, round int) error {
	machines, err := reg.Machines(ctx)
	if err != nil {
		return err
	}
	for _, v := range l.Volumes() {
		coverage := l.Coverage(v)
		_, binds := v.Place()
		host := l.MachineName(v.Machine)
		at := slices.IndexFunc(machines, func(m record.Machine) bool { return m.ID == v.Machine })
		result := record.Backup{Round: round}
		switch {
		case coverage == layout.NotCovered, coverage == layout.CoveredInPool, at < 0 && !binds:
			continue
		case at < 0:
			result.Error = host + " is down"
		case machines[at].Facts[label.PoolFact]+machines[at].Facts[label.PoolLacksFact] == "":
			result.Error = host + " makes no backups, which need strake with systemd"
		case coverage == layout.CoverageUndecided:
			text, advice := transition.BackupUndecided(v.Name, v.Backup.Size)
			result = record.Backup{Round: v.Backup.Round, Error: text + "\n  " + advice}
		default:
			result = v.Backup.Backup
		}
		if result.Cause == transition.BackupChanging {
			result.Error += "\n  " + transition.BackupChangingAdvice
		}
		p.add("volume "+v.Name, result, round)
	}
	return nil
}

// Wait returns the failures of a round when it has ended. It reports each change of the waiting subjects.
func Wait(ctx context.Context, withTests bool, read func() (Progress, error), report func(step string)) error {
	begin, verb := time.Now(), "Saving "
	if withTests {
		verb = "Saving and testing "
	}
	for shown := ""; ; {
		p, err := read()
		if err != nil {
			return errkind.WithLastCause(ctx, err, shown)
		}
		if len(p.Waiting) == 0 {
			return p.err()
		}
		step := verb + strings.Join(p.Waiting, ", ")
		if step != shown && report != nil {
			report(step)
		}
		shown = step
		if err := wait.Sleep(ctx, min(max(time.Since(begin)/20, minPause), maxPause)); err != nil {
			return errkind.WithLastCause(ctx, err, shown)
		}
	}
}

func (p *Progress) add(subject string, b record.Backup, round int) {
	switch reason := cmp.Or(b.Error, b.TestError); {
	case b.Round < round:
		p.Waiting = append(p.Waiting, subject)
	case b.Error == "" && b.Unreadable != "":
		p.Failed = append(p.Failed, subject+": the backup lacks unreadable files: "+b.Unreadable)
	case reason != "":
		p.Failed = append(p.Failed, subject+": "+reason)
	}
}

func (p *Progress) err() error {
	if len(p.Failed) == 0 {
		return nil
	}
	return errors.New(strings.Join(p.Failed, "\n"))
}

// sourceFault returns why no backup of a group can have its last writes, or "".
func sourceFault(l *layout.Layout, g record.VolumeGroup) string {
	source, isKnown := l.Names[g.Machine]
	return g.WhyNoSnapshot(l.MachineName(g.Machine), isKnown && !source.Down)
}
