package engine

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// history turns the work of an engine into events. It is safe for concurrent use. Only followMachines
// waits for the store.
type history struct {
	reg      *recordstore.Registry
	recorder *recordstore.Recorder
	changed  chan time.Time                    // capacity 1; has the time of the first change that followMachines has not seen
	cache    atomic.Pointer[recordstore.Cache] // of the leader; set before its first plan

	mu      sync.Mutex
	deleted map[string]bool // by ID: the last registration was deleted, and has not expired; guarded by mu
}

func newHistory(e *Engine) *history {
	return &history{reg: e.cfg.records(), recorder: e.recorder, changed: make(chan time.Time, 1), deleted: map[string]bool{}}
}

func (h *history) name(id string) string { return h.cache.Load().MachineName(id) }

// noteMachines notes how machines have left, and wakes followMachines.
func (h *history) noteMachines(c recordstore.Changes) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, id := range c.Machines {
		if _, isUp := h.cache.Load().Machine(id); !isUp {
			h.deleted[id] = true
		}
	}
	for _, id := range c.Expired {
		delete(h.deleted, id)
	}
	select {
	case h.changed <- time.Now():
	default:
	}
}

func (h *history) wasDeleted(id string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.deleted[id]
}

// followMachines records the events of machines until ctx ends.
func (h *history) followMachines(ctx context.Context, retry time.Duration) {
	for at := time.Now(); ctx.Err() == nil; {
		if h.reg.RecordMachines(ctx, at, h.wasDeleted) != nil { // the leader logs an outage of the store
			_ = wait.Sleep(ctx, retry)
			continue
		}
		_ = wait.Sleep(ctx, 100*time.Millisecond) // one read for many changes
		select {
		case at = <-h.changed:
		case <-ctx.Done():
		}
	}
}

func (h *history) add(e record.Event) {
	e.MachineName, e.FromName = h.name(e.Machine), h.name(e.From)
	h.recorder.Add(e)
}

// recordStep records a written step. The first start of a unit is no event.
func (l *leader) recordStep(s schedule.Step) {
	h, wasWaiting := l.history, l.waiting[s.Unit]
	e := record.Event{Kind: record.EventMove, Unit: s.Unit, Machine: s.To, From: s.From}
	switch delete(l.waiting, s.Unit); {
	case s.From == "" && (s.Cause == schedule.CodeInactive || !wasWaiting):
		return
	case s.Cause == schedule.CodeInactive: // only this event tells where its journal is
		e.Kind, e.Text = record.EventUnload, fmt.Sprintf("%s leaves %s: it was unloaded", s.Unit, h.name(s.From))
	case s.From == "":
		e.Text = fmt.Sprintf("%s is placed on %s", s.Unit, h.name(s.To))
	case s.To != "":
		e.Text = fmt.Sprintf("%s moved from %s to %s: %s", s.Unit, h.name(s.From), h.name(s.To), l.plainReason(s))
	case s.StopFirst:
		l.waiting[s.Unit] = true
		e.Text = fmt.Sprintf("%s leaves %s: %s", s.Unit, h.name(s.From), l.plainReason(s))
	default:
		l.waiting[s.Unit], e.Problem = true, true
		e.Text = fmt.Sprintf("%s leaves %s, and no other machine can run it: %s", s.Unit, h.name(s.From), l.plainReason(s))
	}
	h.add(e)
}

// plainReason is like reason, without the wording of fleet 1.0.
func (l *leader) plainReason(s schedule.Step) string {
	from := l.history.name(s.From)
	switch u, _ := l.cache.Unit(s.Unit); {
	case s.Cause == schedule.CodeMachineLost:
		return from + " is down"
	case s.Cause == schedule.CodeDraining:
		return from + " is draining"
	case s.Cause == schedule.CodeMachineID && u.Options.MachineID != "":
		return "its MachineID= names another machine"
	case s.Cause == schedule.CodeMetadata:
		return from + " does not match its MachineMetadata="
	case s.Cause == schedule.CodePeer:
		return "it must run beside " + s.By
	case s.Cause == schedule.CodeConflict:
		return "it conflicts with " + s.By
	}
	return l.reasonWith(s, from+" cannot run it: ")
}

