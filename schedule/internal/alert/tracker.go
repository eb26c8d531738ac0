// Package alert tells a webhook or a command when a problem begins and when it ends.
package alert

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"
)

// Problem is something that is wrong.
type Problem struct {
	What   string    `json:"what"`
	Advice string    `json:"advice,omitempty"`
	Since  time.Time `json:"since"`
}

// Subject returns the start of a problem's text, which stays the same while reasons, counts and times change:
// "web.service", "DNS server on m1", "m2 does not respond", "the clock of m1".
func Subject(what string) string {
	for _, separator := range []string{": ", " since ", " shows ", ", and ends ", " ends ", "\n"} {
		what, _, _ = strings.Cut(what, separator)
	}
	return what
}

// Tracker decides when to send a message. One goroutine uses it. Each subject takes this path:
//
//	     lasts for Check.Delay        Send succeeds          gone for After; Send succeeds
//	seen ────────────────────▶ due ───────────────▶ sent ────────────────────────────────▶ forgotten
//
// A subject that is only seen is forgotten when it is gone. The state is outside of the process, so another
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

	entries map[string]entry // by subject
	unsaved bool             // entries is newer than the saved state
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
	// IsHidden reports whether the check could not see a subject. Default: it sees all.
	IsHidden func(subject string) bool
}

// Update sends the messages that are due, at most one for beginnings and one for ends. It returns when
// the next one can be due, or the zero time. After an error, call it again later.
func (t *Tracker) Update(ctx context.Context, c Check) (next time.Time, err error) {
	if !t.unsaved {
		state, err := t.Load(ctx)
		if err != nil {
			return next, err
		}
		if t.entries = nil; json.Unmarshal([]byte(state), &t.entries) != nil || t.entries == nil {
			t.entries = map[string]entry{}
		}
	}
	before := maps.Clone(t.entries)
	begun, ended, next := t.advance(c)
	if len(begun) > 0 {
		if err = t.Send(ctx, t.message(map[bool]string{false: StatusProblem, true: StatusWarning}[t.Warns], begun)); err == nil {
			for _, subject := range begun {
				e := t.entries[subject]
				e.Sent = true
				t.entries[subject] = e
			}
		}
	}
	if len(ended) > 0 && err == nil {
		if !t.Warns {
			err = t.Send(ctx, t.message(StatusResolved, ended))
		}
		if err == nil {
			maps.DeleteFunc(t.entries, func(subject string, _ entry) bool { return slices.Contains(ended, subject) })
		}
	}
	if t.unsaved || !maps.Equal(before, t.entries) {
		state, _ := json.Marshal(t.entries) // cannot fail
		saveErr := t.Save(ctx, string(state))
		t.unsaved, err = saveErr != nil, errors.Join(err, saveErr)
	}
	return next, err
}

// advance applies a check to the entries, and returns the subjects whose messages are due.
func (t *Tracker) advance(c Check) (begun, ended []string, next time.Time) {
	now := time.Now().UTC()
	isPast := func(at time.Time) bool {
		if at.After(now) && (next.IsZero() || at.Before(next)) {
			next = at
		}
		return !at.After(now)
	}
	present := map[string]Problem{}
	for _, p := range slices.Backward(c.Problems) {
		subject := Subject(p.What)
		if present[subject] = p; t.entries[subject].Since.IsZero() {
			p.Since = now
			t.entries[subject] = entry{Problem: p}
		}
	}
	for _, subject := range slices.Sorted(maps.Keys(t.entries)) {
		e := t.entries[subject]
		if e.Since.After(now) { // by the clock of another machine
			e.Since = now
		}
		switch p, isPresent := present[subject]; {
		case isPresent:
			if e.Gone = (time.Time{}); !e.Due && isPast(e.Since.Add(c.Delay)) {
				e.What, e.Advice, e.Due = p.What, p.Advice, true
			}
		case !e.Due:
			delete(t.entries, subject)
			continue
		case c.IsHidden != nil && c.IsHidden(subject):
			e.Gone = time.Time{}
		case e.Gone.IsZero() || e.Gone.After(now):
			e.Gone = now
		}
		if t.entries[subject] = e; e.Due && !e.Sent {
			begun = append(begun, subject)
		}
		if !e.Gone.IsZero() && isPast(e.Gone.Add(t.After)) {
			ended = append(ended, subject)
		}
	}
	return begun, ended, next
}

func (t *Tracker) message(status string, subjects []string) Message {
	var problems []Problem
	for _, subject := range subjects {
		problems = append(problems, t.entries[subject].Problem)
	}
	return NewMessage(status, problems...)
}

// HasSent reports whether the last Update has left a problem whose end is still to be sent.
func (t *Tracker) HasSent() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(t.entries)), func(e entry) bool { return e.Sent })
}

// Reset drops an unsaved state. Call it when another Tracker has taken over.
func (t *Tracker) Reset() { t.entries, t.unsaved = nil, false }
