package recordstore

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/record"
)

// The limits of the history. Each writer enforces them at its first record, and then once in trimEvery records.
// That reads the whole history, so changes, which come by the thousand, count only a tenth.
const (
	maxEvents           = 2000
	maxChanges          = 2000 // beside those: a large deployment must not push out the failures, nor they an author
	maxEventsPerSubject = 100  // a unit or machine that keeps failing must not push out the others
	maxEventText        = 500  // bytes
	trimEvery           = 25
)

// Events reads the events at or after since, oldest first, also if a clock is wrong. The history has about the last
// 2,000 events, and the last 100 of one unit or machine. It also has about the last 2,000 events of EventChange.
func (r *Registry) Events(ctx context.Context, since time.Time) ([]record.Event, error) {
	all, _, err := r.readEvents(ctx)
	return inOrder(all, since), err
}

// storedEvent is the value of a key in the history.
type storedEvent struct {
	record.Event
	// Delay is the time from the occurrence to its record, in milliseconds, as the recording machine has measured it.
	Delay int64 `json:"delay,omitempty"`
}

const (
	// maxEventDelay bounds storedEvent.Delay. An older stamp may be from before the jump of a clock.
	maxEventDelay = 10 * time.Minute
	// eventWriteTime is added to each delay, for the write itself.
	eventWriteTime = time.Second
)

// inOrder keeps the order of the records. A late record moves only before the events from the time of its delay.
func inOrder(stored []storedEvent, since time.Time) (all []record.Event) {
	for _, e := range stored {
		if e.Time.Before(since) {
			continue
		}
		recorded := e.Time.Add(time.Duration(e.Delay)*time.Millisecond + eventWriteTime)
		i := len(all)
		for i > 0 && all[i-1].Time.After(e.Time) && !all[i-1].Time.After(recorded) {
			i--
		}
		e.ID = ""
		all = slices.Insert(all, i, e.Event)
	}
	return all
}

// FollowEvents yields the result of Events, and then each event when it is recorded, until ctx ends. Such
// an event can be older than the previous one. While the store is away, FollowEvents waits.
func (r *Registry) FollowEvents(ctx context.Context, since time.Time) iter.Seq[record.Event] {
	return func(yield func(record.Event) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		for last := uint64(0); ctx.Err() == nil; _ = wait.Sleep(ctx, maxPause) {
			all, index, err := r.readEvents(ctx)
			if err != nil {
				continue
			}
			for _, e := range inOrder(all, since) {
				if e.Index > last && !yield(e) {
					return
				}
			}
			last, since = index, time.Time{}
			w, err := r.store.Watch(ctx, r.keys.key(eventsDir), kv.WatchOptions{Recursive: true, From: index + 1})
			if err != nil {
				continue
			}
			for ev, err := range w.Events {
				var e record.Event
				if err != nil || json.Unmarshal([]byte(ev.Node.Value), &e) != nil { // a removal has no value
					continue
				}
				if e.Index, last = ev.Node.CreatedIndex, ev.Node.CreatedIndex; !yield(e) {
					return
				}
			}
		}
	}
}

// readEvents returns the events in the order of their records, with the key as the ID, and the index of
// the store. It skips unreadable entries.
func (r *Registry) readEvents(ctx context.Context) (all []storedEvent, index uint64, err error) {
	ev, err := r.read(ctx, r.keys.key(eventsDir), false)
	if e, ok := errors.AsType[*kv.Error](err); ok && e.Code == kv.CodeKeyNotFound {
		return nil, e.Index, nil
	}
	for _, n := range ev.Node.Nodes {
		var e storedEvent
		if json.Unmarshal([]byte(n.Value), &e) == nil {
			e.Index, e.ID = n.CreatedIndex, n.Key
			all = append(all, e)
		}
	}
	slices.SortFunc(all, func(a, b storedEvent) int { return cmp.Compare(a.Index, b.Index) })
	return all, ev.Index, err
}

// RecordEvent adds an event to the history, and removes the oldest ones. A zero Time means now.
func (r *Registry) RecordEvent(ctx context.Context, e record.Event) error {
	var delay time.Duration
	if e.Time.IsZero() {
		e.Time = r.Now()
	} else if age := time.Since(e.Time); age > 0 && age < maxEventDelay {
		delay = age
	}
	if len(e.Text) > maxEventText {
		e.Text = strings.ToValidUTF8(e.Text[:maxEventText], "") + "..."
	}
	e.Index, e.Time = 0, e.Time.UTC()
	name := sha256.Sum256([]byte(cmp.Or(e.ID, rand.Text())))
	_, err := r.create(ctx, r.keys.key(eventsDir, hex.EncodeToString(name[:10])), encode(storedEvent{e, delay.Milliseconds()}), 0)
	if errors.Is(err, kv.ErrKeyExists) {
		return nil
	}
	weight := map[bool]uint64{true: 1, false: 10}[e.Kind == record.EventChange]
	if err == nil && (r.recorded.Add(weight)-1)%(10*trimEvery) < weight {
		if err := r.trimEvents(ctx); err != nil && ctx.Err() == nil {
			r.log.Warn("failed to remove old events", "err", err)
		}
	}
	return err
}

func (r *Registry) trimEvents(ctx context.Context) error {
	all, _, err := r.readEvents(ctx)
	kept, changes, bySubject := 0, 0, map[string]int{}
	for _, e := range slices.Backward(all) {
		subject := cmp.Or(e.Unit, e.Machine, string(e.Kind))
		if e.Kind == record.EventChange && changes < maxChanges {
			changes++
		} else if e.Kind != record.EventChange && kept < maxEvents && bySubject[subject] < maxEventsPerSubject {
			kept++
			bySubject[subject]++
		} else if err == nil {
			err = r.delete(ctx, e.ID, kv.DeleteOptions{})
		}
	}
	return err
}
