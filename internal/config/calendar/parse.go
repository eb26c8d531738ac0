package calendar

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Parse reads the notation of crontab(5), such as "0 3 * * mon-fri", or that of systemd.time(7), such as
// "Mon..Fri 03:00". A zone such as Europe/Berlin may follow, or stand in front as CRON_TZ=ZONE or TZ=ZONE. Without one,
// the given zone counts. A zone with a former name, such as US/Eastern, gets its present one.
func Parse(text string, zone *time.Location) (Schedule, error) {
	words, zone, err := cutZone(strings.Fields(text), zone)
	if err != nil {
		return Schedule{}, err
	}
	if len(words) == 1 {
		words = strings.Fields(cmp.Or(shorthands[strings.ToLower(words[0])], words[0]))
	}
	s := Schedule{zone: zone}
	switch {
	case len(words) == 0:
		err = errNotation
	case strings.HasPrefix(words[0], "@"):
		err = errors.New("the words with @ are @hourly, @daily, @midnight, @weekly, @monthly, @yearly and @annually, and they take no argument")
	case len(words) > 3 && !strings.Contains(text, ":"):
		s.events, err = parseCron(words)
	default:
		s.events, err = parseSystemd(words)
	}
	if err != nil {
		return Schedule{}, err
	}
	if s.nextWall(time.Date(yearField.first, 1, 1, 0, 0, -1, 0, time.UTC)).IsZero() {
		return Schedule{}, errors.New("no day has such a date")
	}
	return s, nil
}

var errNotation = errors.New(`write a time such as "03:00", "Mon 04:00 Europe/Berlin" or "*/15 * * * *"`)

// shorthands has the words of cron, and then those of systemd. Their weeks begin on different days.
var shorthands = map[string]string{
	"@hourly": "0 * * * *", "@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@weekly": "0 0 * * sun", "@monthly": "0 0 1 * *",
	"@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *",

	"minutely": "*:*", "hourly": "*:00", "daily": "00:00", "weekly": "Mon", "monthly": "*-01", "quarterly": "01/3-01",
	"semiannually": "01/6-01", "yearly": "01-01", "annually": "01-01",
}

// zoneName leaves out abbreviations such as EST. Some have no summer time, and Debian no longer installs them.
var zoneName = regexp.MustCompile(`^(?i:UTC|GMT|[a-z]+(/[a-z][\w+-]*)+)$`)

// cutZone returns the words without their zone.
func cutZone(words []string, usual *time.Location) ([]string, *time.Location, error) {
	var names []string
	if len(words) > 0 {
		if key, name, _ := strings.Cut(words[0], "="); key == "CRON_TZ" || key == "TZ" {
			names = append(names, name)
			words = words[1:]
		}
	}
	if last := len(words) - 1; last > 0 && zoneName.MatchString(words[last]) {
		names = append(names, words[last])
		words = words[:last]
	}
	switch {
	case len(names) == 0:
		return words, usual, nil
	case len(names) > 1:
		return nil, nil, errors.New("it has two time zones")
	case strings.EqualFold(names[0], "UTC"), strings.EqualFold(names[0], "GMT"):
		return words, time.UTC, nil
	}
	isLower := func(part string) bool { return part[0] >= 'a' } // only the disk of a Mac would find such a name
	if zoneName.MatchString(names[0]) && !slices.ContainsFunc(strings.Split(names[0], "/"), isLower) {
		if zone, err := time.LoadLocation(cmp.Or(presentNames[names[0]], names[0])); err == nil {
			return words, zone, nil
		}
	}
	return nil, nil, fmt.Errorf("the time zone %q is unknown: write UTC, or a name such as Europe/Berlin", names[0])
}

func parseCron(words []string) ([]event, error) {
	if len(words) != 5 {
		return nil, fmt.Errorf("it has %d fields, and cron has five: minute, hour, day, month and weekday; a zone such as Europe/Berlin may follow", len(words))
	}
	p := parser{through: "-"}
	e := event{
		seconds:  set{0},
		minutes:  p.list(minuteField, words[0]),
		hours:    p.list(hourField, words[1]),
		days:     p.list(dayField, words[2]),
		months:   p.list(monthField, words[3]),
		weekdays: p.weekdays(words[4]),
	}
	isOpen := func(word string) bool { return word[0] == '*' || word == "?" }
	if isOpen(words[2]) || isOpen(words[4]) {
		return []event{e}, p.err
	}
	byDay, byWeekday := e, e // one of the two is enough for cron, whereas systemd needs both
	byDay.weekdays = nil
	byWeekday.days = nil
	return []event{byDay, byWeekday}, p.err
}

var (
	systemdDate = regexp.MustCompile(`^(?:([^-~:]+)-)?([^-~:]+)([-~])([^-~:]+)$`)
	systemdTime = regexp.MustCompile(`^([^:]+):([^:]+)(?::([^:]+))?$`)
	weekdayList = regexp.MustCompile(`^(?i:(mon|tue|wed|thu|fri|sat|sun)[a-z.,-]*)$`)
)

