//go:build linux

package store_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

// op is one operation on one register.
type op struct {
	kind       string // "get", "set", "cas" or "add"
	name       string
	value, old int64
}

// outcome is the response that a client received.
type outcome struct {
	kind       string // "done", "refused" (by cas), "lost" (certainly not executed) or "unknown"
	old, value int64  // values of the register before and after; a get sets only value
}

func (o op) String() string {
	return fmt.Sprintf("%s %.8s %d (old %d)", o.kind, o.name, o.value, o.old)
}

func (o outcome) String() string { return fmt.Sprintf("%s %d (old %d)", o.kind, o.value, o.old) }

// perform sends an operation to a member.
func (c *cluster) perform(ctx context.Context, m *machine, o op) (outcome, error) {
	path, method := "/registers/"+o.name, http.MethodPut
	switch o.kind {
	case "get":
		method = http.MethodGet
	case "set":
		path += fmt.Sprintf("?value=%d", o.value)
	case "cas":
		path += fmt.Sprintf("?value=%d&old=%d", o.value, o.old)
	case "add":
		method = http.MethodPost
		path += fmt.Sprintf("?add=%d", o.value)
	}
	var answer struct{ Old, Value int64 }
	status, err := c.request(ctx, m, method, path, &answer)
	out := outcome{kind: "done", old: answer.Old, value: answer.Value}
	switch {
	case status == http.StatusConflict && err == nil:
		out.kind = "refused"
	case err == nil:
	case o.kind == "get", status == http.StatusServiceUnavailable, isDial(err):
		out.kind = "lost"
	case status == 0, status == http.StatusGatewayTimeout:
		out.kind = "unknown"
	default:
		return out, err // a response that no member should send
	}
	return out, nil
}

// isDial reports whether a request failed before the connection was established.
func isDial(err error) bool {
	oe, ok := errors.AsType[*net.OpError](err)
	return ok && oe.Op == "dial"
}

// register is the sequential specification of a register, for the linearizability check.
var register = porcupine.Model{
	Partition: func(history []porcupine.Operation) [][]porcupine.Operation {
		byName := make(map[string][]porcupine.Operation)
		for _, o := range history {
			name := o.Input.(op).name
			byName[name] = append(byName[name], o)
		}
		return slices.Collect(maps.Values(byName))
	},
	Init: func() any { return int64(0) },
	Step: func(state, input, output any) (bool, any) {
		now, o, out := state.(int64), input.(op), output.(outcome)
		after := o.value
		if o.kind == "add" {
			after += now
		}
		switch {
		case o.kind == "get":
			return out.value == now, now
		case o.kind == "cas" && out.kind == "refused":
			return out.old == now && now != o.old, now
		case o.kind == "cas" && now != o.old:
			return out.kind == "unknown", now
		case out.kind == "unknown":
			return true, after
		default:
			return out.old == now && out.value == after, after
		}
	},
	DescribeOperation: func(input, output any) string {
		return fmt.Sprintf("%v -> %v", input, output)
	},
}

// load sends operations through all members and records the history.
type load struct {
	c       *cluster
	members []*machine // members that receive requests, running or not
	start   time.Time
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	acked   chan *machine // members that have acknowledged a write
	epoch   atomic.Int64  // part of the register names; limits the history of each register

	mu      sync.Mutex
	history []porcupine.Operation
	unknown int
	strange []error // errors that must not happen
}

// workload runs clients that read and write registers.
type workload struct{ load }

const (
	clients   = 6
	registers = 12
	// Some clients have a short timeout, so operations at a member without a quorum end as
	// unknown. The others wait for the response of the member, to see how it handles a change of
	// leader.
	shortTimeout = time.Second
	longTimeout  = 10 * time.Second
	// pause is the time between two operations of a client. It leaves CPU time to the members.
	pause = 3 * time.Millisecond
	// tally is a register to which all clients only add 1.
	tally = "tally"
)

func (c *cluster) startWorkload(members ...*machine) *workload {
	w := &workload{}
	ctx := w.begin(c, members)
	for id := range clients {
		w.wg.Go(func() { w.client(ctx, id) })
	}
	return w
}

// begin prepares the load and returns the context of its clients.
func (w *load) begin(c *cluster, members []*machine) context.Context {
	ctx, cancel := context.WithCancel(c.t.Context())
	w.c, w.members, w.start, w.cancel, w.acked = c, members, time.Now(), cancel, make(chan *machine)
	c.t.Cleanup(func() { // runs before the members end, even if the test fails
		w.stop()
		w.reportStrange()
		if c.t.Failed() {
			c.keep("history.txt", transcript(w.history))
		}
	})
	return ctx
}

