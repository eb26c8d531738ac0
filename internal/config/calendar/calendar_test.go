package calendar_test

import (
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/strakeproject/strake/internal/config/calendar"
)

// valid has texts with their values of OnCalendar=. A text with the mark is in systemd's own notation.
var valid = []struct {
	text, want string
	isSystemd  bool
}{
	{"0 3 * * *", "*-*-* 03:00:00 UTC", false},
	{" */15\t9-17  * * mon-fri ", "Mon..Fri *-*-* 09..17:00,15,30,45:00 UTC", false},
	{"5/20 0-23/12 1,15 JAN,jul-sep ?", "*-01,07..09-01,15 00,12:05,25,45:00 UTC", false},
	{"*/60 */24 * * 0-7", "*-*-* 00:00:00 UTC", false},
	{"0 0 * * 0", "Sun *-*-* 00:00:00 UTC", false},
	{"0 0 * * 7", "Sun *-*-* 00:00:00 UTC", false},
	{"0 0 * * fri-sun", "Fri..Sun *-*-* 00:00:00 UTC", false},
	{"0 0 * * sun-tue", "Mon,Tue,Sun *-*-* 00:00:00 UTC", false},
	{"0 0 * * */2", "Tue,Thu,Sat,Sun *-*-* 00:00:00 UTC", false},
	{"0 0 * * mon-fri/2", "Mon,Wed,Fri *-*-* 00:00:00 UTC", false},
	{"30 4 1,15 * 5", "*-*-01,15 04:30:00 UTC; Fri *-*-* 04:30:00 UTC", false},
	{"0 0 30 2 mon", "*-02-30 00:00:00 UTC; Mon *-02-* 00:00:00 UTC", false},
	{"0 0 */10 * mon", "Mon *-*-01,11,21,31 00:00:00 UTC", false},
	{"@weekly", "Sun *-*-* 00:00:00 UTC", false},
	{"@Daily Asia/Kolkata", "*-*-* 00:00:00 Asia/Kolkata", false},
	{"CRON_TZ=America/New_York 30 1,2 * * *", "*-*-* 01,02:30:00 America/New_York", false},
	{"TZ=utc @yearly", "*-01-01 00:00:00 UTC", false},
	{"*:*/20", "*-*-* *:00,20,40:00 UTC", false},
	{"03:00", "*-*-* 03:00:00 UTC", true},
	{"0 3 * * * Asia/Calcutta", "*-*-* 03:00:00 Asia/Kolkata", false},
	{"TZ=US/Eastern 0 4 * * *", "*-*-* 04:00:00 America/New_York", false},
	{"02:30 Europe/Berlin", "*-*-* 02:30:00 Europe/Berlin", true},
	{"*:0/30 Europe/Berlin", "*-*-* *:00,30:00 Europe/Berlin", true},
	{"Mon *-*-* 4:00", "Mon *-*-* 04:00:00 UTC", true},
	{"saturday,Mon-Wed, 12-* 6..8:5:10/25", "Mon..Wed,Sat *-12-* 06..08:05:10,35 UTC", true},
	{"Sat..Sun", "Sat,Sun *-*-* 00:00:00 UTC", true},
	{"Fri *-*-13", "Fri *-*-13 00:00:00 UTC", true},
	{"2027..2030-02-29 12:00", "2027..2030-02-29 12:00:00 UTC", true},
	{"*-*~1 23:00", "*-*~01 23:00:00 UTC", true},
	{"Mon *-05~07/1", "Mon *-05~01..07 00:00:00 UTC", true},
	{"*-*~08/3", "*-*~02,05,08 00:00:00 UTC", true},
	{"minutely", "*-*-* *:*:00 UTC", true},
	{"weekly", "Mon *-*-* 00:00:00 UTC", true},
	{"monthly", "*-*-01 00:00:00 UTC", true},
	{"quarterly", "*-01,04,07,10-01 00:00:00 UTC", true},
	{"semiannually", "*-01,07-01 00:00:00 UTC", true},
}

func parse(t *testing.T, text string) calendar.Schedule {
	t.Helper()
	s, err := calendar.Parse(text, time.UTC)
	if err != nil {
		t.Fatalf("%q: %v", text, err)
	}
	return s
}

func TestBothNotationsBecomeThatOfSystemd(t *testing.T) {
	for _, c := range valid {
		if got := strings.Join(parse(t, c.text).OnCalendar(), "; "); got != c.want {
			t.Errorf("%q: got %q, want %q", c.text, got, c.want)
		}
	}
}

func TestAnErrorNamesTheMistake(t *testing.T) {
	for text, want := range map[string]string{
		"":                            "write a time such as",
		"3am":                         "write a time such as",
		"03:00 CET":                   "write a time such as",
		"0 3 * *":                     "it has 4 fields",
		"0 0 3 * * *":                 "it has 6 fields",
		"24:00":                       `the hour is "24", and must be from 0 to 23`,
		"03:00:00.5":                  `the second is "00.5"`,
		"0 3 L * *":                   `the day is "L"`,
		"0 3 * * 8":                   `the weekday is "8"`,
		"0, 3 * * *":                  `the minute is ""`,
		"*/90 * * * *":                `the step of the minute is "90", and must be from 1 to 60`,
		"*/0 * * * *":                 `the step of the minute is "0"`,
		"0 22-2 * * *":                `the range "22-2" runs backwards`,
		"0 0 30 2 *":                  "no day has such a date",
		"@reboot":                     "the words with @ are",
		"@every 5m":                   "the words with @ are",
		"03:00 Europe/Berlim":         `the time zone "Europe/Berlim" is unknown`,
		"03:00 europe/berlin":         `the time zone "europe/berlin" is unknown`,
		"TZ=Local 03:00":              `the time zone "Local" is unknown`,
		"TZ= 03:00":                   `the time zone "" is unknown`,
		"TZ=UTC 03:00 America/Bogota": "two time zones",
	} {
		if _, err := calendar.Parse(text, time.UTC); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got the error %v, want %q", text, err, want)
		}
	}
}

