package registry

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
)

// Event is an entry in the history of the cluster.
type Event struct {
	// Index is the index of the store at which the event was recorded. A later record has a higher one.
	Index uint64 `json:"index,omitempty"`
	// Time is by the clock of the machine that has recorded the event.
	Time time.Time `json:"time"`
	Kind EventKind `json:"kind"`
	Unit string    `json:"unit,omitempty"`
	// Machine is the ID of the machine that the event is about. From is the ID of the machine that the
	// unit has left.
	Machine string `json:"machineID,omitempty"`
	From    string `json:"fromMachineID,omitempty"`
	// MachineName and FromName are the names that these machines had at the time.
	MachineName string `json:"machine,omitempty"`
	FromName    string `json:"fromMachine,omitempty"`
	// Text is a sentence with the names and the reason. It can contain control characters.
	Text string `json:"text"`
	// Author is set for EventChange: a user such as "ann on m1", or "grant ci".
	Author string `json:"author,omitempty"`
	// Problem is true if something has gone wrong.
	Problem bool `json:"problem,omitempty"`
	// ID names the occurrence. The history ignores a second event with the same ID, so a retry is safe.
	// Default: a random ID. Readers do not get it back.
	ID string `json:"-"`
}

// EventKind is an Event in one word. Later versions may add kinds.
type EventKind string

// The kinds of event.
const (
	EventMachineUp    EventKind = "machine-up"    // has joined or returned
	EventMachineDown  EventKind = "machine-down"  // has shut down, or was removed
	EventMachineLost  EventKind = "machine-lost"  // has stopped without notice
	EventMachineState EventKind = "machine-state" // was cordoned, drained or opened
	EventMove         EventKind = "move"          // a unit has left a machine or got one again, or its move has failed
	EventFailure      EventKind = "failure"       // a unit has stopped working
	EventRecovery     EventKind = "recovery"      // a unit works again
	EventRestart      EventKind = "restart"
	EventRollout      EventKind = "rollout"
	EventReboot       EventKind = "reboot" // a step of a planned reboot, or a halt of all reboots
	EventBoot         EventKind = "boot"
	EventUpdate       EventKind = "update" // a machine runs another version of Strake or of its operating system
	EventQuorum       EventKind = "quorum" // the store had no quorum
	EventStore        EventKind = "store"  // a machine has given up its bad data of the store
	EventAlert        EventKind = "alert"  // an alert was sent
	EventData         EventKind = "data"   // a fail-over or a restore has replaced data, or old data has gone
	EventUnload       EventKind = "unload" // a unit has left its machine because it is inactive
	EventChange       EventKind = "change" // a person or a program has asked for something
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
func (r *Registry) Events(ctx context.Context, since time.Time) ([]Event, error) {
	all, _, err := r.readEvents(ctx)
	return inOrder(all, since), err
}

// storedEvent is the value of a key in the history.
type storedEvent struct {
	Event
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
func inOrder(stored []storedEvent, since time.Time) (all []Event) {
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
func (r *Registry) FollowEvents(ctx context.Context, since time.Time) iter.Seq[Event] {
	return func(yield func(Event) bool) {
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
				var e Event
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
func (r *Registry) RecordEvent(ctx context.Context, e Event) error {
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
	weight := map[bool]uint64{true: 1, false: 10}[e.Kind == EventChange]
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
		if e.Kind == EventChange && changes < maxChanges {
			changes++
		} else if e.Kind != EventChange && kept < maxEvents && bySubject[subject] < maxEventsPerSubject {
			kept++
			bySubject[subject]++
		} else if err == nil {
			err = r.delete(ctx, e.ID, kv.DeleteOptions{})
		}
	}
	return err
}