// stop ends the clients.
func (w *load) stop() {
	w.cancel()
	w.wg.Wait()
}

func (w *workload) client(ctx context.Context, id int) {
	r := rand.New(rand.NewPCG(*seed, uint64(id)))
	timeout := shortTimeout
	if id >= clients/2 {
		timeout = longTimeout
	}
	for n := 0; ctx.Err() == nil; n++ {
		m := w.pick(r, id)
		out := w.do(id, m, w.choose(r, id, n), timeout)
		if out.kind == "done" && out.old != out.value {
			w.ack(m)
		}
		time.Sleep(pause)
	}
}

// pick selects the member for the next request. Each client mostly uses the same one, so a member
// with a fault blocks only its own clients.
func (w *load) pick(r *rand.Rand, id int) *machine {
	if r.IntN(10) == 0 {
		return w.members[r.IntN(len(w.members))]
	}
	return w.members[id%len(w.members)]
}

// ack reports to progress that a member has acknowledged a write.
func (w *load) ack(m *machine) {
	select {
	case w.acked <- m:
	default:
	}
}

// choose selects a random operation. Each written value is unique.
func (w *workload) choose(r *rand.Rand, id, n int) op {
	o := op{name: registerName(w.epoch.Load(), r.IntN(registers)), value: int64(n*clients + id + 1)}
	switch k := r.IntN(10); {
	case k < 3:
		o.kind = "get"
	case k < 5:
		o.kind = "set"
	case k < 7:
		o.kind, o.old = "cas", w.lastSeen(o.name)
	default:
		o.kind, o.name, o.value = "add", tally, 1
	}
	return o
}

// registerName returns the name of a register. The name is long, so that the log soon exceeds
// what members keep.
func registerName(epoch int64, n int) string {
	return fmt.Sprintf("r%d-%d-%s", epoch, n, strings.Repeat("x", 2000))
}

// lastSeen returns the last known value of a register.
func (w *workload) lastSeen(name string) int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, h := range slices.Backward(w.history[max(0, len(w.history)-200):]) {
		if h.Input.(op).name == name && h.Output.(outcome).kind != "unknown" {
			return h.Output.(outcome).value
		}
	}
	return 0
}

// do performs an operation and records it.
func (w *workload) do(client int, m *machine, o op, timeout time.Duration) outcome {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	call := time.Now()
	out, err := w.c.perform(ctx, m, o)
	w.record(client, call, o, out, out.kind, err)
	return out
}

// record adds an operation that ends now to the history.
func (w *load) record(client int, call time.Time, input, output any, kind string, err error) {
	ret := time.Since(w.start).Nanoseconds()
	w.mu.Lock()
	defer w.mu.Unlock()
	if err != nil {
		w.strange = append(w.strange, err)
		return
	}
	switch kind {
	case "lost":
		return
	case "unknown":
		ret = math.MaxInt64
		w.unknown++
	}
	w.history = append(w.history, porcupine.Operation{
		ClientId: client, Input: input, Call: call.Sub(w.start).Nanoseconds(), Output: output, Return: ret,
	})
}

// progress waits until the given members have acknowledged n more writes.
func (w *load) progress(n int, members ...*machine) {
	w.c.t.Helper()
	deadline := time.After(patience)
	for n > 0 {
		select {
		case m := <-w.acked:
			if slices.Contains(members, m) {
				n--
			}
		case <-deadline:
			w.c.t.Fatalf("%d more writes through %d members are not acknowledged", n, len(members))
		}
	}
}

// check stops the clients, waits until all members agree, and checks the history.
func (w *workload) check() {
	t := w.c.t
	t.Helper()
	w.stop()
	w.finalReads()
	w.checkTally()
	w.judge(register, w.registers())
}

// reportStrange reports the responses that no member should send.
func (w *load) reportStrange() {
	w.c.t.Helper()
	for i, err := range w.strange {
		if i < 3 {
			w.c.t.Errorf("strange answer: %v", err)
		}
	}
}

// judge checks a history against a model. If the check fails, it logs the operations on the
// affected keys.
func (w *load) judge(model porcupine.Model, history []porcupine.Operation) {
	t := w.c.t
	t.Helper()
	took := time.Now()
	for _, part := range model.Partition(history) {
		result, info := porcupine.CheckOperationsVerbose(model, part, patience)
		if result == porcupine.Ok {
			continue
		}
		path := filepath.Join(w.c.keepDir(), "illegal.html")
		if err := porcupine.VisualizePath(model, info, path); err != nil {
			t.Error(err)
		}
		t.Errorf("no single machine could have answered like this (%s, drawn in %s):\n%s", result, path, transcript(part))
	}
	t.Logf("%d operations, %d of unknown outcome, judged in %s", len(w.history), w.unknown, time.Since(took))
}

