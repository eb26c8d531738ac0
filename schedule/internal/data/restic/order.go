//go:build linux

package restic

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/epoch"
)

// This file has the order of the backups. restic has only their times, and a wrong clock may have written those.
// So each backup gets a number above all others in the repository. The repository is the counter, because it
// outlives each machine and each store.
const (
	numberTag = "number:"
	// followsTag has the last stamp among the backups without a number, at the time of the save. A machine with an
	// earlier release may add such backups later. Those have a later stamp.
	followsTag = "follows:"
	// snapshotTag names the snapshot in the pool, see epoch.Of. The holder of a lost source may save an older one.
	snapshotTag = "snapshot:"
)

// Number returns the place of the backup in the order of all saves, from 1. It is 0 for a backup of release 0.4.0 or earlier.
func (s Snapshot) Number() int64 { return s.number(numberTag) }

// Origin returns SaveOptions.Origin.
func (s Snapshot) Origin() string { return s.value(snapshotTag) }

// saved returns when the backup was made, by the clock of its machine. Release 0.3.0 has only the time of the data.
func (s Snapshot) saved() time.Time {
	if millis := s.number(savedTag); millis != 0 {
		return time.UnixMilli(millis)
	}
	return s.Time
}

// LastNumber returns the highest Number of some backups.
func LastNumber(all []Snapshot) (last int64) {
	for _, s := range all {
		last = max(last, s.Number())
	}
	return last
}

// Next returns a backup with these options that follows all backups of a repository. It has no ID yet.
func (o SaveOptions) Next(all []Snapshot) Snapshot {
	s := o.unnumbered()
	var follows int64
	for _, old := range all {
		follows = max(follows, old.number(followsTag))
		if old.Number() == 0 {
			follows = max(follows, old.saved().UnixMilli())
		}
		isSameSeries := old.History == s.History && len(o.Tags) > 0 && old.HasTag(o.Tags[0])
		if isSameSeries && old.Time.After(s.Time) && old.Time.After(s.Ahead) {
			s.Ahead = old.Time.UTC()
		}
	}
	s.Tags = append(s.Tags, fmt.Sprint(numberTag, LastNumber(all)+1))
	if follows > 0 {
		s.Tags = append(s.Tags, fmt.Sprint(followsTag, follows))
	}
	return s
}

func (o SaveOptions) unnumbered() Snapshot {
	s := Snapshot{Time: o.Time.UTC().Truncate(time.Second), History: cmp.Or(o.History, FirstHistory), Tags: slices.Clone(o.Tags)}
	if o.Origin != "" {
		s.Tags = append(s.Tags, snapshotTag+o.Origin)
	}
	return s
}

// Sort puts the latest backup first:
//
//  1. The numbers give the order of the saves. A backup without a number comes between the numbers that its stamp fits.
//  2. Backups without a number have only their times. If the time is far after now, it counts as unknown, and so as
//     the oldest. Pass the zero time to trust each stamp.
//  3. Among the backups of one epoch, the newest data comes first. Among backups of the same data, a whole one comes first.
func Sort(all []Snapshot, now time.Time) {
	type place struct {
		number    int64 // own, or of the last backup before it
		isBetween int64 // 1 without an own number
		time      time.Time
	}
	follows := map[int64]int64{} // by number
	for _, s := range all {
		follows[s.Number()] = s.number(followsTag)
	}
	places := map[string]place{}
	for _, s := range all {
		if s.Number() > 0 {
			places[s.ID] = place{number: s.Number(), time: s.Time}
			continue
		}
		p := place{isBetween: 1, time: s.credibleTime(now)}
		saved := s.saved().UnixMilli()
		for number, stamp := range follows {
			if stamp < saved {
				p.number = max(p.number, number)
			}
		}
		places[s.ID] = p
	}
	slices.SortStableFunc(all, func(a, b Snapshot) int {
		x, y := places[a.ID], places[b.ID]
		return cmp.Or(
			cmp.Compare(y.number, x.number),
			cmp.Compare(y.isBetween, x.isBetween),
			y.time.Compare(x.time),
			len(a.Lacks)-len(b.Lacks),
			b.saved().Compare(a.saved()),
		)
	})
	sortEpochs(all)
}

// sortEpochs is step 3 of Sort. The backups of an epoch exchange only their own places.
func sortEpochs(all []Snapshot) {
	keyOf := func(s Snapshot) string { return s.History + " " + epoch.Of(s.Origin()) }
	byEpoch := map[string][]Snapshot{}
	for _, s := range all {
		if s.Origin() != "" {
			byEpoch[keyOf(s)] = append(byEpoch[keyOf(s)], s)
		}
	}
	for _, backups := range byEpoch {
		slices.SortStableFunc(backups, func(a, b Snapshot) int {
			versionA, _ := epoch.Version(a.Origin())
			versionB, _ := epoch.Version(b.Origin())
			return cmp.Or(cmp.Compare(versionB, versionA), len(a.Lacks)-len(b.Lacks))
		})
	}
	for i, s := range all {
		if key := keyOf(s); s.Origin() != "" {
			all[i] = byEpoch[key][0]
			byEpoch[key] = byEpoch[key][1:]
		}
	}
}

// maxLead is how far a credible stamp may be ahead. It is large, because the clock of the reader may be the wrong one.
const maxLead = 24 * time.Hour

// IsMisplaced reports whether the backup has only a time for its place, and that time is far after now.
func (s Snapshot) IsMisplaced(now time.Time) bool {
	return s.Number() == 0 && !now.IsZero() && s.Time.Sub(now) > maxLead
}

// credibleTime falls back on the clock of the machine that has saved the backup, which may be another one than the source.
func (s Snapshot) credibleTime(now time.Time) time.Time {
	switch {
	case !s.IsMisplaced(now):
		return s.Time
	case s.saved().Sub(now) <= maxLead:
		return s.saved()
	}
	return time.Time{}
}

// Find returns the latest backup with a tag, or with a time the one that is closest before it. The list is sorted.
func Find(all []Snapshot, tag string, at time.Time) (found Snapshot, _ error) {
	var oldest Snapshot
	for _, s := range all {
		switch {
		case !s.HasTag(tag):
		case at.IsZero():
			return s, nil
		case !s.Time.After(at):
			if found.ID == "" || s.Time.After(found.Time) {
				found = s
			}
		case oldest.ID == "" || s.Time.Before(oldest.Time):
			oldest = s
		}
	}
	switch {
	case found.ID != "":
		return found, nil
	case oldest.ID == "":
		return found, fmt.Errorf("%w with the tag %s", ErrNoBackup, tag)
	}
	return found, fmt.Errorf("the oldest backup is from %s UTC", oldest.Time.UTC().Format(time.DateTime))
}

// splitReplaced separates the backups that a second one replaces, see Save and Withdraw.
func splitReplaced(all []Snapshot) (valid, replaced []Snapshot) {
	var ids []string // version 0.14 reports only the start of an ID
	for _, s := range all {
		if id := s.value(replacesTag); id != "" {
			ids = append(ids, id)
		}
	}
	for _, s := range all {
		if s.HasTag(withdrawnTag) || slices.ContainsFunc(ids, func(id string) bool { return strings.HasPrefix(s.ID, id) }) {
			replaced = append(replaced, s)
		} else {
			valid = append(valid, s)
		}
	}
	return valid, replaced
}
