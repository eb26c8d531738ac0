package registry

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/stored"
	"github.com/strakeproject/strake/unit"
)

// Move is planned work that stops a group of units on one machine, and starts it on another or the same
// one. The engine advances the record, so the work survives the loss of the engine and of the client:
//
//	requested ─▶ pending ─▶ preparing ─▶ stopping ─▶ starting ─▶ complete
//	    │           │           │                       │ a unit of Keeps does not work
//	    ▼           ▼           ▼                       ▼
//	     cancelled            failed ◀── restoring ◀── returning
//
// A move with Volumes is copying between stopping and starting, and goes from there to restoring if the
// copy fails. The write that enters starting decides which copy counts. Such a move never returns, because
// the units may have written to the new copy. For volumes in a pool, see GroupMove.
//
// A move with StartFirst is overlapping between preparing and stopping: the units are on trial on To as
// guests, while From still runs them. If the trial fails, the move returns, and From has never stopped.
//
// In some phases an agent has a task, see Actor. A finished move stays in the registry for a while.
type Move struct {
	// Units move together. The first one names the move. A move with Volumes may have none.
	Units []string  `json:"units"`
	Cause MoveCause `json:"cause"`
	// From and To are machine IDs. A request can leave To to the engine.
	From  string    `json:"from"`
	To    string    `json:"to,omitempty"`
	Phase MovePhase `json:"phase"`
	// Message is the reason of a failure or a cancellation.
	Message string `json:"message,omitempty"`
	// Batch is random, and equal in the moves of one request. They run in the order of their Wave, and a
	// failure ends the later waves.
	Batch string `json:"batch"`
	Wave  int    `json:"wave,omitempty"`
	// Ports are the dynamic ports on To, by unit.
	Ports map[string][]uint16 `json:"ports,omitempty"`
	// Volumes are the data that moves, too. The first one names the move, unless that is a drain.
	Volumes  []unit.Volume `json:"volumes,omitempty"`
	Progress MoveProgress  `json:"progress,omitzero"`
	// Group is set if the Volumes are in a pool.
	Group GroupMove `json:"group,omitzero"`
	// Skipped names the Volumes for which a restore without a Group reads no backup. They stay as they are, or begin
	// empty on another machine. It is set from cluster level 7 on.
	Skipped []string `json:"skipped,omitempty"`
	// Keeps are the units that worked before. They must work afterwards, too.
	Keeps []string `json:"keeps,omitempty"`
	// Done is set by the Actor when its task has ended. A failed task also sets Message.
	Done bool `json:"done,omitempty"`
	// Tried are the machines on which the units have lately failed. Rounds counts how often no other
	// machine was left. Both pass to the next move with the same name and cause.
	Tried  []string `json:"tried,omitempty"`
	Rounds int      `json:"rounds,omitempty"`
	// StartFirst is true if the units work on To before they stop on From.
	StartFirst bool `json:"startFirst,omitempty"`
	// Hash is the file of the unit that a heal is about, or the new file in a rollout.
	Hash string `json:"hash,omitempty"`
	// Dismissed is true if a finished move belongs to an earlier drain.
	Dismissed bool `json:"dismissed,omitempty"`
	// Risks is set only in the dry run of a Recovery, and is then not nil. It is never stored.
	Risks []Risk `json:"risks,omitzero"`

	// Changed is the time of the last write while the move stops units on purpose.
	Changed time.Time `json:"-"`

	// Stored is for the registry.
	Stored stored.Key `json:"-"`
}

// moveValue is the value of a move's key.
type moveValue struct {
	Move
	Changed time.Time `json:"changed,omitzero"`
}

// MoveCause is the reason for a Move.
type MoveCause string

// The causes of a move.
const (
	MoveDrain     MoveCause = "drain"
	MoveReturn    MoveCause = "return" // to a machine after its drain
	MoveRebalance MoveCause = "rebalance"
	MoveHeal      MoveCause = "heal"    // the first unit keeps failing on its machine
	MoveRestart   MoveCause = "restart" // of one unit, without its group
	MoveVolume    MoveCause = "volume move"
	MoveRollout   MoveCause = "rollout"   // the first unit has its new file on To
	MoveFailover  MoveCause = "fail-over" // see GroupMove
	MoveRestore   MoveCause = "restore"
)

// MovePhase is the progress of a Move.
type MovePhase string

// The phases of a move.
const (
	MoveRequested MovePhase = "requested" // the engine has not yet found the group and its machine
	MovePending   MovePhase = "pending"   // waits for other moves and rollouts
	MovePreparing MovePhase = "preparing" // To checks secrets and pulls images
	MoveStopping  MovePhase = "stopping"  // From stops the units
	MoveCopying   MovePhase = "copying"   // To gets the Volumes from From
	MoveStarting  MovePhase = "starting"  // the units are on trial on To
	MoveReturning MovePhase = "returning" // To stops the units
	MoveRestoring MovePhase = "restoring" // the units start on From again
	MoveComplete  MovePhase = "complete"
	MoveFailed    MovePhase = "failed"
	MoveCancelled MovePhase = "cancelled" // the move is not possible, or no longer needed

	MoveOverlapping MovePhase = "overlapping" // the units are on trial on To, and still run on From
)

