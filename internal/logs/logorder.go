// Package logs filters, merges and shortens the journals of units.
package logs

import (
	"iter"
	"slices"
	"time"
)

// This file puts the lines of several logs in order of time, and resumes a log where its reader has stopped.

// Line is a log line with its time, or an error.
type Line[T any] struct {
	Value T
	Time  time.Time
	Err   error

	tick int // number of sortInterval that had passed when the line arrived
}

// sortInterval is the minimum time for which Sort buffers a live line.
const sortInterval = 100 * time.Millisecond

// Sort yields live lines by time until the channel is closed, and errors at once. It delays each line by 0.1 to 0.2 s,
// because an older line may still arrive from another log.
func Sort[T any](lines <-chan Line[T]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		tick := time.Tick(sortInterval)
		var waiting []Line[T]
		for open, ticks := true, 0; open; {
			var due []Line[T]
			var l Line[T]
			select {
			case l, open = <-lines:
				switch {
				case !open:
					due, waiting = splitDue(waiting, ticks+1)
				case l.Err != nil:
					due = []Line[T]{l}
				default:
					l.tick = ticks
					waiting = append(waiting, l)
				}
			case <-tick:
				due, waiting = splitDue(waiting, ticks)
				ticks++
			}
			for _, l := range due {
				if !yield(l.Value, l.Err) {
					return
				}
			}
		}
	}
}

// splitDue returns the buffered lines that arrived before the given tick. To keep the output sorted,
// all lines with older timestamps are due, too.
func splitDue[T any](lines []Line[T], tick int) (due, waiting []Line[T]) {
	slices.SortStableFunc(lines, func(x, y Line[T]) int { return x.Time.Compare(y.Time) })
	n := len(lines)
	for n > 0 && lines[n-1].tick >= tick {
		n--
	}
	return lines[:n], lines[n:]
}

// Cursor is the position of a reader in one log. It uses only the times in that log, so the clock of the reader may
// be wrong. The zero value is the start of the log.
type Cursor struct {
	time  time.Time
	texts []string // the lines with that time, in their order
}

// Time returns the time from which a reader must ask for the log again. It is zero at the start of the log.
func (c *Cursor) Time() time.Time { return c.time }

// Advance moves the cursor behind a line. It never moves back.
func (c *Cursor) Advance(t time.Time, text string) {
	switch {
	case t.After(c.time):
		c.time = t
		c.texts = []string{text}
	case t.Equal(c.time):
		c.texts = append(c.texts, text)
	}
}

// Resume returns a function for the lines of a new read. It reports whether a line is new, and then advances the cursor.
func (c *Cursor) Resume() (isNew func(t time.Time, text string) bool) {
	end := c.time
	var last string
	repeats := 0 // of the last line; the new read is behind the cursor when it has had them all
	for _, text := range slices.Backward(c.texts) {
		if repeats == 0 || text == last {
			last = text
			repeats++
		}
	}
	return func(t time.Time, text string) bool {
		if repeats > 0 && !t.After(end) {
			if t.Equal(end) && text == last {
				repeats--
			}
			return false
		}
		repeats = 0
		c.Advance(t, text)
		return true
	}
}
