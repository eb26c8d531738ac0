//go:build linux

package store_test

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

// run is a history of operations and events on a simulated server. The server is a single
// machine, so the history is linearizable.
type run struct {
	history []porcupine.Operation // sorted by the time when clients received a response or timed out
	seen    []sighting
	nodes   map[string]keyNode // state at the end
	now     time.Duration      // time when the watcher receives the next event
}

// simulate runs clients with short timeouts. An operation that timed out may be executed at any
// later time, or never.
func simulate(r *rand.Rand) *run {
	type operation struct {
		porcupine.Operation
		at      int64 // time when the server executes it
		over    int64 // time when the client has a response or times out
		dropped bool  // never executed
	}
	const ms = int64(time.Millisecond)
	var all []*operation
	for client := range 4 {
		timeout := 100 * ms
		if client%2 == 1 {
			timeout *= 3
		}
		for now := int64(0); now < 1000*ms; {
			o := &operation{Operation: porcupine.Operation{ClientId: client}}
			delay := func() int64 { return r.Int64N([]int64{30, 30, 30, 1000}[r.IntN(4)] * ms) }
			o.Call = now + r.Int64N(30*ms)
			o.at = o.Call + delay()
			o.Return = o.at + delay()
			o.over = min(o.Return, o.Call+timeout)
			if o.over < o.Return {
				o.Return, o.dropped = math.MaxInt64, r.IntN(2) == 0
			}
			now = o.over
			all = append(all, o)
		}
	}
	slices.SortFunc(all, func(a, b *operation) int { return cmp.Compare(a.at, b.at) })
	s := run{nodes: make(map[string]keyNode)}
	kinds := []string{"get", "get", "set", "set", "create", "swap", "delete", "delete", "compareAndDelete"}
	for n, o := range all {
		op := keyOp{
			kind: kinds[r.IntN(len(kinds))],
			key:  fmt.Sprintf("/%d", r.IntN(2)),
		}
		if op.kind != "get" && !op.removes() {
			op.value = strconv.Itoa(n)
		}
		if op.kind == "swap" || op.kind == "compareAndDelete" {
			known := s.nodes[op.key]
			if len(s.seen) > 0 && r.IntN(3) == 0 || !known.exists {
				known = keyNode{exists: true, value: "0", index: 1}
			}
			op.cond = known.condition(r)
		}
		o.Input, o.Output = op, keyOutcome{kind: "unknown"}
		if o.dropped {
			continue
		}
		s.now = max(s.now, time.Duration(o.at+r.Int64N(100*ms)))
		if out := s.perform(op); o.Return < math.MaxInt64 {
			o.Output = out
		}
	}
	slices.SortStableFunc(all, func(a, b *operation) int { return cmp.Compare(a.over, b.over) })
	for _, o := range all {
		if o.Return < math.MaxInt64 || o.Input.(keyOp).kind != "get" {
			s.history = append(s.history, o.Operation)
		}
	}
	for key, n := range s.nodes {
		s.history = append(s.history, porcupine.Operation{
			Input: keyOp{kind: "get", key: key}, Output: keyOutcome{kind: "done", seen: n}, Call: math.MaxInt64 - 2, Return: math.MaxInt64 - 1,
		})
	}
	return &s
}

// perform executes an operation on the simulated server.
func (s *run) perform(o keyOp) keyOutcome {
	now := s.nodes[o.key]
	switch {
	case !now.exists && o.kind != "set" && o.kind != "create":
		return keyOutcome{kind: "missing"}
	case now.exists && o.kind == "create":
		return keyOutcome{kind: "exists"}
	case o.cond.PrevIndex > 0 && o.cond.PrevIndex != now.index:
		return keyOutcome{kind: "refused", actual: strconv.FormatUint(now.index, 10)}
	case o.cond.PrevValue != "" && o.cond.PrevValue != now.value:
		return keyOutcome{kind: "refused", actual: now.value}
	case o.kind == "get":
		return keyOutcome{kind: "done", seen: now}
	}
	index := uint64(len(s.seen) + 1)
	after := keyNode{exists: !o.removes(), value: o.value, index: index}
	s.seen = append(s.seen, sighting{action: actions[o.kind], key: o.key, now: after, prev: now, at: time.Time{}.Add(s.now)})
	if after.exists {
		s.nodes[o.key] = after
	} else {
		delete(s.nodes, o.key)
	}
	return keyOutcome{kind: "done", index: index, seen: now}
}

