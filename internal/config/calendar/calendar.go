// Package calendar reads the times of a scheduled job in the notation of cron or of systemd, and writes them for
// systemd. It needs no systemd, so that any computer can check them.
package calendar

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Schedule is due whenever one of its events is.
type Schedule struct {
	events []event
	zone   *time.Location
}

// event is one line OnCalendar=. A time must match all its fields.
type event struct {
	weekdays                set // 1 is Monday, and 7 is Sunday
	years, months, days     set
	hours, minutes, seconds set
	fromEnd                 bool // day 1 is the last day of the month
}

// set has sorted values. The nil set has all values of its field.
type set []int

func (s set) has(n int) bool { return s == nil || slices.Contains(s, n) }

// OnCalendar returns the values of OnCalendar= for a timer. Each names its zone. They list the values of each step,
// because several versions of systemd miscount a step at the end of a month, or at a change of the clocks.
func (s Schedule) OnCalendar() (values []string) {
	for _, e := range s.events {
		beforeDay := "-"
		if e.fromEnd {
			beforeDay = "~"
		}
		date := e.years.String() + "-" + e.months.String() + beforeDay + e.days.String()
		text := fmt.Sprintf("%s %s:%s:%s %s", date, e.hours, e.minutes, e.seconds, s.zone)
		if e.weekdays != nil {
			text = e.weekdays.format(func(n int) string { return time.Weekday(n % 7).String()[:3] }) + " " + text
		}
		values = append(values, text)
	}
	return values
}

func (s set) String() string { return s.format(func(n int) string { return fmt.Sprintf("%02d", n) }) }

// format returns a text such as "01,05..08", or "*".
func (s set) format(word func(int) string) string {
	if s == nil {
		return "*"
	}
	var parts []string
	for len(s) > 0 {
		n := 1
		for n < len(s) && s[n] == s[0]+n {
			n++
		}
		if n < 3 {
			n = 1
			parts = append(parts, word(s[0]))
		} else {
			parts = append(parts, word(s[0])+".."+word(s[n-1]))
		}
		s = s[n:]
	}
	return strings.Join(parts, ",")
}

// Next returns the first due time after the given one, or the zero time if there is none. As in systemd, a time that
// the clocks skip is not due, and a time that they repeat is due once.
func (s Schedule) Next(after time.Time) time.Time {
	for wall := s.nextWall(wallOf(after.In(s.zone))); !wall.IsZero(); wall = s.nextWall(wall) {
		for _, near := range []time.Duration{-24 * time.Hour, 24 * time.Hour} { // the offsets before and after a change
			_, offset := wall.Add(near).In(s.zone).Zone()
			t := wall.Add(-time.Duration(offset) * time.Second).In(s.zone)
			if wallOf(t).Equal(wall) && t.After(after) {
				return t
			}
		}
	}
	return time.Time{}
}

// Skipped returns a time that is not due within a year, only because the clocks skip it. The result has the reading of
// a clock, in UTC. It is zero if there is none, or if the schedule is due in each hour anyway.
func (s Schedule) Skipped(after time.Time) time.Time {
	if slices.ContainsFunc(s.events, func(e event) bool { return e.hours == nil }) {
		return time.Time{}
	}
	for t := after.In(s.zone); ; {
		_, change := t.ZoneBounds()
		if !change.After(t) || change.After(after.AddDate(1, 0, 0)) {
			return time.Time{}
		}
		wall := s.nextWall(wallOf(change.Add(-time.Second)))
		if !wall.IsZero() && wall.Before(wallOf(change)) {
			return wall
		}
		t = change
	}
}

// wallOf returns what a clock shows at a time, as a time in UTC.
func wallOf(t time.Time) time.Time {
	return time.Date(t.Year(), t.Month(), t.Day(), t.Hour(), t.Minute(), t.Second(), 0, time.UTC)
}

// nextWall is Next for the readings of a clock.
func (s Schedule) nextWall(after time.Time) (first time.Time) {
	for _, e := range s.events {
		first = Earlier(first, e.next(after))
	}
	return first
}

// Earlier returns the earlier of two results of Next, for which the zero time means never.
func Earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

func (e event) next(after time.Time) time.Time {
	for t := after.Add(time.Second); t.Year() <= yearField.last; {
		year, month, day := t.Date()
		nextMonth := time.Date(year, month+1, 1, 0, 0, 0, 0, time.UTC)
		number := day
		if e.fromEnd {
			number = nextMonth.AddDate(0, 0, -1).Day() + 1 - day
		}
		switch weekday := (int(t.Weekday())+6)%7 + 1; {
		case !e.years.has(year), !e.months.has(int(month)):
			t = nextMonth
		case !e.days.has(number), !e.weekdays.has(weekday):
			t = time.Date(year, month, day+1, 0, 0, 0, 0, time.UTC)
		case !e.hours.has(t.Hour()):
			t = t.Truncate(time.Hour).Add(time.Hour)
		case !e.minutes.has(t.Minute()):
			t = t.Truncate(time.Minute).Add(time.Minute)
		case !e.seconds.has(t.Second()):
			t = t.Add(time.Second)
		default:
			return t
		}
	}
	return time.Time{}
}
