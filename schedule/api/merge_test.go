package api

import (
	"context"
	"iter"
	"testing"
	"testing/synctest"

	"github.com/strakeproject/strake/unit"
)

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
