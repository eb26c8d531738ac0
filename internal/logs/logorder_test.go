package logs_test

import (
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/logs"
)

// A line is a digit for its second, and a text.
func TestAResumedLogHasEachLineOnce(t *testing.T) {
	timeOf := func(line string) time.Time { return time.Unix(int64(line[0]), 0) }
	for _, c := range []struct{ read, again, want string }{
		{"", "1a 2b", "1a 2b"},
		{"1a 2b", "1a 2b 3c", "3c"},
		{"2a 2b 2a", "1z 2a 2b 2a 2a 2c", "2a 2c"},
		{"2c", "2a 2b 2c 2d", "2d"}, // the first read had only the last line
		{"2b", "3c 4d", "3c 4d"},    // the log has lost the last line
		{"5a", "5a 6b 1c", "6b 1c"}, // the clock was set back
	} {
		var cursor logs.Cursor
		for line := range strings.FieldsSeq(c.read) {
			cursor.Advance(timeOf(line), line)
		}
		var got []string
		isNew := cursor.Resume()
		for line := range strings.FieldsSeq(c.again) {
			if isNew(timeOf(line), line) {
				got = append(got, line)
			}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("after %q, the log %q gives %q, want %q", c.read, c.again, got, c.want)
		}
	}
}
