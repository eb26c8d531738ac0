package api

import (
	"context"
	"iter"
	"sync"

	"github.com/strakeproject/strake/internal/logs"
	"github.com/strakeproject/strake/unit"
)

// UnitLog names the journal of a unit on a machine.
type UnitLog struct{ Unit, MachineID string }

// LogLine is a log line with its journal.
type LogLine struct {
	Log   UnitLog
	Entry unit.JournalEntry
}

// MergeJournals returns the lines of several journals in timestamp order. The source is usually a
// [*Client]. When it follows several journals, it delays each line by 0.1 to 0.2 s, because an older line
// may still arrive from another machine. To follow units that may move, use [FollowJournals].
//
// An error comes with the Log that has failed, and the other journals go on. When ctx ends, the
// sequence ends without an error.
func MergeJournals(ctx context.Context, source JournalSource, wanted []UnitLog, opts unit.JournalOptions) iter.Seq2[LogLine, error] {
	read := func(ctx context.Context, i int) iter.Seq[arrival] {
		return func(yield func(arrival) bool) {
			for e, err := range source.Journal(ctx, wanted[i].MachineID, wanted[i].Unit, opts) {
				isWanted := err == nil || ctx.Err() == nil
				if isWanted && !yield(arrivalOf(wanted[i], e, err)) {
					return
				}
			}
		}
	}
	if !opts.Follow || len(wanted) == 1 {
		return logs.Merge(ctx, len(wanted), read)
	}
	return func(yield func(LogLine, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		lines := make(chan arrival)
		var reading sync.WaitGroup
		for i := range wanted {
			reading.Go(func() {
				for l := range read(ctx, i) {
					lines <- l
				}
			})
		}
		go func() {
			reading.Wait()
			close(lines)
		}()
		defer func() {
			cancel()
			for range lines { // until the readers have ended
			}
		}()
		logs.Sort(lines)(yield)
	}
}

// arrival is one message from the goroutine that reads a journal: a log line or an error.
type arrival = logs.Line[LogLine]

func arrivalOf(l UnitLog, e unit.JournalEntry, err error) arrival {
	return arrival{Value: LogLine{l, e}, Time: e.Time, Err: err}
}
