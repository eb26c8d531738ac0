package api

import (
	"context"
	"fmt"
	"iter"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/unit"
)

func TestALateLineOvertakesLaterLines(t *testing.T) {
	var out strings.Builder
	printUntil := func(lines []arrival, tick int) []arrival {
		due, waiting := splitDue(lines, tick)
		for _, l := range due {
			fmt.Fprintln(&out, l.Entry.Message)
		}
		return waiting
	}
	line := func(tick, second int) arrival {
		return arrival{tick: tick, LogLine: LogLine{Entry: unit.JournalEntry{Time: time.Unix(int64(second), 0), Message: string(rune('0' + second))}}}
	}
	waiting := printUntil([]arrival{line(0, 4), line(0, 2), line(1, 3), line(1, 5)}, 1)
	if got := strings.Fields(out.String()); strings.Join(got, "") != "234" {
		t.Errorf("after the first interval: got %v, want 2 3 4", got)
	}
	if waiting = printUntil(append(waiting, line(2, 1)), 2); len(waiting) != 0 || !strings.HasSuffix(out.String(), "1\n5\n") {
		t.Errorf("after the second interval: got %q, %d lines wait, want 1 before 5", &out, len(waiting))
	}
}

// oneLine is a source whose journals have one line, and then wait for more.
type oneLine struct{}

func (oneLine) Journal(ctx context.Context, _, _ string, _ unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	return func(yield func(unit.JournalEntry, error) bool) {
		if yield(unit.JournalEntry{}, nil) {
			<-ctx.Done()
			yield(unit.JournalEntry{}, ctx.Err())
		}
	}
}

func TestLeavingMergedJournalsEndsTheirReaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // fails if a goroutine stays
		for _, err := range MergeJournals(context.Background(), oneLine{}, make([]UnitLog, 2), unit.JournalOptions{Follow: true}) {
			if err != nil {
				t.Error(err)
			}
			break
		}
	})
}
