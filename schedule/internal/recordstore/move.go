package recordstore

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/record"
)

// moveValue is the value of a move's key.
type moveValue struct {
	record.Move
	Changed time.Time `json:"changed,omitzero"`
}

// ErrMoveChanged means that another process has changed the move, or that a move with the same name and
// cause is under way. The call had no effect.
var ErrMoveChanged = errors.New("another move of the unit is under way")

// moveTTL is the time for which the record stays. A day without a failure also forgets Tried and Rounds.
func moveTTL(m record.Move) time.Duration {
	if m.Finished() && !m.HoldsBack() {
		return 24 * time.Hour
	}
	return 0
}

// CanMove reports whether all machines take part in moves. Beside fleet 1.0, units change their machine in one
// step, without a way back.
func (r *Registry) CanMove(machines []record.Machine) bool {
	return !slices.ContainsFunc(machines, func(m record.Machine) bool { return !m.Moves })
}

// AddMove stores a new move in place of a finished one with the same Key.
func (r *Registry) AddMove(ctx context.Context, m record.Move) error {
	if moveSubject(m) == "" {
		return invalid.Errorf("a move needs a unit or a volume")
	}
	for _, name := range m.Units {
		if err := checkKey(name, m.From); err != nil {
			return err
		}
	}
	ev, err := r.read(ctx, r.keys.key(movesDir, procedure.MoveKey(m)), false)
	if err != nil && !errors.Is(err, kv.ErrKeyNotFound) {
		return err
	}
	if old := decodeMove(&ev.Node); old != nil && !old.Finished() {
		return fmt.Errorf("%s: %w", moveSubject(m), ErrMoveChanged)
	}
	m.Batch, m.Phase = cmp.Or(m.Batch, rand.Text()), cmp.Or(m.Phase, record.MoveRequested)
	m.Stored = stored.Key{Index: ev.Node.ModifiedIndex}
	return r.SetMove(ctx, m)
}

// SetMove stores a modified copy of a move, with compare-and-swap. It fails with ErrMoveChanged.
func (r *Registry) SetMove(ctx context.Context, m record.Move) (err error) {
	next := moveValue{Move: m}
	if planned.OfMove(&m).IsTimed() {
		next.Changed = time.Now().UTC()
	}
	key, value := r.keys.key(movesDir, procedure.MoveKey(m)), encode(next)
	if old := decodeMove(&kv.Node{Value: m.Stored.Value}); old != nil {
		value = level.KeepUnknownFields(m.Stored.Value, encode(moveValue{*old, old.Changed}), value)
	}
	if m.Stored.Index == 0 {
		_, err = r.create(ctx, key, value, moveTTL(m))
	} else {
		_, err = r.compareAndSwap(ctx, key, value, kv.Condition{PrevIndex: m.Stored.Index}, moveTTL(m))
	}
	if conditionFailed(err) || errors.Is(err, kv.ErrKeyExists) {
		return fmt.Errorf("%s: %w", moveSubject(m), ErrMoveChanged)
	}
	return err
}

// decodeMove returns nil if the value is missing or invalid.
func decodeMove(n *kv.Node) *record.Move {
	var v moveValue
	if n == nil || json.Unmarshal([]byte(n.Value), &v) != nil || moveSubject(v.Move) == "" {
		return nil
	}
	m := v.Move
	m.Changed = v.Changed
	m.Stored = keyOf(n)
	return &m
}

// Moves reads all moves, sorted by Key.
func (r *Registry) Moves(ctx context.Context) ([]record.Move, error) {
	return readPart(ctx, r, (*Cache).Moves, r.keys.key(movesDir))
}

// Moves is like [Registry.Moves]. Their slices and maps must not be modified.
func (c *Cache) Moves() []record.Move {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.records.moves.sorted()
}

// moves has immutable moves by their key, and by each of their units.
type moves struct {
	byKey  map[string]*record.Move
	byUnit map[string][]*record.Move
}

func (ms moves) sorted() (all []record.Move) {
	for _, key := range slices.Sorted(maps.Keys(ms.byKey)) {
		all = append(all, *ms.byKey[key])
	}
	return all
}

func (ms moves) set(key string, n *kv.Node) {
	if old := ms.byKey[key]; old != nil {
		for _, name := range old.Units {
			if ms.byUnit[name] = slices.DeleteFunc(ms.byUnit[name], func(m *record.Move) bool { return m == old }); len(ms.byUnit[name]) == 0 {
				delete(ms.byUnit, name)
			}
		}
	}
	delete(ms.byKey, key)
	if m := decodeMove(n); m != nil {
		ms.byKey[key] = m
		for _, name := range m.Units {
			ms.byUnit[name] = append(ms.byUnit[name], m)
		}
	}
}

// addTo sets the fields Move and Moved of a unit.
func (ms moves) addTo(u *record.Unit) {
	for _, m := range ms.byUnit[u.Name] {
		switch {
		case m.Finished() && m.Stored.Index > u.Created: // else it is about a destroyed unit
			u.Moved = append(u.Moved, *m)
		case !m.Finished() && m.Phase != record.MoveRequested:
			u.Move = m
		}
	}
	slices.SortFunc(u.Moved, func(a, b record.Move) int { return cmp.Compare(b.Stored.Index, a.Stored.Index) })
}

// version changes with each change of a unit's moves.
func (ms moves) version(unit string) (sum uint64) {
	for _, m := range ms.byUnit[unit] {
		sum += m.Stored.Index
	}
	return sum
}

// moveSubject returns "unit NAME" or "volume NAME", and "" for an invalid move.
func moveSubject(m record.Move) string {
	switch isData := m.Cause == record.MoveVolume || m.IsRecovery(); {
	case isData && len(m.Volumes) > 0:
		return "volume " + m.Volumes[0].Name
	case !isData && len(m.Units) > 0:
		return "unit " + m.Units[0]
	}
	return ""
}
