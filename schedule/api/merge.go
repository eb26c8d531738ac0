package api

import (
	"context"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/unit"
)

// UnitLog names the journal of a unit on a machine.
type UnitLog struct{ Unit, MachineID string }

// LogLine is a log line with its journal.
type LogLine struct {
	Log   UnitLog
	Entry unit.JournalEntry
}

// sortInterval is the minimum time for which MergeJournals buffers a log line when it follows several
// journals.
const sortInterval = 100 * time.Millisecond

// MergeJournals returns the lines of several journals in timestamp order. The source is usually a
// [*Client]. When it follows several journals, it delays each line by 0.1 to 0.2 s, because an older line
// may still arrive from another machine.
//
// An error comes with the Log that has failed, and the other journals go on. When ctx ends, the
// sequence ends without an error.
func MergeJournals(ctx context.Context, source JournalSource, logs []UnitLog, opts unit.JournalOptions) iter.Seq2[LogLine, error] {
	return func(yield func(LogLine, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		lines := readJournals(ctx, source, logs, opts)
		defer func() {
			cancel()
			for range lines { // until the readers have ended
			}
		}()
		var tick <-chan time.Time
		if opts.Follow {
			tick = time.Tick(sortInterval)
		}
		var waiting []arrival
		for open, ticks := true, 0; open; {
			var due []arrival
			var l arrival
			select {
			case l, open = <-lines:
				switch {
				case !open:
					due, waiting = splitDue(waiting, ticks+1)
				case l.err != nil && ctx.Err() != nil:
				case l.err != nil, opts.Follow && len(logs) == 1:
					due = []arrival{l}
				default:
					l.tick = ticks
					waiting = append(waiting, l)
				}
			case <-tick:
				due, waiting = splitDue(waiting, ticks)
				ticks++
			}
			for _, l := range due {
				if !yield(l.LogLine, l.err) {
					return
				}
			}
		}
	}
}

// arrival is one message from the goroutine that reads a journal: a log line or an error.
type arrival struct {
	LogLine
	err  error
	tick int // number of sortInterval that had passed when the line arrived
}

// readJournals reads all journals at once. It closes the channel when they have ended.
func readJournals(ctx context.Context, source JournalSource, logs []UnitLog, opts unit.JournalOptions) <-chan arrival {
	lines := make(chan arrival)
	var reading sync.WaitGroup
	for _, l := range logs {
		reading.Go(func() {
			for e, err := range source.Journal(ctx, l.MachineID, l.Unit, opts) {
				lines <- arrival{LogLine: LogLine{l, e}, err: err}
			}
		})
	}
	go func() {
		reading.Wait()
		close(lines)
	}()
	return lines
}

// splitDue returns the buffered lines that arrived before the given tick. To keep the output sorted,
// all lines with older timestamps are due, too.
func splitDue(lines []arrival, tick int) (due, waiting []arrival) {
	slices.SortStableFunc(lines, func(x, y arrival) int { return x.Entry.Time.Compare(y.Entry.Time) })
	n := len(lines)
	for n > 0 && lines[n-1].tick >= tick {
		n--
	}
	return lines[:n], lines[n:]
}
