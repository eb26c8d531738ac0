package logs

import (
	"cmp"
	"iter"
	"math"

	"github.com/strakeproject/strake/unit"
)

// This file leaves lines out of a journal, and still reads the wanted number of them.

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
