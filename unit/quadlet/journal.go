package quadlet

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"sync"

	"github.com/strakeproject/strake/unit"
)

// Journal implements [unit.Runner]. The log of a Quadlet file contains the lines of all its services,
// because a container does not start if its image or volume fails. It omits podman's log of events.
func (r *Runner) Journal(ctx context.Context, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	q := r.quadlet(name)
	if q == nil {
		return r.runner.Journal(ctx, name, opts)
	}
	limit := cmp.Or(opts.Lines, 10)
	if !opts.Follow {
		opts.Lines = 4 * limit // some of them are events
	}
	return func(yield func(unit.JournalEntry, error) bool) {
		var past []unit.JournalEntry
		for line, err := range r.readJournals(ctx, q.services(), opts) {
			line.Unit = name
			if err == nil && line.Identifier == "podman" {
				continue
			}
			if err == nil && !opts.Follow {
				past = append(past, line)
			} else if !yield(line, err) {
				return
			}
		}
		slices.SortStableFunc(past, func(a, b unit.JournalEntry) int { return a.Time.Compare(b.Time) })
		if limit > 0 && limit < len(past) {
			past = past[len(past)-limit:]
		}
		for _, line := range past {
			if !yield(line, nil) {
				return
			}
		}
	}
}

// readJournals reads the journals of several services at the same time. It yields each line as soon
// as it has been read.
func (r *Runner) readJournals(ctx context.Context, services []string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	type result struct {
		line unit.JournalEntry
		err  error
	}
	return func(yield func(unit.JournalEntry, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		results := make(chan result)
		var readers sync.WaitGroup
		for _, service := range services {
			readers.Go(func() {
				for line, err := range r.runner.Journal(ctx, service, opts) {
					select {
					case results <- result{line, err}:
					case <-ctx.Done():
						return
					}
				}
			})
		}
		go func() {
			readers.Wait()
			close(results)
		}()
		defer func() {
			cancel()
			for range results { // wait for the readers
			}
		}()
		for next := range results {
			if !yield(next.line, next.err) {
				return
			}
		}
	}
}
