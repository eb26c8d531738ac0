package quadlet

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/logs"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// serviceRecheck is the time after which a followed journal has the lines of a further service.
const serviceRecheck = 250 * time.Millisecond

// Journal implements [unit.Runner]. The log of a Quadlet file contains the lines of all its services by time,
// because a container does not start if its image or volume fails. It omits podman's log of events.
func (r *Runner) Journal(ctx context.Context, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	if !unit.Name(name).IsQuadlet() {
		return r.runner.Journal(ctx, name, opts)
	}
	return func(yield func(unit.JournalEntry, error) bool) {
		begin := time.Now()
		cursors := map[string]*logs.Cursor{}
		for _, service := range r.loggingServices(name) {
			cursors[service] = new(logs.Cursor)
		}
		limit := cmp.Or(opts.Lines, 10)
		var past []unit.JournalEntry
		for line, err := range linesOf(name, r.mergeJournals(ctx, cursors, opts)) {
			if err == nil && limit > 0 {
				past = append(past, line)
			} else if !yield(line, err) || err != nil && opts.Follow {
				return
			}
		}
		for _, line := range past[len(past)-min(max(limit, 0), len(past)):] {
			if !yield(line, nil) {
				return
			}
		}
		if opts.Follow {
			linesOf(name, r.followJournals(ctx, name, cursors, opts.Since, begin))(yield)
		}
	}
}

// loggingServices returns the services whose lines are the log of a Quadlet file. The service of a unit has the
// lines of its slots, too.
func (r *Runner) loggingServices(name string) []string {
	q := r.quadlet(name)
	switch {
	case q == nil: // the unit has left this machine, or is about to come
		return []string{podman.Part{Name: name}.Service()}
	case q.Slot.Name != "" && !twin.IsStandIn(name):
		return slices.DeleteFunc(q.services(), func(service string) bool { return service == q.Main })
	}
	return q.services()
}

// linesOf turns the lines of services into those of their Quadlet file.
func linesOf(name string, lines iter.Seq2[unit.JournalEntry, error]) iter.Seq2[unit.JournalEntry, error] {
	return func(yield func(unit.JournalEntry, error) bool) {
		for line, err := range lines {
			line.Unit = name
			isWanted := err != nil || isNoEvent(line)
			if isWanted && !yield(line, err) {
				return
			}
		}
	}
}

func isNoEvent(line unit.JournalEntry) bool { return line.Identifier != "podman" }

// mergeJournals yields the past lines of several services by time, and advances their cursors.
func (r *Runner) mergeJournals(ctx context.Context, cursors map[string]*logs.Cursor, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	opts.Follow = false
	services := slices.Sorted(maps.Keys(cursors))
	return logs.Merge(ctx, len(services), func(ctx context.Context, i int) iter.Seq[logs.Line[unit.JournalEntry]] {
		read := func(o unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
			return r.runner.Journal(ctx, services[i], o)
		}
		return func(yield func(logs.Line[unit.JournalEntry]) bool) {
			for line, err := range logs.Only(isNoEvent, opts, read) {
				if err == nil {
					cursors[services[i]].Advance(line.Time, line.Message)
				}
				if !yield(logs.Line[unit.JournalEntry]{Value: line, Time: line.Time, Err: err}) {
					return
				}
			}
		}
	})
}

// followJournals yields the lines behind the cursors by time. A service that the unit gets later starts at begin.
// The sequence ends with the journal of any service, so that the caller can notice the gap.
func (r *Runner) followJournals(ctx context.Context, name string, cursors map[string]*logs.Cursor, since, begin time.Time) iter.Seq2[unit.JournalEntry, error] {
	return func(yield func(unit.JournalEntry, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		lines := make(chan logs.Line[unit.JournalEntry])
		var readers sync.WaitGroup
		follow := func(service string, cursor *logs.Cursor) {
			defer cancel()
			opts := unit.JournalOptions{Lines: -1, Follow: true, Since: cmp.Or(cursor.Time(), since)}
			isNew := cursor.Resume()
			for line, err := range r.runner.Journal(ctx, service, opts) {
				if err != nil || isNew(line.Time, line.Message) {
					lines <- logs.Line[unit.JournalEntry]{Value: line, Time: line.Time, Err: err}
				}
			}
		}
		for service, cursor := range cursors {
			readers.Go(func() { follow(service, cursor) })
		}
		go func() {
			for wait.Sleep(ctx, serviceRecheck) == nil {
				for _, service := range r.loggingServices(name) {
					if cursors[service] == nil {
						cursor := new(logs.Cursor)
						cursor.Advance(begin, "")
						cursors[service] = cursor
						readers.Go(func() { follow(service, cursor) })
					}
				}
			}
			readers.Wait()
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
