package registry

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/kv"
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
	if !r.CanMove(slices.Collect(maps.Values(l.machines))) {
		return "", ErrNoMoves
	}
	present, err := r.Moves(ctx)
	if err != nil {
		return "", err
	}
	var all []Move
	batch = rand.Text()
	for i, name := range names {
		switch m := l.members[name]; {
		case m == nil:
			return "", fmt.Errorf("unit %s: %w", name, ErrUnitNotFound)
		case m.DesiredState != Launched:
			return "", invalidf("unit %s is not launched", name)
		case slices.ContainsFunc(present, func(o Move) bool { return o.Cause == MoveRestart && o.Units[0] == name && !o.Finished() }):
			return "", fmt.Errorf("unit %s: %w", name, ErrMoveChanged)
		case !slices.Contains(names[:i], name):
			for _, id := range l.machinesOf(m) {
				all = append(all, Move{Units: []string{name}, Cause: MoveRestart, From: id, To: id, Batch: batch, Wave: len(all)})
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
	if err == nil && (!isKnown || named.Down) && !slices.ContainsFunc(all, func(m Move) bool { return m.From == machine }) {
		return invalidf("machine %s is not registered", names.Of(machine))
	}
	for _, m := range all {
		if m.Cause != MoveDrain || m.From != machine || m.Phase != MoveComplete || m.Dismissed || m.Volumes != nil { // data would be down a second time
			continue
		}
		if err := r.AddMove(ctx, Move{Units: m.Units, Cause: MoveReturn, From: m.To, To: machine}); err != nil && !errors.Is(err, ErrMoveChanged) {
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
	return r.editDrain(ctx, machine, func(m *Move) {
		m.Keeps, m.Dismissed = nil, m.Phase != MoveComplete || state.Node.Value != stateDraining
	})
}

// DismissDrain forgets the finished moves of a machine's last drain, so that no unit returns to it.
func (r *Registry) DismissDrain(ctx context.Context, machine string) error {
	return r.editDrain(ctx, machine, func(m *Move) { m.Dismissed = true })
}

// editDrain changes the finished moves of a machine's last drain.
func (r *Registry) editDrain(ctx context.Context, machine string, edit func(*Move)) error {
	all, err := r.Moves(ctx)
	for _, old := range all {
		m := old
		if m.Maintains(machine) && m.Finished() {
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

// Maintains reports whether the move is part of the last drain of a machine, or of the return after it.
func (m Move) Maintains(machine string) bool {
	if m.Group.Back != "" {
		m.From = m.To
	}
	return !m.Dismissed && (m.Cause == MoveDrain && m.From == machine || m.Cause == MoveReturn && m.To == machine)
}

// Describe returns a sentence such as "drain of web.service from m1 to m2: starting". The function
// returns the name of a machine.
func (m Move) Describe(name func(id string) string) string {
	where := "on " + name(m.From)
	if m.To != m.From && m.To != "" {
		where = "from " + name(m.From) + " to " + name(m.To)
	}
	var what []string
	for _, v := range m.Volumes {
		what = append(what, v.Name)
	}
	if m.Message == "" {
		m.Message = m.Progress.describe(m.Phase)
	}
	return strings.TrimSuffix(fmt.Sprintf("%s of %s %s: %s: %s", m.Cause, strings.Join(append(what, m.Units...), ", "), where, m.Phase, m.Message), ": ")
}