// parseSystemd reads "[WEEKDAYS] [[YEAR-]MONTH-DAY] [HOUR:MINUTE[:SECOND]]".
func parseSystemd(words []string) ([]event, error) {
	p := parser{through: ".."}
	e := event{hours: set{0}, minutes: set{0}, seconds: set{0}}
	take := func(form *regexp.Regexp) (parts []string) {
		if len(words) > 0 && form.MatchString(words[0]) {
			parts = form.FindStringSubmatch(words[0])
			words = words[1:]
		}
		return parts
	}
	if m := take(weekdayList); m != nil {
		e.weekdays = p.weekdays(strings.ReplaceAll(strings.TrimSuffix(m[0], ","), "-", ".."))
	}
	if m := take(systemdDate); m != nil {
		e.years = p.list(yearField, cmp.Or(m[1], "*"))
		e.months = p.list(monthField, m[2])
		e.fromEnd = m[3] == "~" && m[4] != "*"
		days := dayField
		if e.fromEnd {
			days = lastDayField
		}
		e.days = p.list(days, m[4])
	}
	if m := take(systemdTime); m != nil {
		e.hours = p.list(hourField, m[1])
		e.minutes = p.list(minuteField, m[2])
		e.seconds = p.list(secondField, cmp.Or(m[3], "0"))
	}
	if len(words) > 0 {
		return nil, errNotation
	}
	return []event{e}, p.err
}

// field describes the values of one part of a time.
type field struct {
	name        string
	first, last int
	names       string // of the values from first on
}

var (
	secondField  = field{name: "second", last: 59}
	minuteField  = field{name: "minute", last: 59}
	hourField    = field{name: "hour", last: 23}
	dayField     = field{name: "day", first: 1, last: 31}
	lastDayField = field{name: "day before the end", first: 1, last: 28}
	monthField   = field{name: "month", first: 1, last: 12, names: "january february march april may june july august september october november december"}
	yearField    = field{name: "year", first: 1970, last: 2199}
	weekdayField = field{name: "weekday", last: 7, names: "sunday monday tuesday wednesday thursday friday saturday"}
)

// parser reads fields, and keeps the first error.
type parser struct {
	through string // stands between the ends of a range
	err     error
}

func (p *parser) fail(format string, args ...any) {
	p.err = cmp.Or(p.err, fmt.Errorf(format, args...))
}

// list reads a text such as "1,10-20/5".
func (p *parser) list(f field, text string) (values set) {
	for item := range strings.SplitSeq(text, ",") {
		values = append(values, p.item(f, item)...)
	}
	slices.Sort(values)
	values = slices.Compact(values)
	if len(values) > f.last-f.first && f != lastDayField {
		return nil
	}
	return values
}

func (p *parser) weekdays(text string) set {
	days := p.list(weekdayField, text)
	if len(days) > 0 && days[0] == 0 {
		days = slices.Compact(append(days[1:], 7))
	}
	if len(days) == 7 {
		return nil
	}
	return days
}

func (p *parser) item(f field, text string) (values set) {
	span, stepText, hasStep := strings.Cut(text, "/")
	from, to, isRange := strings.Cut(span, p.through)
	first, last := f.first, f.last
	switch {
	case span == "*", span == "?":
	case isRange:
		first = p.value(f, from)
		last = p.value(f, to)
	case hasStep && f == lastDayField: // it counts down
		last = p.value(f, from)
	case hasStep:
		first = p.value(f, from)
	default:
		return set{p.value(f, from)}
	}
	if f == weekdayField && last == 0 && first > 0 { // Sunday also ends a week
		last = 7
	}
	if first > last {
		p.fail("the range %q runs backwards: write two ranges", span)
	}
	step := uint64(1)
	if hasStep {
		step, _ = strconv.ParseUint(stepText, 10, 16) // an error gives a number that is out of range
	}
	if most := f.last - f.first + 1; step < 1 || int(step) > most {
		p.fail("the step of the %s is %q, and must be from 1 to %d", f.name, stepText, most)
		return nil
	}
	if f == lastDayField && !isRange {
		first += (last - first) % int(step)
	}
	for n := first; n <= last; n += int(step) {
		values = append(values, n)
	}
	return values
}

func (p *parser) value(f field, text string) int {
	for i, name := range strings.Fields(f.names) {
		if len(text) >= 3 && strings.HasPrefix(name, strings.ToLower(text)) {
			return f.first + i
		}
	}
	number, err := strconv.ParseUint(text, 10, 16)
	n := int(number)
	if err != nil || n < f.first || n > f.last {
		p.fail("the %s is %q, and must be from %d to %d", f.name, text, f.first, f.last)
		return f.first
	}
	return n
}