// ErrMoveChanged means that another process has changed the move, or that a move with the same name and
// cause is under way. The call had no effect.
var ErrMoveChanged = errors.New("another move of the unit is under way")

// Finished reports whether the move has ended.
func (m Move) Finished() bool {
	return m.Phase == MoveComplete || m.Phase == MoveFailed || m.Phase == MoveCancelled
}

// Actor returns the ID of the machine whose agent has a task in this phase, or "".
func (m Move) Actor() string {
	switch m.Phase {
	case MoveStopping:
		return m.From
	case MovePreparing, MoveCopying, MoveReturning:
		return m.To
	}
	return ""
}

// Site returns the ID of the machine that has the units in this phase, or "" if they are stopped.
func (m Move) Site() string {
	switch m.Phase {
	case MoveStopping, MoveCopying, MoveReturning:
		return ""
	case MoveStarting, MoveComplete:
		return m.To
	}
	return m.From
}

// Allows reports whether a machine may have the units in this phase. With StartFirst, that can be
// another one than the Site.
func (m Move) Allows(machine string) bool {
	switch {
	case m.StartFirst && (m.Phase == MoveOverlapping || m.Phase == MoveStopping) && machine == m.To:
		return true
	case m.StartFirst && m.Phase == MoveReturning:
		return machine == m.From
	}
	return m.Site() == machine
}

// IsTrial reports whether the units are new on a machine, and must prove that they work there.
func (m Move) IsTrial(machine string) bool {
	return machine == m.To && (m.Phase == MoveOverlapping || m.Phase == MoveStarting)
}

// Key identifies the move among the present ones.
func (m Move) Key() string {
	if m.Cause == MoveVolume {
		return fmt.Sprintf("%.16x,volume", sha256.Sum256([]byte(m.Volumes[0].Name)))
	}
	if m.IsRecovery() && m.Group.ID == "" {
		return fmt.Sprintf("%.16x,%s", sha256.Sum256([]byte(m.Volumes[0].Name)), m.Cause)
	}
	if m.IsRecovery() {
		return fmt.Sprint(m.Group.ID, ",", m.Cause)
	}
	if m.Cause == MoveRestart { // a global unit has one for each machine
		return fmt.Sprint(m.Units[0], ",", m.Cause, ",", m.Wave)
	}
	return fmt.Sprint(m.Units[0], ",", m.Cause)
}

// subject returns "unit NAME" or "volume NAME", and "" for an invalid move.
func (m Move) subject() string {
	switch isData := m.Cause == MoveVolume || m.IsRecovery(); {
	case isData && len(m.Volumes) > 0:
		return "volume " + m.Volumes[0].Name
	case !isData && len(m.Units) > 0:
		return "unit " + m.Units[0]
	}
	return ""
}

// ttl is the time for which the record stays. A day without a failure also forgets Tried and Rounds.
func (m Move) ttl() time.Duration {
	if m.Finished() && !m.holdsBack() {
		return 24 * time.Hour
	}
	return 0
}

// Destination returns the machine on which the scheduler counts a unit: the end of its move, or Machine.
func (u Unit) Destination() string {
	switch m := u.Move; {
	case m == nil || u.Machine == "" || u.DesiredState == Inactive:
		return u.Machine
	case m.Phase == MoveReturning || m.Phase == MoveRestoring:
		return m.From
	}
	return u.Move.To
}

// PausedOn reports whether a move keeps the unit off a machine.
func (u Unit) PausedOn(machine string) bool {
	return u.Move != nil && !u.Move.Allows(machine) && (!u.Global() || u.Move.From == machine)
}

// CanMove reports whether all machines take part in moves. Otherwise units change their machine in one
// step, without a way back.
func (r *Registry) CanMove(machines []Machine) bool {
	return (r.level == nil || r.level.Level() > 0) && !slices.ContainsFunc(machines, func(m Machine) bool { return !m.Moves })
}

// AddMove stores a new move in place of a finished one with the same Key.
func (r *Registry) AddMove(ctx context.Context, m Move) error {
	if m.subject() == "" {
		return invalidf("a move needs a unit or a volume")
	}
	for _, name := range m.Units {
		if err := checkKey(name, m.From); err != nil {
			return err
		}
	}
	ev, err := r.read(ctx, r.keys.key(movesDir, m.Key()), false)
	if err != nil && !errors.Is(err, kv.ErrKeyNotFound) {
		return err
	}
	if old := decodeMove(&ev.Node); old != nil && !old.Finished() {
		return fmt.Errorf("%s: %w", m.subject(), ErrMoveChanged)
	}
	m.Batch, m.Phase = cmp.Or(m.Batch, rand.Text()), cmp.Or(m.Phase, MoveRequested)
	m.Stored = stored.Key{Index: ev.Node.ModifiedIndex}
	return r.SetMove(ctx, m)
}