// transcript lists operations in the order in which clients sent them.
func transcript(history []porcupine.Operation) string {
	var b strings.Builder
	seconds := func(ns int64) string {
		if ns == math.MaxInt64 {
			return "never"
		}
		return fmt.Sprintf("%.6f", time.Duration(ns).Seconds())
	}
	b.WriteString("    called  answered client operation\n")
	for _, h := range slices.SortedFunc(slices.Values(history), func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) }) {
		fmt.Fprintf(&b, "%10s %10s %2d %v -> %v\n", seconds(h.Call), seconds(h.Return), h.ClientId, h.Input, h.Output)
	}
	return b.String()
}

// finalReads reads all registers from each member until all return the same values at the same
// index. It adds these reads to the history.
func (w *workload) finalReads() {
	t := w.c.t
	t.Helper()
	type dump struct {
		Index     uint64
		Registers map[string]int64
	}
	var agreed dump
	var call, ret int64
	w.c.retry(func() error {
		call = time.Since(w.start).Nanoseconds()
		for i, m := range w.members {
			var d dump
			w.c.must(m, "GET", "/registers", &d)
			if i == 0 {
				agreed = d
				continue
			}
			if d.Index != agreed.Index {
				return fmt.Errorf("%s is at index %d, %s at %d", m.name, d.Index, w.members[0].name, agreed.Index)
			}
			if !maps.Equal(d.Registers, agreed.Registers) {
				t.Fatalf("at index %d %s holds\n%v\n%s holds\n%v", d.Index, m.name, d.Registers, w.members[0].name, agreed.Registers)
			}
		}
		ret = time.Since(w.start).Nanoseconds()
		return nil
	})
	names := map[string]bool{}
	for _, h := range w.history {
		names[h.Input.(op).name] = true
	}
	for name := range names {
		w.history = append(w.history, porcupine.Operation{
			ClientId: clients, Input: op{kind: "get", name: name}, Call: call,
			Output: outcome{kind: "done", value: agreed.Registers[name]}, Return: ret,
		})
	}
}

// registers returns the history without the tally.
func (w *workload) registers() []porcupine.Operation {
	var ops []porcupine.Operation
	for _, h := range w.history {
		if h.Input.(op).name != tally {
			ops = append(ops, h)
		}
	}
	return ops
}

// checkTally checks the register to which all clients add 1. Acknowledged additions must return
// different sums, which increase over time. The last sum may be higher than the number of
// acknowledged additions, but only by the additions with unknown outcome.
func (w *workload) checkTally() {
	t := w.c.t
	t.Helper()
	var adds []porcupine.Operation
	var unknown, final int64
	for _, h := range w.history {
		switch o, out := h.Input.(op), h.Output.(outcome); {
		case o.name != tally:
		case o.kind == "get":
			final = out.value
		case out.kind == "unknown":
			unknown++
		default:
			adds = append(adds, h)
		}
	}
	sum := func(h porcupine.Operation) int64 { return h.Output.(outcome).value }
	slices.SortFunc(adds, func(a, b porcupine.Operation) int { return int(sum(a) - sum(b)) })
	var latestCall int64
	for i, h := range adds {
		if i > 0 && sum(h) == sum(adds[i-1]) {
			t.Errorf("the sum %d was told twice", sum(h))
		}
		if h.Return < latestCall {
			t.Errorf("the sum %d was told before an addition began that came to less", sum(h))
		}
		latestCall = max(latestCall, h.Call)
	}
	if acked := int64(len(adds)); final < acked || final > acked+unknown {
		t.Errorf("the sum is %d after %d additions and %d of unknown outcome", final, acked, unknown)
	}
}

func TestTheJudgesSeeWhatIsWrong(t *testing.T) {
	set := porcupine.Operation{Input: op{kind: "set", name: "x", value: 1}, Call: 1, Output: outcome{"done", 0, 1}, Return: 2}
	stale := porcupine.Operation{Input: op{kind: "get", name: "x"}, Call: 3, Output: outcome{kind: "done"}, Return: 4}
	if porcupine.CheckOperations(register, []porcupine.Operation{set, stale}) {
		t.Error("a history with a stale read passes")
	}
	set.Output, set.Return = outcome{kind: "unknown"}, math.MaxInt64
	if !porcupine.CheckOperations(register, []porcupine.Operation{set, stale}) {
		t.Error("a history that lacks a write of unknown outcome does not pass")
	}
}
