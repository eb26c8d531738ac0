//go:build linux

package store_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/strakeproject/strake/kv"
)

// keyOp is one operation on one key.
type keyOp struct {
	kind  string // "get", "set", "create", "swap", "delete" or "compareAndDelete"
	key   string
	value string
	cond  kv.Condition // for swap and compareAndDelete; either a value or an index
}

func (o keyOp) String() string {
	text := o.kind + " " + o.key
	if o.value != "" && o.kind != "get" && !o.removes() {
		text += fmt.Sprintf(" %.20q", o.value)
	}
	switch {
	case o.cond.PrevIndex > 0:
		text += fmt.Sprintf(" if index is %d", o.cond.PrevIndex)
	case o.cond.PrevValue != "":
		text += fmt.Sprintf(" if value is %.20q", o.cond.PrevValue)
	}
	return text
}

// keyOutcome is the response that a client received.
type keyOutcome struct {
	kind  string // "done", "missing", "exists", "refused" (by its condition), "lost", "unknown"
	index uint64 // modified index after a successful write
	seen  keyNode
	// actual is the value or index in the error message of a failed comparison.
	actual string
}

func (o keyOutcome) String() string {
	switch {
	case o.kind == "refused":
		return fmt.Sprintf("refused, it is %.20q", o.actual)
	case o.kind != "done":
		return o.kind
	case o.index == 0:
		return o.seen.String()
	}
	return fmt.Sprintf("done at index %d, was %s", o.index, o.seen)
}

// keyNode is the state of a key before a change, or as returned by a get.
type keyNode struct {
	exists bool
	value  string
	index  uint64 // modifiedIndex
}

func (n keyNode) String() string {
	if !n.exists {
		return "missing"
	}
	return fmt.Sprintf("%.20q/%d", n.value, n.index)
}

func nodeOf(n *kv.Node) keyNode {
	if n == nil {
		return keyNode{}
	}
	return keyNode{exists: true, value: n.Value, index: n.ModifiedIndex}
}

// perform sends an operation to a store. It returns an error only for responses that no server
// should send.
func (o keyOp) perform(ctx context.Context, s kv.Store) (keyOutcome, error) {
	var ev kv.Event
	var err error
	switch o.kind {
	case "get":
		ev, err = s.Get(ctx, o.key, kv.GetOptions{Quorum: true})
	case "set":
		ev, err = s.Set(ctx, o.key, o.value, kv.SetOptions{})
	case "create":
		ev, err = s.Create(ctx, o.key, o.value, kv.CreateOptions{})
	case "swap":
		ev, err = s.CompareAndSwap(ctx, o.key, o.value, o.cond, kv.UpdateOptions{})
	case "delete":
		ev, err = s.Delete(ctx, o.key, kv.DeleteOptions{})
	case "compareAndDelete":
		ev, err = s.CompareAndDelete(ctx, o.key, o.cond)
	}
	switch {
	case err == nil && o.kind == "get":
		return keyOutcome{kind: "done", seen: nodeOf(&ev.Node)}, nil
	case err == nil:
		out := keyOutcome{kind: "done", index: ev.Node.ModifiedIndex, seen: nodeOf(ev.PrevNode)}
		if ev.Index != out.index {
			return out, fmt.Errorf("%s of %s took index %d, and the store is at %d right after it", o.kind, o.key, out.index, ev.Index)
		}
		return out, nil
	case errors.Is(err, kv.ErrKeyNotFound):
		return keyOutcome{kind: "missing"}, nil
	case errors.Is(err, kv.ErrKeyExists):
		return keyOutcome{kind: "exists"}, nil
	case errors.Is(err, kv.ErrCompareFailed):
		e, _ := errors.AsType[*kv.Error](err)
		_, actual, _ := strings.Cut(strings.Trim(e.Cause, "[]"), " != ")
		return keyOutcome{kind: "refused", actual: actual}, nil
	case o.kind == "get", errors.Is(err, kv.ErrNotApplied):
		return keyOutcome{kind: "lost"}, nil
	case errors.Is(err, kv.ErrOutcomeUnknown), errors.Is(err, kv.ErrInternal), errors.Is(err, context.DeadlineExceeded):
		return keyOutcome{kind: "unknown"}, nil
	}
	return keyOutcome{}, err
}

// keyState is the state of a key in the model.
type keyState struct {
	keyNode
	last uint64 // index of the last change, including deletions
}

// meets reports whether a condition holds.
func (s keyState) meets(c kv.Condition) bool {
	if c.PrevIndex > 0 {
		return s.index == c.PrevIndex
	}
	return s.value == c.PrevValue
}