// SetMove stores a modified copy of a move, with compare-and-swap. It fails with ErrMoveChanged.
func (r *Registry) SetMove(ctx context.Context, m Move) (err error) {
	next := moveValue{Move: m}
	if m.stopsUnitsOnPurpose() && !m.Finished() {
		next.Changed = time.Now().UTC()
	}
	key, value := r.keys.key(movesDir, m.Key()), encode(next)
	if old := decodeMove(&kv.Node{Value: m.Stored.Value}); old != nil {
		value = kv.KeepUnknownFields(m.Stored.Value, encode(moveValue{*old, old.Changed}), value)
	}
	if m.Stored.Index == 0 {
		_, err = r.create(ctx, key, value, m.ttl())
	} else {
		_, err = r.compareAndSwap(ctx, key, value, kv.Condition{PrevIndex: m.Stored.Index}, m.ttl())
	}
	if conditionFailed(err) || errors.Is(err, kv.ErrKeyExists) {
		return fmt.Errorf("%s: %w", m.subject(), ErrMoveChanged)
	}
	return err
}

// decodeMove returns nil if the value is missing or invalid.
func decodeMove(n *kv.Node) *Move {
	var v moveValue
	if n == nil || json.Unmarshal([]byte(n.Value), &v) != nil || v.subject() == "" {
		return nil
	}
	m := v.Move
	m.Changed = v.Changed
	m.Stored = keyOf(n)
	return &m
}

// Moves reads all moves, sorted by Key.
func (r *Registry) Moves(ctx context.Context) ([]Move, error) {
	return readPart(ctx, r, (*Cache).Moves, r.keys.key(movesDir))
}

// Moves is like [Registry.Moves]. Their slices and maps must not be modified.
func (c *Cache) Moves() []Move {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.records.moves.sorted()
}

// moves has immutable moves by their key, and by each of their units.
type moves struct {
	byKey  map[string]*Move
	byUnit map[string][]*Move
}

func (ms moves) sorted() (all []Move) {
	for _, key := range slices.Sorted(maps.Keys(ms.byKey)) {
		all = append(all, *ms.byKey[key])
	}
	return all
}

func (ms moves) set(key string, n *kv.Node) {
	if old := ms.byKey[key]; old != nil {
		for _, name := range old.Units {
			if ms.byUnit[name] = slices.DeleteFunc(ms.byUnit[name], func(m *Move) bool { return m == old }); len(ms.byUnit[name]) == 0 {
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
func (ms moves) addTo(u *Unit) {
	for _, m := range ms.byUnit[u.Name] {
		switch {
		case m.Finished() && m.Stored.Index > u.Created: // else it is about a destroyed unit
			u.Moved = append(u.Moved, *m)
		case !m.Finished() && m.Phase != MoveRequested:
			u.Move = m
		}
	}
	slices.SortFunc(u.Moved, func(a, b Move) int { return cmp.Compare(b.Stored.Index, a.Stored.Index) })
}

// version changes with each change of a unit's moves.
func (ms moves) version(unit string) (sum uint64) {
	for _, m := range ms.byUnit[unit] {
		sum += m.Stored.Index
	}
	return sum
}

// LastMove returns the last finished move with a cause, or the zero Move.
func (u Unit) LastMove(cause MoveCause) Move {
	if i := slices.IndexFunc(u.Moved, func(m Move) bool { return m.Cause == cause }); i >= 0 {
		return u.Moved[i]
	}
	return Move{}
}

// isSentBack reports whether the present drain of the unit's machine has failed on the unit.
func (u Unit) isSentBack() bool {
	m := u.LastMove(MoveDrain)
	return m.holdsBack() && m.From == u.Machine
}

func (m Move) holdsBack() bool { return m.Cause == MoveDrain && m.Phase == MoveFailed && !m.Dismissed }

// UnitsOn returns the units of a machine, without the global ones. A unit with a move counts for both of
// its machines.
func (l *Layout) UnitsOn(machine string) []string {
	if l.hosted == nil {
		l.hosted = map[string][]string{}
		for _, m := range l.sorted {
			ids := []string{m.Machine}
			if m.isTravelling() {
				ids = slices.Compact(slices.Sorted(slices.Values([]string{m.Machine, m.Move.From, m.Move.To})))
			}
			for _, id := range ids {
				l.hosted[id] = append(l.hosted[id], m.Name)
			}
		}
	}
	return slices.Clone(l.hosted[machine])
}

// IsTravelling reports whether a unit has a move between two machines.
func (l *Layout) IsTravelling(name string) bool {
	return l.members[name] != nil && l.members[name].isTravelling()
}

// BlocksWayBack reports whether a unit would take room on a machine that a move may still need.
func (l *Layout) BlocksWayBack(name, machine string) bool {
	m := l.members[name]
	return m != nil && m.group != nil && machine != "" && slices.ContainsFunc(l.on[machine], (*member).isTravelling) && !l.fits(m.group, machine)
}
