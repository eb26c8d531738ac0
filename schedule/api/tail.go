package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/logs"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/unit"
)

// LogPlaces says which machines have the journals of some units.
type LogPlaces struct {
	// Present has the machines on which the units are, or are about to be. Earlier has those that they have left.
	Present, Earlier []UnitLog
}

// LogWatch yields the places of some units, and again after each change, until ctx ends. An error ends it, too.
type LogWatch func(ctx context.Context) iter.Seq2[LogPlaces, error]

const (
	// tailLinger is the time for which a journal stays open after its unit has left the machine.
	tailLinger = 2 * time.Second
	// The pause after a failed read doubles from minTailPause to maxTailPause.
	minTailPause, maxTailPause = 250 * time.Millisecond, 8 * time.Second
	// lastLinesTimeout limits the time in which a machine must send its last lines.
	lastLinesTimeout = 20 * time.Second
	// maxClockLead is how far the local clock may be ahead of a machine whose journal has no cursor.
	maxClockLead = time.Minute
)

// FollowJournals follows the journals of units, also when the units move. It yields the past lines of all places by
// time, at most opts.Lines of each unit, and then each new line once. The source is usually a [*Client], and the watch
// is from [Client.WatchLogs]. The first yield of the watch returns when the caller has all past lines.
//
// An error with a Log says that this journal is out of reach. FollowJournals keeps trying, and yields the missed lines
// when the machine answers again. The sequence ends after an error of the watch, and if it can read no journal at
// its start. When ctx ends, the sequence ends without an error.
func FollowJournals(ctx context.Context, source JournalSource, watch LogWatch, opts unit.JournalOptions) iter.Seq2[LogLine, error] {
	return func(yield func(LogLine, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		nextPlaces, stop := iter.Pull2(watch(ctx))
		defer stop()
		places, err, ok := nextPlaces()
		if !ok || ctx.Err() != nil {
			return
		}
		if err != nil {
			yield(LogLine{}, err)
			return
		}

		f := &follower{source: source, opts: opts, begin: time.Now(), tails: map[UnitLog]*tail{}, lines: make(chan arrival)}
		yield = withoutSharedLines(yield)
		if !f.readPast(ctx, places, yield) {
			return
		}
		go func() {
			for ; ok && err == nil; places, err, ok = nextPlaces() {
				f.update(ctx, places)
			}
			if err != nil && ctx.Err() == nil {
				f.lines <- arrival{Err: err}
			}
			cancel()
			f.reading.Wait()
			close(f.lines)
		}()
		defer func() {
			cancel()
			for range f.lines { // until the readers have ended
			}
		}()
		logs.Sort(f.lines)(yield)
	}
}

// follower is the state of FollowJournals. One goroutine reads the watch, and one reads each journal:
//
//	watch ──▶ update ──▶ tail.presence ──▶ follow ──▶ lines ──▶ logs.Sort ──▶ caller
type follower struct {
	source  JournalSource
	opts    unit.JournalOptions
	begin   time.Time
	tails   map[UnitLog]*tail // owned by the goroutine of update
	lines   chan arrival
	reading sync.WaitGroup
}

// tail is one journal of a follower.
type tail struct {
	log UnitLog
	// presence has the latest change of isPresent. It is nil until the reader starts.
	presence  chan bool
	isPresent bool // owned by the goroutine of update

	// The reader owns the other fields.
	cursor    logs.Cursor
	hasCursor bool // readPast has seen the end of the journal, which may be empty
	isFailing bool // the caller has got the error
}

// readPast yields the past lines, and sets the cursors. It reports whether to go on.
func (f *follower) readPast(ctx context.Context, places LogPlaces, yield func(LogLine, error) bool) bool {
	var logs []UnitLog
	for _, l := range slices.Concat(places.Present, places.Earlier) {
		if f.tails[l] == nil {
			f.tails[l] = &tail{log: l, hasCursor: true}
			logs = append(logs, l)
		}
	}
	opts := f.opts
	opts.Follow = false
	var past []LogLine
	failed := 0
	for l, err := range MergeJournals(ctx, pastReader{f}, logs, opts) {
		if err == nil {
			past = append(past, l)
			continue
		}
		failed++
		if !yield(l, err) {
			return false
		}
	}
	all := func(yield func(LogLine, error) bool) {
		for _, l := range past {
			if !yield(l, nil) {
				return
			}
		}
	}
	for l, err := range LastLines(all, cmp.Or(opts.Lines, 10), places.Earlier) {
		if !yield(l, err) {
			return false
		}
	}
	return ctx.Err() == nil && (failed == 0 || failed < len(logs))
}

// pastReader is a JournalSource that leaves the cursor of each journal at its end.
type pastReader struct{ *follower }

func (r pastReader) Journal(ctx context.Context, machineID, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	return func(yield func(unit.JournalEntry, error) bool) {
		t := r.tails[UnitLog{name, machineID}]
		fail := func(err error) {
			t.hasCursor = false
			if !errors.Is(err, unit.ErrNotLoaded) {
				t.isFailing = true
				yield(unit.JournalEntry{}, err)
			}
		}
		// The last line shows that the machine answers. It is also the cursor if the filter selects no later line.
		brief, cancel := context.WithTimeout(ctx, lastLinesTimeout)
		defer cancel()
		var last unit.JournalEntry
		for e, err := range r.source.Journal(brief, machineID, name, unit.JournalOptions{Lines: 1}) {
			if err != nil {
				fail(err)
				return
			}
			last = e
		}
		if err := brief.Err(); err != nil {
			fail(err)
			return
		}
		for e, err := range opts.Filter(r.source.Journal(ctx, machineID, name, opts)) {
			if err != nil {
				fail(err)
				return
			}
			t.cursor.Advance(e.Time, e.Message)
			if !yield(e, nil) {
				return
			}
		}
		if last.Time.After(t.cursor.Time()) {
			t.cursor.Advance(last.Time, last.Message)
		}
	}
}

// update starts a reader for each new journal, and tells the readers where the units are.
func (f *follower) update(ctx context.Context, places LogPlaces) {
	isPresent := map[UnitLog]bool{}
	for _, l := range places.Present {
		isPresent[l] = true
	}
	for _, l := range slices.Concat(places.Present, places.Earlier) {
		if f.tails[l] == nil {
			f.tails[l] = &tail{log: l}
		}
	}
	for l, t := range f.tails {
		switch {
		case t.presence == nil:
			t.presence = make(chan bool, 1)
			f.reading.Go(func() { f.follow(ctx, t) })
		case t.isPresent == isPresent[l]:
			continue
		}
		t.isPresent = isPresent[l]
		select {
		case <-t.presence: // the reader has not yet taken the last change
		default:
		}
		t.presence <- t.isPresent
	}
}

// follow reads one journal until ctx ends. After the unit has left, it reads up to the end, and waits for a return.
func (f *follower) follow(ctx context.Context, t *tail) {
	isPresent := <-t.presence
	pause := minTailPause
	for ctx.Err() == nil {
		var retry <-chan time.Time
		wasPresent := isPresent
		var err error
		if isPresent {
			isPresent, err = f.readWhilePresent(ctx, t)
		} else {
			err = f.read(ctx, t, false)
		}
		switch {
		case wasPresent && !isPresent:
			retry = time.After(0)
		case errors.Is(err, recordstore.ErrUnitNotFound) && !isPresent: // it was destroyed
		case errors.Is(err, unit.ErrNotLoaded): // some runners have a journal only while the unit is loaded
			if isPresent {
				retry = time.After(minTailPause)
			}
		case err != nil:
			if !t.isFailing && ctx.Err() == nil {
				f.lines <- arrivalOf(t.log, unit.JournalEntry{}, err)
			}
			if !t.isFailing {
				pause = minTailPause
			}
			t.isFailing = true
			retry = time.After(pause)
			pause = min(2*pause, maxTailPause)
		case isPresent: // the stream has ended
			retry = time.After(time.Second)
		}
		select {
		case <-ctx.Done():
		case <-retry:
		case isPresent = <-t.presence:
		}
	}
}

// readWhilePresent follows a journal until it fails, or until a while after its unit has left.
func (f *follower) readWhilePresent(ctx context.Context, t *tail) (isPresent bool, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- f.read(ctx, t, true) }()
	isPresent = true
	var lingered <-chan time.Time
	for {
		select {
		case err := <-done:
			return isPresent, err
		case <-lingered:
			cancel()
		case isPresent = <-t.presence:
			lingered = nil
			if !isPresent {
				lingered = time.After(tailLinger)
			}
		}
	}
}

