// Package alert tells a webhook or a command when a problem begins and when it ends.
package alert

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/code"
)

// Problem is a finding in the form of a message.
type Problem struct {
	code.ID
	What   string    `json:"what"`
	Advice string    `json:"advice,omitempty"`
	Since  time.Time `json:"since"`
}

// Tracker decides when to send a message. One goroutine uses it. Each fault takes this path:
//
//	     lasts for Check.Delay        Send succeeds          gone for After; Send succeeds
//	seen ────────────────────▶ due ───────────────▶ sent ────────────────────────────────▶ forgotten
//
// A fault that is only seen is forgotten when it is gone. The state is outside of the process, so another
// Tracker continues it. Update saves it after Send, so a crash between both repeats a message, and loses none.
type Tracker struct {
	// Load returns the last saved state, or "". Save is called only after a change.
	Load func(context.Context) (string, error)
	Save func(context.Context, string) error
	Send func(context.Context, Message) error
	// After is the time for which a problem must be gone.
	After time.Duration
	// Warns sends beginnings as warnings, and no ends.
	Warns bool

	entries map[code.ID]entry // by code.ID.Fault
	unsaved bool              // entries is newer than the saved state
}

type entry struct {
	Problem
	Due  bool      `json:"due,omitempty"`
	Sent bool      `json:"sent,omitempty"`
	Gone time.Time `json:"gone,omitzero"`
}

// Check is one look at the cluster.
type Check struct {
	Problems []Problem // without Since
	// Delay is the time for which a problem must last.
	Delay time.Duration
	// IsHidden reports whether the check could not see a fault. Default: it sees all.
	IsHidden func(fault code.ID) bool
}

// Update sends the messages that are due, at most one for beginnings and one for ends. It returns when
// the next one can be due, or the zero time. After an error, call it again later.
func (t *Tracker) Update(ctx context.Context, c Check) (next time.Time, err error) {
	if !t.unsaved {
		state, err := t.Load(ctx)
		if err != nil {
			return next, err
		}
		t.entries = t.decode(state)
	}
	before := maps.Clone(t.entries)
	begun, ended, next := t.advance(c)
	if len(begun) > 0 {
		if err = t.Send(ctx, t.message(map[bool]string{false: StatusProblem, true: StatusWarning}[t.Warns], begun)); err == nil {
			for _, fault := range begun {
				e := t.entries[fault]
				e.Sent = true
				t.entries[fault] = e
			}
		}
	}
	if len(ended) > 0 && err == nil {
		if !t.Warns {
			err = t.Send(ctx, t.message(StatusResolved, ended))
		}
		if err == nil {
			maps.DeleteFunc(t.entries, func(fault code.ID, _ entry) bool { return slices.Contains(ended, fault) })
		}
	}
	if t.unsaved || !maps.Equal(before, t.entries) {
		saveErr := t.Save(ctx, encode(t.entries))
		t.unsaved, err = saveErr != nil, errors.Join(err, saveErr)
	}
	return next, err
}

// advance applies a check to the entries, and returns the faults whose messages are due.
func (t *Tracker) advance(c Check) (begun, ended []code.ID, next time.Time) {
	now := time.Now().UTC()
	isPast := func(at time.Time) bool {
		if at.After(now) && (next.IsZero() || at.Before(next)) {
			next = at
		}
		return !at.After(now)
	}
	present := map[code.ID]Problem{}
	for _, p := range slices.Backward(c.Problems) {
		fault := p.Fault()
		present[fault] = p
		if t.entries[fault].Since.IsZero() {
			p.Since = now
			t.entries[fault] = entry{Problem: p}
		}
	}
	for _, fault := range slices.SortedFunc(maps.Keys(t.entries), code.Compare) {
		e := t.entries[fault]
		if e.Since.After(now) { // by the clock of another machine
			e.Since = now
		}
		switch p, isPresent := present[fault]; {
		case isPresent:
			e.Gone = time.Time{}
			if !e.Due && isPast(e.Since.Add(c.Delay)) {
				p.Since = e.Since
				e.Problem = p
				e.Due = true
			}
		case !e.Due:
			delete(t.entries, fault)
			continue
		case c.IsHidden != nil && c.IsHidden(fault):
			e.Gone = time.Time{}
		case e.Gone.IsZero() || e.Gone.After(now):
			e.Gone = now
		}
		t.entries[fault] = e
		if e.Due && !e.Sent {
			begun = append(begun, fault)
		}
		if !e.Gone.IsZero() && isPast(e.Gone.Add(t.After)) {
			ended = append(ended, fault)
		}
	}
	return begun, ended, next
}

func (t *Tracker) message(status string, faults []code.ID) Message {
	var problems []Problem
	for _, fault := range faults {
		problems = append(problems, t.entries[fault].Problem)
	}
	return NewMessage(status, problems...)
}

// HasSent reports whether the last Update has left a problem whose end is still to be sent.
func (t *Tracker) HasSent() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(t.entries)), func(e entry) bool { return e.Sent })
}

// Reset drops an unsaved state. Call it when another Tracker has taken over.
func (t *Tracker) Reset() { t.entries, t.unsaved = nil, false }
