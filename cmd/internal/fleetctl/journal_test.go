package fleetctl

import (
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/unit"
)

func TestALateLineOvertakesLaterLines(t *testing.T) {
	var out strings.Builder
	a := &app{out: &out}
	c := journalCmd{Output: "cat"}
	line := func(tick, second int) journalLine {
		return journalLine{tick: tick, entry: unit.JournalEntry{Time: time.Unix(int64(second), 0), Message: string(rune('0' + second))}}
	}
	waiting := c.printUntil(a, []journalLine{line(0, 4), line(0, 2), line(1, 3), line(1, 5)}, 1)
	if got := strings.Fields(out.String()); strings.Join(got, "") != "234" {
		t.Errorf("after the first interval: got %v, want 2 3 4", got)
	}
	if waiting = c.printUntil(a, append(waiting, line(2, 1)), 2); len(waiting) != 0 || !strings.HasSuffix(out.String(), "1\n5\n") {
		t.Errorf("after the second interval: got %q, %d lines wait, want 1 before 5", &out, len(waiting))
	}
}