// step returns the state after an operation, and whether the outcome is possible in state s.
func (s keyState) step(o keyOp, out keyOutcome) (keyState, bool) {
	conditional := o.cond != kv.Condition{}
	switch {
	case out.kind == "missing":
		return s, !s.exists && o.kind != "set" && o.kind != "create"
	case out.kind == "exists":
		return s, s.exists && o.kind == "create"
	case out.kind == "refused":
		actual := s.value
		if o.cond.PrevIndex > 0 {
			actual = strconv.FormatUint(s.index, 10)
		}
		return s, s.exists && conditional && !s.meets(o.cond) && out.actual == actual
	case out.seen != s.keyNode:
		return s, false
	case o.kind == "get":
		return s, true
	case out.index <= s.last, // indexes must increase
		o.kind == "create" && s.exists,
		o.kind == "delete" && !s.exists,
		conditional && !(s.exists && s.meets(o.cond)):
		return s, false
	}
	s = keyState{last: out.index}
	if !o.removes() {
		s.keyNode = keyNode{exists: true, value: o.value, index: out.index}
	}
	return s, true
}

func (o keyOp) removes() bool { return o.kind == "delete" || o.kind == "compareAndDelete" }

// causes reports whether an operation can be the cause of a change.
func (o keyOp) causes(s *sighting) bool {
	switch {
	case o.key != s.key || actions[o.kind] != s.action:
		return false
	case o.removes():
		return o.cond == kv.Condition{} || keyState{keyNode: s.prev}.meets(o.cond)
	}
	return o.value == s.now.value
}

// actions maps operations to the actions of their events.
var actions = map[string]kv.Action{
	"set": kv.ActionSet, "create": kv.ActionCreate, "swap": kv.ActionCompareAndSwap,
	"delete": kv.ActionDelete, "compareAndDelete": kv.ActionCompareAndDelete,
}

// keyModel is the sequential specification of a key, for the linearizability check. All outcomes
// must be known: see settle.
var keyModel = porcupine.Model{
	Partition: func(history []porcupine.Operation) [][]porcupine.Operation {
		byKey := make(map[string][]porcupine.Operation)
		for _, o := range history {
			key := o.Input.(keyOp).key
			byKey[key] = append(byKey[key], o)
		}
		return slices.Collect(maps.Values(byKey))
	},
	Init: func() any { return keyState{} },
	Step: func(state, input, output any) (bool, any) {
		after, ok := state.(keyState).step(input.(keyOp), output.(keyOutcome))
		return ok, after
	},
	DescribeOperation: func(input, output any) string { return fmt.Sprintf("%v -> %v", input, output) },
}

// settle uses the events of a watcher to complete a history. An operation with unknown outcome
// either caused one of the events, or was never executed and is removed. An operation ends at the
// latest when the watcher receives its event. An event without a cause in the history is an
// error.
//
// As each value is written once, only deletions can have several possible causes. The first
// deletion event is assigned to the deletion that was called first. If any valid assignment
// exists, this one is valid.
func settle(t failer, start time.Time, history []porcupine.Operation, all []sighting) []porcupine.Operation {
	t.Helper()
	places := make(map[uint64]int) // position in the history by modified index
	for i, h := range history {
		if index := h.Output.(keyOutcome).index; index > 0 {
			places[index] = i
		}
	}
	settled := slices.Clone(history)
	for i := range all {
		s := &all[i]
		if hasTTL(s.key) {
			continue
		}
		heard := s.at.Sub(start).Nanoseconds()
		place, acked := places[s.now.index]
		if !acked {
			place = firstCause(settled, s)
		}
		if place < 0 || settled[place].Call > heard {
			t.Errorf("%s was not requested by a client", s)
			continue
		}
		if !acked {
			settled[place].Output = keyOutcome{kind: "done", index: s.now.index, seen: s.prev}
		}
		settled[place].Return = min(settled[place].Return, heard)
	}
	return slices.DeleteFunc(settled, func(h porcupine.Operation) bool { return h.Output.(keyOutcome).kind == "unknown" })
}

// firstCause returns the position of the operation that may have caused an event, or -1. It
// considers only operations with unknown outcome. If there are several, it returns the one that
// was called first. The history is not sorted by the time of the calls.
func firstCause(history []porcupine.Operation, s *sighting) int {
	first := -1
	for i, h := range history {
		if h.Output.(keyOutcome).kind == "unknown" && h.Input.(keyOp).causes(s) && (first < 0 || h.Call < history[first].Call) {
			first = i
		}
	}
	return first
}

// choose selects a random operation. Each written value is unique.
func (w *keyWorkload) choose(r *rand.Rand, id, n int) keyOp {
	o := keyOp{value: fmt.Sprintf("%d-%d-%s", id, n, w.padding)}
	if r.IntN(12) == 0 {
		o.kind, o.key = "set", bell
		return o
	}
	o.key = fmt.Sprintf("%s/e%d/%d", keysRoot, w.epoch.Load(), r.IntN(keys))
	last := w.lastSeen(o.key)
	switch k := r.IntN(20); {
	case k < 5:
		o.kind = "get"
	case k < 9, !last.exists && k < 14:
		o.kind = "set"
	case k < 11 || !last.exists:
		o.kind = "create"
	case k < 15:
		o.kind, o.cond = "swap", last.condition(r)
	case k < 17:
		o.kind = "delete"
	default:
		o.kind, o.cond = "compareAndDelete", last.condition(r)
	}
	return o
}

