//go:build linux

package restic

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

const day = 24 * time.Hour

func noon() time.Time { return time.Date(2027, 3, 15, 12, 0, 0, 0, time.UTC) }

// history is a repository without restic. The ID of a backup is its place in the true order.
type history []Snapshot

func (h *history) save(at time.Time, origin string) {
	s := SaveOptions{Time: at, Tags: []string{"rows"}, Origin: origin}.Next(*h)
	s.ID = fmt.Sprint(len(*h))
	*h = append(*h, s)
}

// saveOld is the backup of release 0.4.0.
func (h *history) saveOld(at, saved time.Time) {
	tags := []string{"rows", fmt.Sprint(savedTag, saved.UnixMilli())}
	*h = append(*h, Snapshot{ID: fmt.Sprint(len(*h)), Time: at, History: FirstHistory, Tags: tags})
}

func TestSortPutsTheBackupThatWasMadeLastFirst(t *testing.T) {
	hour := func(n time.Duration) time.Time { return noon().Add(n * time.Hour) }
	for name, c := range map[string]struct {
		make func(*history)
		want string
	}{
		"wrong clocks": {want: "3 2 1 0", make: func(h *history) {
			for _, n := range []time.Duration{-3, 200, -2, -200} {
				h.save(hour(n), "")
			}
		}},
		"after an upgrade": {want: "1 0", make: func(h *history) {
			h.saveOld(hour(5), hour(5))
			h.save(hour(-200), "")
		}},
		"beside an earlier release": {want: "3 2 1 0", make: func(h *history) {
			h.saveOld(hour(-4), hour(-4))
			h.save(hour(200), "")
			h.saveOld(hour(-2), hour(-2))
			h.save(hour(-200), "")
		}},
		"an earlier release with a clock ahead": {want: "1 0", make: func(h *history) {
			h.saveOld(hour(200), hour(200))
			h.saveOld(hour(-1), hour(-1))
		}},
		"an earlier release with only the source ahead": {want: "2 1 0", make: func(h *history) {
			h.saveOld(hour(-3), hour(-3))
			h.saveOld(hour(200), hour(-2))
			h.saveOld(hour(-1), hour(-1))
		}},
		"the holder of a lost source has an older snapshot": {want: "2 0 1", make: func(h *history) {
			h.save(hour(-3), "g/snap-a-10-0")
			h.save(hour(-2), "g/snap-a-9-0")
			h.save(hour(-200), "g/snap-b-1-0")
		}},
	} {
		var h history
		c.make(&h)
		Sort(h, noon())
		var ids []string
		for _, s := range h {
			ids = append(ids, s.ID)
		}
		if got := strings.Join(ids, " "); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestFindTakesTheClosestTimeAndNotALaterBackupFromThePast(t *testing.T) {
	var h history
	h.save(noon().Add(-day), "")
	h.save(noon().Add(-8*day), "")
	Sort(h, noon())
	if got, err := Find(h, "rows", noon().Add(-time.Hour)); got.ID != "0" {
		t.Errorf("got %v and %v, want the backup of yesterday", got, err)
	}
}

// hourlyUntilNoon has 40 days of backups.
func hourlyUntilNoon() (h history) {
	for at := noon().Add(-40 * day); !at.After(noon()); at = at.Add(time.Hour) {
		h = append(h, Snapshot{ID: fmt.Sprint(len(h)), Time: at, History: FirstHistory, Tags: []string{fmt.Sprint(numberTag, len(h)+1)}})
	}
	return h
}

func (h history) thinned(now time.Time) history {
	ids := needless(h, "", now)
	return slices.DeleteFunc(slices.Clone(h), func(s Snapshot) bool { return slices.Contains(ids, s.ID) })
}

func TestThinKeepsTheLastDayAndOneBackupOfEachDayAndMonth(t *testing.T) {
	var got []string
	for _, s := range hourlyUntilNoon().thinned(noon()) {
		got = append(got, s.Time.Format("1/2:15"))
	}
	const want = "2/28:23 3/1:23 3/2:23 3/3:23 3/4:23 3/5:23 3/6:23 3/7:23 3/8:23 3/9:23 3/10:23 3/11:23 3/12:23 3/13:23 3/14:12"
	if len(got) != 14+25 || strings.Join(got[:15], " ") != want {
		t.Errorf("got %v, want %s and the 24 backups after these", got, want)
	}
}

func TestNoWrongStampCostsAGoodOrAFreshBackup(t *testing.T) {
	good := hourlyUntilNoon().thinned(noon())
	for name, stampOf := range map[string]func(hour time.Duration) time.Time{
		"ahead":       func(n time.Duration) time.Time { return noon().Add(8*day + n*time.Hour) },
		"behind":      func(n time.Duration) time.Time { return noon().Add(-8*day + n*time.Hour) },
		"in 1970":     func(n time.Duration) time.Time { return time.Unix(0, 0).Add(n * time.Hour) },
		"racing away": func(n time.Duration) time.Time { return noon().Add((n + 1) * 40 * day) },
	} {
		h := hourlyUntilNoon()
		for n := range time.Duration(24) {
			h.save(stampOf(n), "")
		}
		left := h.thinned(noon())
		// The first backup of the last day is 24 hours old, and may go.
		for _, s := range slices.Concat(good[:14], good[15:], h[len(h)-12:]) {
			if !slices.ContainsFunc(left, func(o Snapshot) bool { return o.ID == s.ID }) {
				t.Errorf("%s: the backup %s from %v is deleted", name, s.ID, s.Time)
			}
		}
	}
	if got := len(good.thinned(noon().Add(1000 * day))); got != len(good)-1 {
		t.Errorf("got %d backups after a jump of all clocks, want %d", got, len(good)-1)
	}
}
