//go:build linux

package systemd

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/strakeproject/strake/unit"
)

const exported = "__CURSOR=s=1\n__REALTIME_TIMESTAMP=1000001\n_PID=7\n_COMM=sh\nMESSAGE=a=b\nMESSAGE=again\n\n" +
	"__REALTIME_TIMESTAMP=2000000\nSYSLOG_IDENTIFIER=web\n_COMM=conmon\nMESSAGE\n\x0a\x00\x00\x00\x00\x00\x00\x00\n\n_PID=1\xff\n\n\n"

func readAll(text string) (all []string) {
	for e, err := range ReadJournal(iotest.HalfReader(strings.NewReader(text)), "web.service") {
		if err != nil {
			return append(all, err.Error())
		}
		all = append(all, fmt.Sprintf("%d %s[%d] %q", e.Time.UnixMicro(), e.Identifier, e.PID, e.Message))
	}
	return all
}

func TestTheJournalIsReadWithItsBinaryFields(t *testing.T) {
	const first, second = `1000001 sh[7] "a=b"`, `2000000 web[0] "\n\n_PID=1\xff\n"`
	for text, want := range map[string]string{
		"":                           "",
		exported:                     first + "; " + second,
		exported[:len(exported)-1]:   first + "; unexpected EOF",
		exported[:len(exported)-5]:   first + "; unexpected EOF",
		"Welcome to m1\n" + exported: `journalctl has printed no entry, but "Welcome to m1"`,
	} {
		if got := strings.Join(readAll(text), "; "); got != want {
			t.Errorf("%q:\ngot  %s\nwant %s", text, got, want)
		}
	}
}

// cutLines has two long lines of one container, which mix, and the begin of a third.
const cutLines = "__REALTIME_TIMESTAMP=1\n_PID=7\nPRIORITY=6\nMESSAGE=a\nCONTAINER_PARTIAL_MESSAGE=true\n\n" +
	"__REALTIME_TIMESTAMP=2\n_PID=7\nPRIORITY=3\nMESSAGE=x\nCONTAINER_PARTIAL_MESSAGE=true\n\n" +
	"__REALTIME_TIMESTAMP=3\n_PID=1\nPRIORITY=6\nMESSAGE=other\n\n" +
	"__REALTIME_TIMESTAMP=4\n_PID=7\nPRIORITY=6\nMESSAGE=b\nCONTAINER_PARTIAL_MESSAGE=true\n\n" +
	"__REALTIME_TIMESTAMP=5\n_PID=7\nPRIORITY=3\nMESSAGE=y\n\n" +
	"__REALTIME_TIMESTAMP=6\n_PID=7\nPRIORITY=6\nMESSAGE=c\n\n" +
	"__REALTIME_TIMESTAMP=7\n_PID=7\nPRIORITY=6\nMESSAGE=open\nCONTAINER_PARTIAL_MESSAGE=true\n\n"

func TestThePiecesOfALongLineAreJoined(t *testing.T) {
	const want = `3 [1] "other"; 5 [7] "xy"; 6 [7] "abc"; 7 [7] "open"`
	if got := strings.Join(readAll(cutLines), "; "); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func FuzzReadJournal(f *testing.F) {
	f.Add(exported)
	f.Add(cutLines)
	f.Fuzz(func(t *testing.T, text string) {
		if got := readAll(text); len(got) > strings.Count(text, "\n")+1 {
			t.Errorf("%q has the entries %q", text, got)
		}
	})
}

func TestThePrefilterHasTheLongestLiteral(t *testing.T) {
	for grep, want := range map[string]string{
		"": "", ".*": "", "A|.": "", "(A)?": "", "(": "",
		"GO": `\x47\x4f`, `A\d+BC`: `\x42\x43`, "^(AB|C)+$": `\x41\x42|\x43`, "ä": `(?:\xc3\x84|\xc3\xa4)`,
	} {
		if got := prefilter(grep); got != want {
			t.Errorf("%q: got %s, want %s", grep, got, want)
		}
	}
}

func FuzzThePrefilterLosesNoMatch(f *testing.F) {
	f.Add("status=5|time(out)?", "TIME")
	f.Add("ok$", "o\u212a")
	f.Add(`\x{fffd}`, "\xff")
	f.Add("(?i:ÄB)C+", "äbC")
	f.Fuzz(func(t *testing.T, grep, line string) {
		var bytes []rune // PCRE reads each byte as a letter
		for _, b := range []byte(line) {
			bytes = append(bytes, rune(b))
		}
		one := func(yield func(unit.JournalEntry, error) bool) { yield(unit.JournalEntry{Message: line}, nil) }
		for _, err := range (unit.JournalOptions{Grep: grep}).Filter(one) {
			if err == nil && !regexp.MustCompile(prefilter(grep)).MatchString(string(bytes)) {
				t.Errorf("%q matches %q, but %s does not", grep, line, prefilter(grep))
			}
		}
	})
}