func nextTimes(s calendar.Schedule, after time.Time, n int) (all []string) {
	for t := s.Next(after); !t.IsZero() && len(all) < n; t = s.Next(t) {
		all = append(all, t.UTC().Format(time.DateTime))
	}
	return all
}

func TestAChangeOfTheClocksSkipsATimeAndRepeatsNone(t *testing.T) {
	s := parse(t, "02:30 Europe/Berlin")
	spring, autumn := time.Date(2027, 3, 27, 0, 0, 0, 0, time.UTC), time.Date(2027, 10, 30, 12, 0, 0, 0, time.UTC)
	got := slices.Concat(nextTimes(s, spring, 2), nextTimes(s, autumn, 2))
	if want := []string{"2027-03-27 01:30:00", "2027-03-29 00:30:00", "2027-10-31 00:30:00", "2027-11-01 01:30:00"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	for text, want := range map[string]time.Time{
		"02:30 Europe/Berlin":     time.Date(2028, 3, 26, 2, 30, 0, 0, time.UTC),
		"02:00 America/New_York":  time.Date(2028, 3, 12, 2, 0, 0, 0, time.UTC),
		"03:00 Europe/Berlin":     {},
		"Mon 02:30 Europe/Berlin": {},
		"*:30 Europe/Berlin":      {},
		"02:30":                   {},
	} {
		if got := parse(t, text).Skipped(autumn); !got.Equal(want) {
			t.Errorf("%q: got the skipped time %v, want %v", text, got, want)
		}
	}
}

var elapse = regexp.MustCompile(`(?m)^\s*(?:Next elapse|Iter\w*\.? #\d+): \w+ (\S+ \S+) UTC$`)

// systemd must get the times of Next from the translation, and from the original if it knows that notation.
func TestSystemdComputesTheSameTimes(t *testing.T) {
	if exec.Command("systemd-analyze", "calendar", "--base-time=@1", "daily Europe/Berlin").Run() != nil {
		t.Skip("this test needs systemd-analyze and tzdata")
	}
	const count = 6
	ask := func(base time.Time, values ...string) (all []string) {
		args := []string{"calendar", "--iterations=6", "--base-time=" + base.Format(time.DateTime) + " UTC"}
		cmd := exec.CommandContext(t.Context(), "systemd-analyze", append(args, values...)...)
		cmd.Env = append(os.Environ(), "TZ=UTC", "LC_ALL=C")
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%q: %v: %s", values, err, out)
		}
		for _, m := range elapse.FindAllSubmatch(out, -1) {
			all = append(all, string(m[1]))
		}
		slices.Sort(all)
		all = slices.Compact(all)
		return all[:min(len(all), count)]
	}
	for _, base := range []time.Time{time.Date(2027, 3, 27, 23, 10, 0, 0, time.UTC), time.Date(2027, 10, 30, 23, 10, 0, 0, time.UTC)} {
		for _, c := range valid {
			s := parse(t, c.text)
			want := nextTimes(s, base, count)
			if got := ask(base, s.OnCalendar()...); !slices.Equal(got, want) {
				t.Errorf("%q after %v: systemd has %q, want %q", s.OnCalendar(), base, got, want)
			}
			if !c.isSystemd {
				continue
			}
			if got := ask(base, c.text); !slices.Equal(got, want) {
				t.Errorf("%q after %v: systemd has %q, want %q", c.text, base, got, want)
			}
		}
	}
}

// The translation is one harmless line for each event, and has the times of the original.
func FuzzTheTranslationKeepsTheTimes(f *testing.F) {
	for _, c := range valid {
		f.Add(c.text)
	}
	plain := regexp.MustCompile(`^[\w *.,:~/+-]+$`)
	base := time.Date(2027, 3, 27, 23, 10, 0, 0, time.UTC)
	f.Fuzz(func(t *testing.T, text string) {
		s, err := calendar.Parse(text, time.UTC)
		if err != nil {
			return
		}
		var got []string
		for _, value := range s.OnCalendar() {
			again, err := calendar.Parse(value, time.UTC)
			if !plain.MatchString(value) || err != nil && len(s.OnCalendar()) == 1 {
				t.Fatalf("%q gives %q, with the error %v", text, value, err)
			}
			if err == nil { // of cron's two events, one may have no date
				got = append(got, nextTimes(again, base, 1)...)
			}
		}
		slices.Sort(got)
		if want := nextTimes(s, base, 1); !slices.Equal(got[:min(len(got), 1)], want) {
			t.Errorf("%q is due at %q, and %q at %q", text, want, s.OnCalendar(), got)
		}
	})
}
