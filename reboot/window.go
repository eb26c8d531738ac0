package reboot

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Window is a period of each day, or of some days of the week, in which a machine may reboot.
//
// A window opens once on each of its days, also if the clocks change. If they skip its start, it opens
// later by the skipped time: at 03:30 instead of 02:30. If they repeat its start, it opens at the
// first one. Its length is elapsed time.
type Window struct {
	days         [7]bool // by time.Weekday
	hour, minute int
	length       time.Duration
	zone         *time.Location
}

const day = 24 * time.Hour

// ParseWindow parses a window in locksmith's format. start is like "04:00" or "Thu 23:00", and length
// like "1h30m". The start can also have several days: "Mon-Wed,Sat 04:00". A nil zone means local time.
func ParseWindow(start, length string, zone *time.Location) (Window, error) {
	w := Window{zone: cmp.Or(zone, time.Local)}
	period, err := 7*day, errors.New("wrong number of fields")
	fields := strings.Fields(start)
	if len(fields) == 1 {
		period, fields = day, []string{"Sun-Sat", fields[0]}
	}
	if len(fields) == 2 {
		err = cmp.Or(w.setDays(fields[0]), w.setTime(fields[1]))
	}
	if err != nil {
		return Window{}, fmt.Errorf("unable to parse start: %w", err)
	}
	switch w.length, err = time.ParseDuration(strings.TrimSpace(length)); {
	case err != nil:
		return Window{}, fmt.Errorf("unable to parse duration: %w", err)
	case w.length < 0:
		return Window{}, errors.New("duration cannot be negative")
	case w.length >= period:
		return Window{}, errors.New("duration cannot exceed period")
	}
	return w, nil
}

func (w *Window) setDays(text string) error {
	names := []string{"sun", "mon", "tue", "wed", "thu", "fri", "sat"}
	for part := range strings.SplitSeq(text, ",") {
		ends := strings.SplitN(strings.ToLower(part), "-", 2)
		first, last := slices.Index(names, ends[0]), slices.Index(names, ends[len(ends)-1])
		if first < 0 || last < 0 {
			return fmt.Errorf("invalid day of week %q", part)
		}
		for i := range (last-first+7)%7 + 1 {
			w.days[(first+i)%7] = true
		}
	}
	return nil
}

func (w *Window) setTime(text string) error {
	hourText, minuteText, _ := strings.Cut(text, ":")
	hour, badHour := strconv.Atoi(hourText)
	minute, badMinute := strconv.Atoi(minuteText)
	var problem string
	switch {
	case badHour == nil && minuteText == "":
		problem = io.ErrUnexpectedEOF.Error()
	case badHour != nil || badMinute != nil:
		problem = "expected HH:MM on the 24-hour clock"
	case hour < 0 || hour > 23:
		problem = "hour must be >= 0 and <= 23"
	case minute < 0 || minute > 59:
		problem = "minute must be >= 0 and <= 59"
	default:
		w.hour, w.minute = hour, minute
		return nil
	}
	return fmt.Errorf("invalid time of day %q: %s", text, problem)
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
	var all Windows
	for part := range strings.FieldsFuncSeq(strings.TrimSpace(text), func(r rune) bool { return r == ';' }) {
		start, length, _ := strings.Cut(part, "/")
		w, err := ParseWindow(start, length, zone)
		if err != nil {
			return nil, fmt.Errorf("%q: %w", strings.TrimSpace(part), err)
		}
		all = append(all, w)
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
			if wall := time.Date(year, month, d, w.hour, w.minute, 0, 0, time.UTC); w.days[wall.Weekday()] {
				periods = append(periods, [2]time.Time{w.instant(wall), w.instant(wall).Add(w.length)})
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
