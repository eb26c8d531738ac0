package logs

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestALateLineOvertakesLaterLines(t *testing.T) {
	var out strings.Builder
	printUntil := func(lines []Line[int], tick int) []Line[int] {
		due, waiting := splitDue(lines, tick)
		for _, l := range due {
			fmt.Fprintln(&out, l.Value)
		}
		return waiting
	}
	line := func(tick, second int) Line[int] {
		return Line[int]{tick: tick, Time: time.Unix(int64(second), 0), Value: second}
	}
	waiting := printUntil([]Line[int]{line(0, 4), line(0, 2), line(1, 3), line(1, 5)}, 1)
	if got := strings.Fields(out.String()); strings.Join(got, "") != "234" {
		t.Errorf("after the first interval: got %v, want 2 3 4", got)
	}
	if waiting = printUntil(append(waiting, line(2, 1)), 2); len(waiting) != 0 || !strings.HasSuffix(out.String(), "1\n5\n") {
		t.Errorf("after the second interval: got %q, %d lines wait, want 1 before 5", &out, len(waiting))
	}
}
