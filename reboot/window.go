package reboot

import (
	"cmp"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/config/window"
)

// Window is a period of each day, or of some days of the week, in which a machine may reboot.
//
// A window opens once on each of its days, also if the clocks change. If they skip its start, it opens
// later by the skipped time: at 03:30 instead of 02:30. If they repeat its start, it opens at the
// first one. Its length is elapsed time.
type Window struct {
	spec window.Spec
	zone *time.Location
}

const day = 24 * time.Hour

// ParseWindow parses a window in locksmith's format. start is like "04:00" or "Thu 23:00", and length
// like "1h30m". The start can also have several days: "Mon-Wed,Sat 04:00". A nil zone means local time.
func ParseWindow(start, length string, zone *time.Location) (Window, error) {
	spec, err := window.Parse(start, length)
	if err != nil {
		return Window{}, err
	}
	return Window{spec, cmp.Or(zone, time.Local)}, nil
}

// instant returns the first moment at which the clocks of the zone show the given time. wall has this
// time in UTC. time.Date is of no use here, because it does not define its result for clock changes.
func (w Window) instant(wall time.Time) time.Time {
	offset := func(t time.Time) time.Duration {
		_, seconds := t.In(w.zone).Zone()
		return time.Duration(seconds) * time.Second
	}
	before, after := offset(wall.Add(-day)), offset(wall.Add(day))
	if offset(wall.Add(-before)) != before && offset(wall.Add(-after)) == after {
		return wall.Add(-after).In(w.zone)
	}
	return wall.Add(-before).In(w.zone)
}

// Windows allow a reboot while one of them is open. No windows allow it at any time.
type Windows []Window

// ParseWindows parses a list such as "Mon-Fri 02:00/1h; Sat 22:00/6h". See [ParseWindow].
func ParseWindows(text string, zone *time.Location) (Windows, error) {
	specs, err := window.ParseList(text)
	if err != nil {
		return nil, err
	}
	var all Windows
	for _, spec := range specs {
		all = append(all, Window{spec, cmp.Or(zone, time.Local)})
	}
	return all, nil
}

// Next returns the period that contains now, or else the next one. The end belongs to the period.
// Windows that overlap are one period.
func (ws Windows) Next(now time.Time) (start, end time.Time) {
	var periods [][2]time.Time
	for _, w := range ws {
		year, month, today := now.UTC().Date()
		for d := today - 8; d <= today+9; d++ { // a week in both directions, in any zone
			if wall := time.Date(year, month, d, w.spec.Hour, w.spec.Minute, 0, 0, time.UTC); w.spec.Days[wall.Weekday()] {
				periods = append(periods, [2]time.Time{w.instant(wall), w.instant(wall).Add(w.spec.Length)})
			}
		}
	}
	if len(periods) == 0 {
		return now, now.AddDate(100, 0, 0)
	}
	slices.SortFunc(periods, func(a, b [2]time.Time) int { return a[0].Compare(b[0]) })
	for _, p := range periods {
		switch overlaps := !p[0].After(end); {
		case overlaps && p[1].After(end):
			end = p[1]
		case !overlaps && end.Before(now):
			start, end = p[0], p[1]
		}
	}
	return start, end
}
