package logorder

import (
	"cmp"
	"context"
	"iter"
	"math"
	"sync"

	"github.com/strakeproject/strake/unit"
)

// readAhead is the number of lines that Merge keeps of each log.
const readAhead = 256

// Merge reads some logs at once, and yields their lines by time. Each log keeps its own order. An error does not end
// the other logs. The context of the logs ends when the caller stops.
func Merge[T any](ctx context.Context, count int, read func(ctx context.Context, i int) iter.Seq[Line[T]]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		var readers sync.WaitGroup
		defer readers.Wait()
		defer cancel()
		stopped := make(chan struct{})
		defer close(stopped)
		logs := make([]chan Line[T], count)
		for i := range logs {
			logs[i] = make(chan Line[T], readAhead)
			readers.Go(func() {
				defer close(logs[i])
				for l := range read(ctx, i) {
					select {
					case logs[i] <- l:
					case <-stopped:
						return
					}
				}
			})
		}
		heads := make([]Line[T], count)
		isOpen := make([]bool, count)
		for i := range logs {
			heads[i], isOpen[i] = <-logs[i]
		}
		for {
			first := -1
			for i, head := range heads {
				if isOpen[i] && (first < 0 || head.Time.Before(heads[first].Time)) {
					first = i
				}
			}
			if first < 0 || !yield(heads[first].Value, heads[first].Err) {
				return
			}
			heads[first], isOpen[first] = <-logs[first]
		}
	}
}

// Only yields the wanted lines of a log, and the options count only those. For that it reads ever more lines from the
// end, until it has enough. A followed log gets no such repetition.
func Only(isWanted func(unit.JournalEntry) bool, opts unit.JournalOptions, read func(unit.JournalOptions) iter.Seq2[unit.JournalEntry, error]) iter.Seq2[unit.JournalEntry, error] {
	const aroundRun = 20 // lines about one start and one stop
	return func(yield func(unit.JournalEntry, error) bool) {
		opts := opts
		asked, n := &opts.Lines, cmp.Or(opts.Lines, 10)
		if n < 0 {
			asked, n = &opts.Last, opts.Last
		}
		if n <= 0 || opts.Follow {
			for e, err := range read(opts) {
				isPassed := err != nil || isWanted(e)
				if isPassed && !yield(e, err) {
					return
				}
			}
			return
		}
		var wanted []unit.JournalEntry
		for *asked = min(n, math.MaxInt32/8) + aroundRun; ; *asked *= 4 {
			wanted = wanted[:0]
			got := 0
			for e, err := range read(opts) {
				if err != nil {
					yield(e, err)
					return
				}
				got++
				if isWanted(e) {
					wanted = append(wanted, e)
				}
			}
			if len(wanted) >= n || got < *asked {
				break
			}
		}
		for _, e := range wanted[max(0, len(wanted)-n):] {
			if !yield(e, nil) {
				return
			}
		}
	}
}