// judge returns the errors that the checks find.
func (s *run) judge() complaints {
	var found complaints
	settled := settle(&found, time.Time{}, s.history, s.seen)
	judgeCauses(&found, settled, s.seen)
	judgeChain(&found, s.seen, s.nodes)
	if !porcupine.CheckOperations(keyModel, settled) {
		found.Errorf("no single machine could have answered like this:\n%s", transcript(settled))
	}
	return found
}

func TestTheJudgesAcceptWhatASingleMachineAnswers(t *testing.T) {
	for seed := range uint64(3000) {
		if s := simulate(rand.New(rand.NewPCG(seed, 0))); len(s.judge()) > 0 {
			t.Fatalf("seed %d: %s\nclients were told\n%s", seed, s.judge(), transcript(s.history))
		}
	}
}

// serverFaults lists errors that the checks must find. Each function adds one to a run, or
// returns false if that is impossible in this run.
var serverFaults = []struct {
	name   string
	inject func(s *run) bool
}{
	{"a stale read", func(s *run) bool {
		return s.eachOverwrite(func(overwrite, other *porcupine.Operation) bool {
			if other.Input.(keyOp).kind != "get" || other.Call <= overwrite.Return {
				return false
			}
			other.Output = keyOutcome{kind: "done", seen: overwrite.Output.(keyOutcome).seen}
			return true
		})
	}},
	{"an event before the write was called", func(s *run) bool {
		return s.eachOverwrite(func(overwrite, other *porcupine.Operation) bool {
			if other.Output.(keyOutcome).index != overwrite.Output.(keyOutcome).seen.index {
				return false
			}
			other.Call, other.Return = overwrite.Return+1, overwrite.Return+2
			return true
		})
	}},
	{"a write that is lost at the end", func(s *run) bool {
		last := &s.history[len(s.history)-1]
		last.Output = keyOutcome{kind: "missing"}
		return len(s.nodes) > 0
	}},
	{"a write without an event", func(s *run) bool {
		return s.eachOverwrite(func(overwrite, _ *porcupine.Operation) bool {
			at := int(overwrite.Output.(keyOutcome).index) - 1
			s.seen = slices.Delete(s.seen, at, at+1)
			return true
		})
	}},
	{"a write that is executed twice", func(s *run) bool {
		return s.eachOverwrite(func(overwrite, _ *porcupine.Operation) bool {
			o := overwrite.Input.(keyOp)
			return o.kind == "set" && s.perform(o).kind == "done"
		})
	}},
}

// eachOverwrite calls f for each acknowledged change of an existing key, with each operation on
// the same key. It stops when f returns true, and reports whether it did.
func (s *run) eachOverwrite(f func(overwrite, other *porcupine.Operation) bool) bool {
	for i := range s.history {
		overwrite := &s.history[i]
		if out := overwrite.Output.(keyOutcome); out.index == 0 || !out.seen.exists {
			continue
		}
		for j := range s.history {
			if other := &s.history[j]; other.Input.(keyOp).key == overwrite.Input.(keyOp).key && f(overwrite, other) {
				return true
			}
		}
	}
	return false
}

func TestTheJudgesRejectWhatNoSingleMachineAnswers(t *testing.T) {
	for _, fault := range serverFaults {
		injected := 0
		for seed := range uint64(300) {
			s := simulate(rand.New(rand.NewPCG(seed, 0)))
			if !fault.inject(s) {
				continue
			}
			injected++
			if len(s.judge()) == 0 {
				t.Errorf("%s passes with seed %d:\n%s", fault.name, seed, transcript(s.history))
				break
			}
		}
		if injected < 100 {
			t.Errorf("%s was injected %d times in 300 runs", fault.name, injected)
		}
	}
}