// read sends the lines behind the cursor.
func (f *follower) read(ctx context.Context, t *tail, follow bool) error {
	opts := unit.JournalOptions{Lines: -1, Follow: follow, Grep: f.opts.Grep, Since: t.cursor.Time()}
	if opts.Since.IsZero() && !t.hasCursor && f.opts.Since.IsZero() {
		opts.Since = f.begin.Add(-maxClockLead)
	}
	if opts.Since.Before(f.opts.Since) {
		opts.Since = f.opts.Since
	}
	isNew := t.cursor.Resume()
	for e, err := range opts.Filter(f.source.Journal(ctx, t.log.MachineID, t.log.Unit, opts)) {
		if err != nil {
			return err
		}
		t.isFailing = false
		if isNew(e.Time, e.Message) {
			f.lines <- arrivalOf(t.log, e, nil)
		}
	}
	return nil
}

// withoutSharedLines passes a line once that is in the journals of several units, as those of a common network are.
func withoutSharedLines(yield func(LogLine, error) bool) func(LogLine, error) bool {
	type identity struct {
		machine, message string
		time             int64
		pid              int
	}
	const remembered = 1000
	recent, older := map[identity]string{}, map[identity]string{} // the first unit that had the line
	return func(l LogLine, err error) bool {
		if err != nil || l.Entry.PID == 0 {
			return yield(l, err)
		}
		id := identity{l.Log.MachineID, l.Entry.Message, l.Entry.Time.UnixNano(), l.Entry.PID}
		if first := cmp.Or(recent[id], older[id]); first != "" && first != l.Log.Unit {
			return true
		}
		if len(recent) == remembered {
			older = recent
			recent = map[identity]string{}
		}
		recent[id] = l.Log.Unit
		return yield(l, nil)
	}
}

