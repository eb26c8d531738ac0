package recordstore

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/record"
)

// ErrNoMoves means that some machines run a version without moves, see [Registry.CanMove].
var ErrNoMoves = errors.New("not all machines are upgraded")

// RequestRestart asks the engine to restart launched units one after the other, and a global unit machine
// by machine. It returns the Batch of the moves. It skips the units that are on no machine.
func (r *Registry) RequestRestart(ctx context.Context, names []string) (batch string, err error) {
	l, err := r.Layout(ctx)
	if err != nil {
		return "", err
	}
	if !r.CanMove(slices.Collect(maps.Values(l.Machines))) {
		return "", ErrNoMoves
	}
	present, err := r.Moves(ctx)
	if err != nil {
		return "", err
	}
	var all []record.Move
	batch = rand.Text()
	for i, name := range names {
		switch m := l.Members[name]; {
		case m == nil:
			return "", fmt.Errorf("unit %s: %w", name, ErrUnitNotFound)
		case m.DesiredState != record.Launched:
			return "", invalid.Errorf("unit %s is not launched", name)
		case slices.ContainsFunc(present, func(o record.Move) bool { return o.Cause == record.MoveRestart && o.Units[0] == name && !o.Finished() }):
			return "", fmt.Errorf("unit %s: %w", name, ErrMoveChanged)
		case !slices.Contains(names[:i], name):
			for _, id := range l.MachinesOf(m) {
				all = append(all, record.Move{Units: []string{name}, Cause: record.MoveRestart, From: id, To: id, Batch: batch, Wave: len(all)})
			}
		}
	}
	for _, m := range all {
		if err := r.AddMove(context.WithoutCancel(ctx), m); err != nil {
			return "", err
		}
	}
	return batch, nil
}

// RequestReturn asks the engine to move back the units that the last drain has taken from a machine. A
// retry is safe. It fails with an [*InvalidError] if the machine is not registered and no move has left it.
func (r *Registry) RequestReturn(ctx context.Context, machine string) error {
	names, err := r.Names(ctx)
	if err != nil {
		return err
	}
	all, err := r.Moves(ctx)
	named, isKnown := names[machine]
	if err == nil && (!isKnown || named.Down) && !slices.ContainsFunc(all, func(m record.Move) bool { return m.From == machine }) {
		return invalid.Errorf("machine %s is not registered", names.Of(machine))
	}
	for _, m := range all {
		if m.Cause != record.MoveDrain || m.From != machine || m.Phase != record.MoveComplete || m.Dismissed || m.Volumes != nil { // data would be down a second time
			continue
		}
		if err := r.AddMove(ctx, record.Move{Units: m.Units, Cause: record.MoveReturn, From: m.To, To: machine}); err != nil && !errors.Is(err, ErrMoveChanged) {
			return err
		}
		m.Dismissed = true
		err = errors.Join(err, r.SetMove(ctx, m))
	}
	return err
}

// forgetDrain makes a drain try the units again that an earlier one has sent back. If the machine is still
// draining, the units that have left can still return, but the drain no longer depends on them.
func (r *Registry) forgetDrain(ctx context.Context, machine string) error {
	state, err := r.read(ctx, r.keys.machineState(machine), false)
	if err != nil && !errors.Is(err, kv.ErrKeyNotFound) {
		return err
	}
	return r.editDrain(ctx, machine, func(m *record.Move) {
		m.Keeps, m.Dismissed = nil, m.Phase != record.MoveComplete || state.Node.Value != record.FormatMachineState(schedule.Draining)
	})
}

// DismissDrain forgets the finished moves of a machine's last drain, so that no unit returns to it.
func (r *Registry) DismissDrain(ctx context.Context, machine string) error {
	return r.editDrain(ctx, machine, func(m *record.Move) { m.Dismissed = true })
}

// editDrain changes the finished moves of a machine's last drain.
func (r *Registry) editDrain(ctx context.Context, machine string, edit func(*record.Move)) error {
	all, err := r.Moves(ctx)
	for _, old := range all {
		m := old
		if procedure.Maintains(m, machine) && m.Finished() {
			edit(&m)
		}
		if encode(m) != encode(old) {
			if err := r.SetMove(ctx, m); err != nil && !errors.Is(err, ErrMoveChanged) {
				return err
			}
		}
	}
	return err
}
