package unit_test

import (
	"slices"
	"testing"
	"time"

	"github.com/strakeproject/strake/unit"
)

func TestASearchKeepsTheNoticesAboutDroppedLines(t *testing.T) {
	const notice = "Suppressed 22501 messages from web.service"
	entries := func(yield func(unit.JournalEntry, error) bool) {
		for second, identifier := range []string{"systemd-journald", "web", "systemd-journald", "web", "systemd-journald"} {
			yield(unit.JournalEntry{Time: time.Unix(int64(second), 0), Identifier: identifier, Message: notice}, nil)
		}
	}
	var got []int64
	for e, err := range (unit.JournalOptions{Grep: "error", Since: time.Unix(1, 0), Until: time.Unix(3, 0)}).Filter(entries) {
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, e.Time.Unix(), int64(e.Dropped()))
	}
	if want := []int64{2, 22501, 4, 22501}; !slices.Equal(got, want) {
		t.Errorf("got the times and numbers %v, want %v", got, want)
	}
}