// WatchLogs returns a watch of the units for which selects is true, also of units that come later. An instance has
// the Application of its template. The watch outlasts an outage of the server.
func (c *Client) WatchLogs(selects func(Unit) bool) LogWatch {
	return func(ctx context.Context) iter.Seq2[LogPlaces, error] {
		return func(yield func(LogPlaces, error) bool) {
			var selected map[string]bool // nil until the first places
			var last LogPlaces           // of all units
			for status, err := range c.FollowStatus(ctx) {
				all := status.logPlaces()
				isFirst := selected == nil
				if err == nil && !isFirst && slices.Equal(all.Present, last.Present) && slices.Equal(all.Earlier, last.Earlier) {
					continue
				}
				var places LogPlaces
				if err == nil {
					selected, err = c.selectUnits(ctx, selects, !isFirst)
					places = all.of(selected)
				}
				if err == nil && isFirst {
					places.Earlier, err = c.reachableEarlierLogs(ctx, selected, places.Present)
				}
				switch {
				case err != nil && (isFirst || isRefusal(err)):
					yield(LogPlaces{}, fmt.Errorf("find the machines of the units: %w", err))
					return
				case err != nil: // the next status comes after the outage
				case !yield(places, nil):
					return
				default:
					last = all
				}
			}
		}
	}
}

// selectUnits returns the names of the selected units. With retry, it waits for the end of an outage.
func (c *Client) selectUnits(ctx context.Context, selects func(Unit) bool, retry bool) (map[string]bool, error) {
	units, err := c.Units(ctx)
	for retry && err != nil && !isRefusal(err) && wait.Sleep(ctx, time.Second) == nil {
		units, err = c.Units(ctx)
	}
	selected := map[string]bool{}
	for _, u := range units {
		if !unit.Name(u.Name).IsTemplate() && selects(u) {
			selected[u.Name] = true
		}
	}
	return selected, err
}

// reachableEarlierLogs is AllEarlierLogs for all selected units. A server without events knows no earlier machines.
func (c *Client) reachableEarlierLogs(ctx context.Context, selected map[string]bool, present []UnitLog) ([]UnitLog, error) {
	logs := slices.Clone(present)
	for name := range selected {
		logs = append(logs, UnitLog{Unit: name})
	}
	earlier, _, err := c.AllEarlierLogs(ctx, logs)
	return earlier, ignoreUnknownRoute(err)
}

// logPlaces returns the places of all units. The moves tell of a stay that was too short to be in any status.
func (s Status) logPlaces() (p LogPlaces) {
	for _, name := range slices.Sorted(maps.Keys(s.Units)) {
		for _, v := range s.Units[name].Verdicts {
			if v.Machine != "" {
				p.Present = append(p.Present, UnitLog{name, v.Machine})
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(s.States)) {
		for _, state := range s.States[name] {
			p.Present = append(p.Present, UnitLog{name, state.MachineID})
		}
	}
	for _, m := range s.Moves {
		if _, isUp := s.Machines[m.To]; isUp && m.Finished() {
			for _, name := range m.Units {
				p.Earlier = append(p.Earlier, UnitLog{name, m.To})
			}
		}
	}
	return p
}

// of returns the places of some units.
func (p LogPlaces) of(selected map[string]bool) LogPlaces {
	isOther := func(l UnitLog) bool { return !selected[l.Unit] }
	return LogPlaces{
		Present: slices.DeleteFunc(slices.Clone(p.Present), isOther),
		Earlier: slices.DeleteFunc(slices.Clone(p.Earlier), isOther),
	}
}
