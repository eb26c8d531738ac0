package recordstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/record"
)

// This file records the events of machines. Each is recorded once, also if the engine's leader changes:
//
//  1. The roster has the last recorded state of each machine. The leader records the difference between
//     the roster and the registered machines, and then updates the roster.
//  2. A process that deletes a registration knows the reason, so it records the event itself.
//  3. Both give the event an ID with the index of the registration. The leader waits for reasonWait, so
//     its event counts only if no process has given a reason.

const reasonWait = 2 * time.Second

// rosterEntry is the value of a key in the roster. It stays when the machine is gone.
type rosterEntry struct {
	Name string
	// Registration is the CreatedIndex of the machine's key, or 0 if the machine is gone.
	Registration uint64 `json:",omitempty"`
	State        string
	TTL          int64 `json:",omitempty"` // milliseconds
}

func (e rosterEntry) event(id string, kind record.EventKind, text string) record.Event {
	return record.Event{Kind: kind, Machine: id, MachineName: e.Name, Text: e.Name + " " + text, Problem: kind == record.EventMachineLost}
}

func (e rosterEntry) departure(id string, kind record.EventKind, text string) record.Event {
	event := e.event(id, kind, text)
	event.ID = fmt.Sprint("gone ", id, " ", e.Registration)
	return event
}

// HasSeen reports whether an engine has ever seen a machine. Otherwise it has no events.
func (r *Registry) HasSeen(ctx context.Context, machine string) (bool, error) {
	if err := checkSegment("machine ID", machine); err != nil {
		return false, err
	}
	_, err := r.read(ctx, r.keys.key(rosterDir, machine), false)
	if errors.Is(err, kv.ErrKeyNotFound) {
		return false, nil
	}
	return err == nil, err
}

// deregister deletes the registration of a machine, if it meets the condition. The returned function
// records the event, and only logs a failure.
func (r *Registry) deregister(ctx context.Context, id string, cond kv.Condition, kind record.EventKind, text string) (rec func(), err error) {
	if err := checkSegment("machine ID", id); err != nil {
		return func() {}, err
	}
	key, at := r.keys.machineObject(id), time.Now() // before the engine moves the units
	ev, err := r.write(ctx, "delete", key, nil, func(ctx context.Context) (kv.Event, error) {
		if cond == (kv.Condition{}) {
			return r.store.Delete(ctx, key, kv.DeleteOptions{})
		}
		return r.store.CompareAndDelete(ctx, key, cond)
	})
	if conditionFailed(err) {
		return func() {}, nil
	}
	return func() {
		if ev.PrevNode == nil {
			return
		}
		m, _ := decodeMachine(id, ev.PrevNode.Value)
		event := rosterEntry{Name: label.MachineName(m.Facts[label.NameFact], id), Registration: ev.PrevNode.CreatedIndex}.departure(id, kind, text)
		event.Time = at
		if err := r.RecordEvent(ctx, event); err != nil {
			r.log.Warn("failed to record an event", "event", event.Text, "err", err)
		}
	}, err
}

// RecordMachines records an event for each machine that has come, gone, or changed its State since the last
// call in the cluster. The leading engine calls it. The events get the time at. The callback reports whether
// the caller has seen that a registration was deleted, and has not expired. A retry is safe.
func (r *Registry) RecordMachines(ctx context.Context, at time.Time, wasDeleted func(id string) bool) error {
	roster, err := r.children(ctx, rosterDir)
	if err != nil {
		return err
	}
	present, err := r.presentRoster(ctx)
	if err != nil {
		return err
	}
	reasonsDue := time.Now().Add(reasonWait)
	ids := slices.AppendSeq(slices.Collect(maps.Keys(roster)), maps.Keys(present))
	slices.Sort(ids)
	for _, id := range slices.Compact(ids) {
		var before rosterEntry
		_ = json.Unmarshal([]byte(roster[id].Value), &before) // a missing or invalid entry is a new machine
		now, isUp := present[id]
		if !isUp {
			now, now.Registration = before, 0
		}
		if now == before {
			continue
		}
		if before.Registration != 0 && before.Registration != now.Registration {
			if err := wait.Sleep(ctx, time.Until(reasonsDue)); err != nil {
				return err
			}
		}
		for _, e := range machineEvents(id, before, now, roster[id].ModifiedIndex, wasDeleted(id)) {
			e.Time = at
			if err := r.RecordEvent(ctx, e); err != nil {
				return err
			}
		}
		if _, err := r.set(ctx, r.keys.key(rosterDir, id), encode(now), 0); err != nil {
			return err
		}
	}
	return nil
}

// machineEvents returns the events between two entries. The version identifies the older entry.
func machineEvents(id string, before, now rosterEntry, version uint64, wasDeleted bool) (all []record.Event) {
	switch {
	case before.Registration == 0 || before.Registration == now.Registration:
	case wasDeleted: // by a version that records no events
		all = append(all, before.departure(id, record.EventMachineDown, "has left the cluster"))
	case before.TTL == 0:
		all = append(all, before.departure(id, record.EventMachineLost, "is lost: it sends no heartbeat"))
	default:
		all = append(all, before.departure(id, record.EventMachineLost, fmt.Sprint("is lost: it has sent no heartbeat for ", time.Duration(before.TTL)*time.Millisecond)))
	}
	if now.Registration != 0 && now.Registration != before.Registration {
		up := now.event(id, record.EventMachineUp, "is up again")
		if before.Name == "" {
			up = now.event(id, record.EventMachineUp, "is up")
		}
		up.ID = fmt.Sprint("up ", id, " ", now.Registration)
		all = append(all, up)
	}
	if now.State != before.State && (before.State != "" || now.State != record.FormatMachineState(schedule.Open)) {
		changed := now.event(id, record.EventMachineState, "is "+now.State)
		if now.State == record.FormatMachineState(schedule.Open) {
			changed.Text = now.Name + " takes units again"
		}
		changed.ID = fmt.Sprint(now.State, " ", id, " ", version)
		all = append(all, changed)
	}
	return all
}

// presentRoster returns an entry for each registered machine, by ID.
func (r *Registry) presentRoster(ctx context.Context) (map[string]rosterEntry, error) {
	dirs, err := r.children(ctx, machinesDir)
	all := map[string]rosterEntry{}
	for id, dir := range dirs {
		e, state := rosterEntry{}, schedule.Open
		for _, n := range dir.Nodes {
			switch r.keys.parse(n.Key).field {
			case objectKey:
				if m, err := decodeMachine(id, n.Value); err == nil {
					e = rosterEntry{Name: m.Name(), Registration: n.CreatedIndex, TTL: m.TTL.Milliseconds()}
				}
			case machineStateKey:
				state, _ = record.ParseMachineState(n.Value)
			}
		}
		if e.State = record.FormatMachineState(state); e.Registration != 0 {
			all[id] = e
		}
	}
	return all, err
}

// children reads a directory below the root, and returns its entries by name.
func (r *Registry) children(ctx context.Context, dir string) (map[string]kv.Node, error) {
	ev, err := r.read(ctx, r.keys.key(dir), true)
	if errors.Is(err, kv.ErrKeyNotFound) {
		return nil, nil
	}
	all := map[string]kv.Node{}
	for _, n := range ev.Node.Nodes {
		all[r.keys.parse(n.Key).name] = n
	}
	return all, err
}

// MachineName is like [record.Names.Of], but reads only one key. Without the store, it returns the abbreviated ID.
func (r *Registry) MachineName(ctx context.Context, id string) string {
	ev, _ := r.read(ctx, r.keys.machineName(id), false)
	return label.MachineName(ev.Node.Value, id)
}
