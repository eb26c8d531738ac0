// Package alert tells a webhook or a command when a problem begins and when it ends.
package alert

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/record"
)

// Tracker decides when to send a message. One goroutine uses it. Each fault takes this path, for each
// receiver on its own:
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
	// Send is called in parallel for different receivers.
	Send func(context.Context, Message) error
	// After is the time for which a problem must be gone.
	After time.Duration
	// Warns sends beginnings as warnings, and no ends.
	Warns bool

	mu         wait.Mutex         // guards the fields below during Update, and is held during Save
	byReceiver map[string]entries // the values are immutable
	unsaved    bool               // byReceiver is newer than the saved state
}

// entries is by code.ID.Fault.
type entries map[code.ID]entry

type entry struct {
	item
	Due  bool      `json:"due,omitempty"`
	Sent bool      `json:"sent,omitempty"`
	Gone time.Time `json:"gone,omitzero"`
}

// Check is one look at the cluster.
type Check struct {
	Problems []record.Finding
	// Receivers has their names. A new one gets the open problems. Default: one without a name.
	Receivers []string
	// Delay is the time for which a problem must last.
	Delay time.Duration
	// IsHidden reports whether the check could not see a fault. Default: it sees all.
	IsHidden func(fault code.ID) bool
}

// Update sends the messages that are due: to each receiver at most one for beginnings and one for ends. It returns
// when the next one can be due, or the zero time. After an error, call it again later.
func (t *Tracker) Update(ctx context.Context, c Check) (next time.Time, err error) {
	var state string
	if !t.unsaved {
		if state, err = t.Load(ctx); err != nil {
			return next, err
		}
	}
	if c.Receivers == nil {
		c.Receivers = []string{""}
	}
	last := t.byReceiver
	t.byReceiver = map[string]entries{}
	for _, to := range c.Receivers {
		t.byReceiver[to] = t.decode(state, to)
		if t.unsaved {
			maps.Copy(t.byReceiver[to], last[to])
		}
	}
	var sending sync.WaitGroup // a receiver that hangs must not delay the other one, or the record of its call
	for to, before := range maps.Clone(t.byReceiver) {
		sending.Go(func() {
			after := maps.Clone(before)
			due, sendErr := t.inform(ctx, to, after, c)
			t.mu.Lock()
			defer t.mu.Unlock()
			t.byReceiver[to] = after
			err = errors.Join(err, sendErr)
			if !due.IsZero() && (next.IsZero() || due.Before(next)) {
				next = due
			}
			if t.unsaved || !maps.Equal(before, after) {
				saveErr := t.Save(ctx, encode(t.byReceiver))
				t.unsaved = saveErr != nil
				err = errors.Join(err, saveErr)
			}
		})
	}
	sending.Wait()
	return next, err
}

// inform sends the messages that are due for one receiver, and changes its entries.
func (t *Tracker) inform(ctx context.Context, to string, all entries, c Check) (next time.Time, _ error) {
	begun, ended, next := t.advance(all, c)
	if len(begun) > 0 {
		status := StatusProblem
		if t.Warns {
			status = StatusWarning
		}
		if err := t.Send(ctx, all.message(to, status, begun)); err != nil {
			return next, err
		}
		for _, fault := range begun {
			e := all[fault]
			e.Sent = true
			all[fault] = e
		}
	}
	if len(ended) > 0 && !t.Warns {
		if err := t.Send(ctx, all.message(to, StatusResolved, ended)); err != nil {
			return next, err
		}
	}
	for _, fault := range ended {
		delete(all, fault)
	}
	return next, nil
}

// advance applies a check to the entries, and returns the faults whose messages are due.
func (t *Tracker) advance(all entries, c Check) (begun, ended []code.ID, next time.Time) {
	now := time.Now().UTC()
	isPast := func(at time.Time) bool {
		if at.After(now) && (next.IsZero() || at.Before(next)) {
			next = at
		}
		return !at.After(now)
	}
	present := map[code.ID]item{}
	for _, n := range slices.Backward(c.Problems) {
		p := itemOf(n, now)
		fault := p.Fault()
		present[fault] = p
		if all[fault].Since.IsZero() {
			all[fault] = entry{item: p}
		}
	}
	for _, fault := range slices.SortedFunc(maps.Keys(all), code.Compare) {
		e := all[fault]
		if e.Since.After(now) { // by the clock of another machine
			e.Since = now
		}
		switch p, isPresent := present[fault]; {
		case isPresent:
			e.Gone = time.Time{}
			if !e.Due && isPast(e.Since.Add(c.Delay)) {
				p.Since = e.Since
				e.item = p
				e.Due = true
			}
		case !e.Due:
			delete(all, fault)
			continue
		case c.IsHidden != nil && c.IsHidden(fault):
			e.Gone = time.Time{}
		case e.Gone.IsZero() || e.Gone.After(now):
			e.Gone = now
		}
		all[fault] = e
		if e.Due && !e.Sent {
			begun = append(begun, fault)
		}
		if !e.Gone.IsZero() && isPast(e.Gone.Add(t.After)) {
			ended = append(ended, fault)
		}
	}
	return begun, ended, next
}

func (all entries) message(to, status string, faults []code.ID) Message {
	var problems []item
	for _, fault := range faults {
		problems = append(problems, all[fault].item)
	}
	m := newMessage(status, problems)
	m.To = to
	return m
}

// HasSent reports whether the last Update has left a problem whose end is still to be sent.
func (t *Tracker) HasSent() bool {
	for _, all := range t.byReceiver {
		if slices.ContainsFunc(slices.Collect(maps.Values(all)), func(e entry) bool { return e.Sent }) {
			return true
		}
	}
	return false
}

// Reset drops an unsaved state. Call it when another Tracker has taken over.
func (t *Tracker) Reset() { t.byReceiver, t.unsaved = nil, false }
