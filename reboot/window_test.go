package reboot_test

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/strakeproject/strake/reboot"
)

func TestTheNextWindow(t *testing.T) {
	for _, c := range []struct{ windows, zone, now, want string }{
		{"04:00/1h", "UTC", "2026-01-01 03:59", "Jan 1 04:00 UTC to Jan 1 05:00 UTC"},
		{"04:00/1h", "UTC", "2026-01-01 05:00", "Jan 1 04:00 UTC to Jan 1 05:00 UTC"},
		{"04:00/1h", "UTC", "2026-01-01 05:01", "Jan 2 04:00 UTC to Jan 2 05:00 UTC"},
		{"4:00/0s", "UTC", "2026-01-01 04:00", "Jan 1 04:00 UTC to Jan 1 04:00 UTC"},
		{"23:00/2h", "UTC", "2026-01-01 00:30", "Dec 31 23:00 UTC to Jan 1 01:00 UTC"},
		{" sAT 23:00 /49h", "UTC", "2026-01-05 12:00", "Jan 3 23:00 UTC to Jan 6 00:00 UTC"},
		{"Sat-Mon,Wed 02:00/1h", "UTC", "2026-01-05 12:00", "Jan 7 02:00 UTC to Jan 7 03:00 UTC"},
		{"Thu 05:00/2h; 04:00/1h; 20:00/1h", "UTC", "2026-01-01 06:00", "Jan 1 04:00 UTC to Jan 1 07:00 UTC"},
		{"Fri 01:00/1h", "Pacific/Auckland", "2026-01-02 02:01", "Jan 9 01:00 NZDT to Jan 9 02:00 NZDT"},
		// The clocks skip or repeat the start.
		{"02:30/1h", "America/New_York", "2026-03-08 00:00", "Mar 8 03:30 EDT to Mar 8 04:30 EDT"},
		{"02:30/1h", "Europe/Berlin", "2026-03-29 00:00", "Mar 29 03:30 CEST to Mar 29 04:30 CEST"},
		{"05:00/1h", "Europe/Berlin", "2026-03-29 00:00", "Mar 29 05:00 CEST to Mar 29 06:00 CEST"},
		{"01:30/1h", "America/New_York", "2026-11-01 00:00", "Nov 1 01:30 EDT to Nov 1 01:30 EST"},
		{"02:30/1h", "Europe/Berlin", "2026-10-25 00:00", "Oct 25 02:30 CEST to Oct 25 02:30 CET"},
	} {
		zone, _ := time.LoadLocation(c.zone)
		now, _ := time.ParseInLocation("2006-01-02 15:04", c.now, zone)
		windows, err := reboot.ParseWindows(c.windows, zone)
		start, end := windows.Next(now)
		if got := start.Format("Jan 2 15:04 MST to ") + end.Format("Jan 2 15:04 MST"); got != c.want {
			t.Errorf("%q at %s: got %s, %v, want %s", c.windows, now, got, err, c.want)
		}
	}
}

func TestInvalidWindowsAreRefused(t *testing.T) {
	for text, want := range map[string]string{
		"/1h":            "unable to parse start: wrong number of fields",
		"Mo 04:00/1h":    `unable to parse start: invalid day of week "Mo"`,
		"04:60/1h":       `invalid time of day "04:60": minute must be >= 0 and <= 59`,
		"4/1h":           `invalid time of day "4": unexpected EOF`,
		"3:00pm/1h":      "expected HH:MM",
		"03:00:30/1h":    "expected HH:MM",
		"04:00/1d":       "unable to parse duration: time: unknown unit",
		"04:00/-1h":      "duration cannot be negative",
		"04:00/24h":      "duration cannot exceed period",
		"Mon 04:00/168h": "duration cannot exceed period",
	} {
		if _, err := reboot.ParseWindows(text, nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %s", text, err, want)
		}
	}
}

func FuzzParseWindows(f *testing.F) {
	f.Add("Mon-Fri 02:00/1h; Sat 22:00/6h", uint32(1774746000))
	zone, _ := time.LoadLocation("Europe/Berlin")
	f.Fuzz(func(t *testing.T, text string, seconds uint32) {
		windows, _ := reboot.ParseWindows(text, zone)
		now := time.Unix(int64(seconds), 0)
		if start, end := windows.Next(now); end.Before(now) || end.Before(start) || start.Sub(now) > 169*time.Hour {
			t.Errorf("%q at %v: next window is from %v to %v", text, now, start, end)
		}
	})
}
