// Package window parses reboot windows, for the package reboot and for the check of the settings.
package window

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

// Spec is a window without a time zone.
type Spec struct {
	Days         [7]bool // by time.Weekday
	Hour, Minute int
	Length       time.Duration
}

// ParseList parses a list such as "Mon-Fri 02:00/1h; Sat 22:00/6h".
func ParseList(text string) ([]Spec, error) {
	var all []Spec
	for part := range strings.FieldsFuncSeq(strings.TrimSpace(text), func(r rune) bool { return r == ';' }) {
		start, length, _ := strings.Cut(part, "/")
		s, err := Parse(start, length)
		if err != nil {
			return nil, fmt.Errorf("%q: %w", strings.TrimSpace(part), err)
		}
		all = append(all, s)
	}
	return all, nil
}

// Parse parses a start such as "04:00" or "Mon-Wed,Sat 04:00", and a length such as "1h30m".
func Parse(start, length string) (s Spec, err error) {
	period := 24 * time.Hour
	switch fields := strings.Fields(start); len(fields) {
	case 1:
		err = cmp.Or(s.setDays("Sun-Sat"), s.setTime(fields[0]))
	case 2:
		period *= 7
		err = cmp.Or(s.setDays(fields[0]), s.setTime(fields[1]))
	default:
		err = errors.New("wrong number of fields")
	}
	if err != nil {
		return Spec{}, fmt.Errorf("unable to parse start: %w", err)
	}
	s.Length, err = time.ParseDuration(strings.TrimSpace(length))
	switch {
	case err != nil:
		return Spec{}, fmt.Errorf("unable to parse duration: %w", err)
	case s.Length < 0:
		return Spec{}, errors.New("duration cannot be negative")
	case s.Length >= period:
		return Spec{}, errors.New("duration cannot exceed period")
	}
	return s, nil
}

func (s *Spec) setDays(text string) error {
	names := []string{"sun", "mon", "tue", "wed", "thu", "fri", "sat"}
	for part := range strings.SplitSeq(text, ",") {
		ends := strings.SplitN(strings.ToLower(part), "-", 2)
		first := slices.Index(names, ends[0])
		last := slices.Index(names, ends[len(ends)-1])
		if first < 0 || last < 0 {
			return fmt.Errorf("invalid day of week %q", part)
		}
		for i := range (last-first+7)%7 + 1 {
			s.Days[(first+i)%7] = true
		}
	}
	return nil
}

func (s *Spec) setTime(text string) error {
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
		s.Hour = hour
		s.Minute = minute
		return nil
	}
	return fmt.Errorf("invalid time of day %q: %s", text, problem)
}