// recordMove records a move if it has finished, with an event for each of its units.
func (h *history) recordMove(m record.Move) {
	if !m.Finished() {
		return
	}
	if procedure.KindOf(m) == procedure.StandIn { // its rollout has the event
		return
	}
	e := record.Event{Kind: record.EventMove, Machine: m.To, From: m.From, Text: m.Describe(h.name), Problem: m.Phase == record.MoveFailed}
	from, to := h.name(m.From), h.name(m.To)
	switch {
	case m.Cause == record.MoveRestart:
		e.Kind, e.Machine, e.From = record.EventRestart, m.From, ""
	case m.Cause == record.MoveRestore:
		e.Kind, m.Units = record.EventData, nil
	case m.Phase == record.MoveCancelled:
		e.Machine, e.From, m.Units = m.From, "", m.Units[:min(len(m.Units), 1)]
	}
	if len(m.Units) == 0 { // a volume without users
		h.add(e)
	}
	for _, e.Unit = range m.Units {
		switch {
		case m.Cause == record.MoveRestart && m.Phase == record.MoveComplete:
			e.Text = fmt.Sprintf("%s was restarted on %s, as a user has requested", e.Unit, from)
		case m.Cause == record.MoveRestart:
			e.Text = fmt.Sprintf("the restart of %s on %s has not succeeded: %s", e.Unit, from, m.Message)
		case m.Phase == record.MoveComplete:
			e.Text = fmt.Sprintf("%s moved from %s to %s: %s", e.Unit, from, to, h.moveReason(m))
		case m.Phase == record.MoveCancelled || m.To == "":
			e.Text = fmt.Sprintf("%s does not move away from %s (%s): %s", e.Unit, from, m.Cause, m.Message)
		default:
			e.Text = fmt.Sprintf("%s failed to move from %s to %s (%s): %s", e.Unit, from, to, m.Cause, m.Message)
		}
		h.add(e)
	}
}

// recordRecovery records that a fail-over or a restore has replaced data.
func (h *history) recordRecovery(m record.Move) {
	if m.IsRecovery() {
		text := fmt.Sprintf("%s of volume %s: %s goes on with the data from %s UTC", m.Cause, m.Volumes[0].Name, h.name(m.To), m.Group.Time.Format(time.DateTime))
		if m.Group.Undo != nil {
			text += ", and with the units of that time"
		}
		if m.Group.Source != nil {
			text += ", of the application " + string(m.Group.Source.Application)
		}
		h.add(record.Event{ID: cmp.Or(m.Group.Epoch, "data "+m.Batch), Kind: record.EventData, Machine: m.To, From: m.From, Text: text, Problem: m.Cause == record.MoveFailover})
	}
}

func (h *history) moveReason(m record.Move) string {
	switch m.Cause {
	case record.MoveDrain:
		return h.name(m.From) + " is draining"
	case record.MoveReturn:
		return "the drain of " + h.name(m.To) + " has ended"
	case record.MoveHeal:
		return m.Units[0] + " kept failing"
	case record.MoveRollout:
		return "the new file of " + m.Units[0] + " has started there first"
	case record.MoveVolume:
		return "a user has moved the volume " + m.Volumes[0].Name
	}
	return string(m.Cause)
}

// endRollout stores a complete or failed rollout, and records it.
func (r *rollouts) endRollout(ctx context.Context, next record.Rollout) error {
	if err := r.reg.SetRollout(ctx, next); err != nil {
		return err
	}
	e := record.Event{Kind: record.EventRollout, Unit: next.Unit, Text: fmt.Sprintf("%s has its new file %s", next.Unit, next.New.Short())}
	if next.State == record.RolloutFailed {
		where := ""
		if next.Machine != "" {
			where = " on " + r.history.name(next.Machine)
		}
		e.Machine, e.Problem = next.Machine, true
		e.Text = fmt.Sprintf("the rollout of %s has failed%s, so it keeps its previous file: %s", next.Unit, where, next.Message)
	}
	r.history.add(e)
	return nil
}