// condition returns a condition that holds until the key changes. It compares either the index or
// the value.
func (n keyNode) condition(r *rand.Rand) kv.Condition {
	if r.IntN(2) == 0 {
		return kv.Condition{PrevIndex: n.index}
	}
	return kv.Condition{PrevValue: n.value}
}

// lastSeen returns the last known state of a key.
func (w *keyWorkload) lastSeen(key string) keyNode {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, h := range slices.Backward(w.history[max(0, len(w.history)-100):]) {
		o, out := h.Input.(keyOp), h.Output.(keyOutcome)
		switch {
		case o.key != key || out.kind != "done":
		case o.kind == "get":
			return out.seen
		case o.kind == "delete" || o.kind == "compareAndDelete":
			return keyNode{}
		default:
			return keyNode{exists: true, value: o.value, index: out.index}
		}
	}
	return keyNode{}
}

// told creates an operation on the key /k for a history, with the outcome that the client
// received. set creates a successful set.
func told(call int64, o keyOp, out keyOutcome) porcupine.Operation {
	o.key = "/k"
	return porcupine.Operation{Input: o, Output: out, Call: call, Return: call + 1}
}

func set(call int64, value string, index uint64, was keyNode) porcupine.Operation {
	return told(call, keyOp{kind: "set", value: value}, keyOutcome{kind: "done", index: index, seen: was})
}

func TestTheJudgeOfKeysSeesWhatIsWrong(t *testing.T) {
	a5, b7 := keyNode{true, "a", 5}, keyNode{true, "b", 7}
	ifA := kv.Condition{PrevValue: "a"}
	got := func(n keyNode) keyOutcome { return keyOutcome{kind: "done", seen: n} }
	for _, test := range []struct {
		name string
		ok   bool
		ops  []porcupine.Operation
	}{
		{"a plain history", true, []porcupine.Operation{set(1, "a", 5, keyNode{}), set(3, "b", 7, a5), told(5, keyOp{kind: "get"}, got(b7))}},
		{"a stale read", false, []porcupine.Operation{set(1, "a", 5, keyNode{}), set(3, "b", 7, a5), told(5, keyOp{kind: "get"}, got(a5))}},
		{"a write that is forgotten", false, []porcupine.Operation{set(1, "a", 5, keyNode{}), told(3, keyOp{kind: "get"}, keyOutcome{kind: "missing"})}},
		{"an index that goes back", false, []porcupine.Operation{set(1, "a", 5, keyNode{}), set(3, "b", 4, a5)}},
		{"two swaps from one value", false, []porcupine.Operation{
			set(1, "a", 5, keyNode{}),
			told(3, keyOp{kind: "swap", value: "b", cond: ifA}, keyOutcome{kind: "done", index: 7, seen: a5}),
			told(5, keyOp{kind: "swap", value: "c", cond: ifA}, keyOutcome{kind: "done", index: 8, seen: a5}),
		}},
		{"a refusal without a reason", false, []porcupine.Operation{
			set(1, "a", 5, keyNode{}), told(3, keyOp{kind: "swap", value: "b", cond: ifA}, keyOutcome{kind: "refused", actual: "a"}),
		}},
		{"a refusal with the reason of another time", false, []porcupine.Operation{
			set(1, "b", 5, keyNode{}), told(3, keyOp{kind: "swap", value: "c", cond: ifA}, keyOutcome{kind: "refused", actual: "d"}),
		}},
		{"a create of what is there", false, []porcupine.Operation{
			set(1, "a", 5, keyNode{}), told(3, keyOp{kind: "create", value: "b"}, keyOutcome{kind: "done", index: 7}),
		}},
		{"a removal by index of what came later", false, []porcupine.Operation{
			set(1, "a", 5, keyNode{}), set(3, "b", 7, a5),
			told(5, keyOp{kind: "compareAndDelete", cond: kv.Condition{PrevIndex: 5}}, keyOutcome{kind: "done", index: 8, seen: b7}),
		}},
	} {
		if got := porcupine.CheckOperations(keyModel, test.ops); got != test.ok {
			t.Errorf("%s: judged %t, want %t", test.name, got, test.ok)
		}
	}
}

func TestAChangeGoesToTheRemovalThatWasCalledFirst(t *testing.T) {
	a5 := keyNode{true, "a", 5}
	unknown := func(call int64) porcupine.Operation {
		return porcupine.Operation{Input: keyOp{kind: "delete", key: "/k"}, Output: keyOutcome{kind: "unknown"}, Call: call, Return: math.MaxInt64}
	}
	// The client of the later deletion timed out first.
	history := []porcupine.Operation{
		set(1, "a", 5, keyNode{}), told(30, keyOp{kind: "create", value: "b"}, keyOutcome{kind: "done", index: 7}), unknown(50), unknown(10),
	}
	seen := []sighting{{action: kv.ActionDelete, key: "/k", now: keyNode{index: 6}, prev: a5, at: time.Time{}.Add(time.Second)}}
	if settled := settle(t, time.Time{}, history, seen); !porcupine.CheckOperations(keyModel, settled) {
		t.Errorf("judged illegal:\n%s", transcript(settled))
	}
}
