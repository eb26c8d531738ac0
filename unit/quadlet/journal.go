package quadlet

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"sync"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// Journal implements [unit.Runner]. The log of a Quadlet file contains the lines of all its services,
// because a container does not start if its image or volume fails. It omits podman's log of events.
func (r *Runner) Journal(ctx context.Context, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	if !unit.Name(name).IsQuadlet() {
		return r.runner.Journal(ctx, name, opts)
	}
	services := []string{podman.Part{Name: name}.Service()} // of a unit that has left this machine
	if q := r.quadlet(name); q != nil {
		services = q.services()
	}
	limit, read := cmp.Or(opts.Lines, 10), r.readJournals
	if !opts.Follow {
		opts.Lines, read = 4*limit, r.mergeJournals // some of them are events
	}
	return func(yield func(unit.JournalEntry, error) bool) {
		var past []unit.JournalEntry
		for line, err := range read(ctx, services, opts) {
			line.Unit = name
			if err == nil && line.Identifier == "podman" {
				continue
			}
			if err == nil && !opts.Follow && limit > 0 {
				past = append(past, line)
			} else if !yield(line, err) {
				return
			}
		}
		for _, line := range past[len(past)-min(max(limit, 0), len(past)):] {
			if !yield(line, nil) {
				return
			}
		}
	}
}

// mergeJournals yields the past lines of several services by time. It keeps only one line of each in memory.
func (r *Runner) mergeJournals(ctx context.Context, services []string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	type head struct {
		line unit.JournalEntry
		next func() (unit.JournalEntry, error, bool)
	}
	return func(yield func(unit.JournalEntry, error) bool) {
		var heads []head // sorted by time
		advance := func(h head) bool {
			line, err, ok := h.next()
			if ok && err == nil {
				heads = append(heads, head{line, h.next})
				slices.SortStableFunc(heads, func(a, b head) int { return a.line.Time.Compare(b.line.Time) })
			}
			return err == nil || yield(line, err)
		}
		for _, service := range services {
			next, stop := iter.Pull2(r.runner.Journal(ctx, service, opts))
			defer stop()
			if !advance(head{next: next}) {
				return
			}
		}
		for len(heads) > 0 {
			first := heads[0]
			if heads = heads[1:]; !yield(first.line, nil) || !advance(first) {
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
