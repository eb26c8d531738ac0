//go:build linux

package store_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/strakeproject/strake/kv"
)

// keyWorkload runs clients that write keys and watchers that receive the changes:
//
//	keysRoot/eN/...    random operations; the history must be linearizable
//	keysRoot/bell      only set; has its own watchers
//	keysRoot/ttl/...   keys with a TTL; must not expire early
//
// All watchers must receive the same events in the same order, without gaps or duplicates.
type keyWorkload struct {
	load
	padding  string // part of each value
	expiring expiring

	watchers []*watcher
	watching sync.WaitGroup
	unwatch  func() // ends the watchers; called after the clients have ended
}

const (
	keysRoot = "/lab"
	keys     = 6
	// bell is a key that is never deleted.
	bell = keysRoot + "/bell"
	// end is the last key that the test writes.
	end = keysRoot + "/end"
)

// startKeys starts clients and watchers. Each value contains the given number of padding bytes.
// The cluster must be empty.
func (c *cluster) startKeys(padding int) *keyWorkload {
	c.t.Helper()
	w := &keyWorkload{padding: strings.Repeat("x", padding)}
	var from uint64
	c.retry(func() error {
		for _, m := range c.machines {
			ctx, cancel := context.WithTimeout(c.t.Context(), longTimeout)
			defer cancel()
			ev, err := c.store(m).Get(ctx, "/", kv.GetOptions{Quorum: true})
			if err != nil {
				return err
			}
			from = ev.Index + 1
		}
		return nil
	})
	ctx := w.begin(c, c.machines)
	c.t.Cleanup(w.keepChanges)
	w.startWatchers(from)
	for id := range clients {
		w.wg.Go(func() { w.client(ctx, id) })
	}
	for _, m := range w.members {
		w.wg.Go(func() { w.readWithoutQuorum(ctx, m) })
	}
	for id := range expiringClients {
		w.wg.Go(func() { w.writeExpiring(ctx, id) })
	}
	return w
}

// keepChanges writes the events of a watcher to a file if the test has failed.
func (w *keyWorkload) keepChanges() {
	if !w.c.t.Failed() {
		return
	}
	var b strings.Builder
	for i := range w.watchers[0].seen {
		fmt.Fprintln(&b, &w.watchers[0].seen[i])
	}
	w.c.keep("changes.txt", b.String())
}

func (w *keyWorkload) client(ctx context.Context, id int) {
	r := rand.New(rand.NewPCG(*seed, uint64(id)))
	timeout := shortTimeout
	if id >= clients/2 {
		timeout *= 3
	}
	stores := w.stores()
	for n := 0; ctx.Err() == nil; n++ {
		m := w.pick(r, id)
		switch out := w.do(id, stores[m], w.choose(r, id, n), timeout); {
		case out.kind == "lost" || out.kind == "unknown":
			time.Sleep(20 * pause) // the member needs time to recover
		case out.index > 0:
			w.ack(m)
		}
		time.Sleep(pause)
	}
}

// stores returns a client for each member.
func (w *keyWorkload) stores() map[*machine]kv.Store {
	stores := make(map[*machine]kv.Store)
	for _, m := range w.members {
		stores[m] = w.c.store(m)
	}
	return stores
}

// do performs an operation and records it.
func (w *keyWorkload) do(client int, s kv.Store, o keyOp, timeout time.Duration) keyOutcome {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	call := time.Now()
	out, err := o.perform(ctx, s)
	w.record(client, call, o, out, out.kind, err)
	return out
}

// noQuorum is the log message of a member that serves reads without a quorum after its start.
const noQuorum = "no quorum, the last writes"

// readWithoutQuorum repeats reads without a quorum at one member. The member must not return
// older data than before, even after a restart, unless it has logged noQuorum.
func (w *keyWorkload) readWithoutQuorum(ctx context.Context, m *machine) {
	s := w.c.store(m)
	var latest uint64
	for ctx.Err() == nil {
		ev, err := s.Get(ctx, bell, kv.GetOptions{})
		index := ev.Index
		if e, ok := errors.AsType[*kv.Error](err); ok && errors.Is(err, kv.ErrKeyNotFound) {
			index, err = e.Index, nil
		}
		if err == nil {
			if index < latest && !m.logsSoon(noQuorum) {
				w.odd(fmt.Errorf("%s showed its state at index %d after that at %d", m.name, index, latest))
			}
			latest = index
		}
		time.Sleep(5 * pause)
	}
}

// logsSoon reports whether the log has a text, or gets it within a second. An answer of the member can
// overtake an earlier line of its log, which comes through a pipe.
func (m *machine) logsSoon(text string) bool {
	for end := time.Now().Add(time.Second); m.logged(text) == 0 && time.Now().Before(end); {
		time.Sleep(pause)
	}
	return m.logged(text) > 0
}

// hasTTL reports whether the key has a TTL.
func hasTTL(key string) bool { return strings.HasPrefix(key, keysRoot+"/ttl/") }

// expiring contains the keys with a TTL.
type expiring struct {
	mu sync.Mutex
	// deadline is the earliest time at which a key may expire.
	deadline map[string]time.Time // guarded by mu
	died     atomic.Int64         // number of expired keys
}

const (
	expiringClients = 4
	lifetime        = time.Second
)

// live records the earliest time at which a key may expire.
func (m *expiring) live(key string, deadline time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.deadline == nil {
		m.deadline = make(map[string]time.Time)
	}
	m.deadline[key] = deadline
}

// writeExpiring repeatedly creates a key with a TTL, refreshes it up to twice, and waits until it
// expires. The TTL cannot begin before the request is sent.
func (w *keyWorkload) writeExpiring(ctx context.Context, id int) {
	r := rand.New(rand.NewPCG(*seed, uint64(clients+id)))
	stores := w.stores()
	for n := 0; ctx.Err() == nil; n++ {
		key := fmt.Sprintf("%s/ttl/%d-%d", keysRoot, id, n)
		extend := func(write func(context.Context, kv.Store) error) error {
			ctx, cancel := context.WithTimeout(ctx, shortTimeout)
			defer cancel()
			from := time.Now()
			err := write(ctx, stores[w.pick(r, id)])
			if err == nil {
				w.expiring.live(key, from.Add(lifetime))
			}
			return err
		}
		err := extend(func(ctx context.Context, s kv.Store) error {
			_, err := s.Set(ctx, key, "", kv.SetOptions{TTL: lifetime})
			return err
		})
		for range r.IntN(3) {
			time.Sleep(lifetime / 3)
			err = errors.Join(err, extend(func(ctx context.Context, s kv.Store) error {
				_, err := s.Update(ctx, key, "", kv.UpdateOptions{TTL: lifetime, Refresh: true})
				return err
			}))
		}
		if err == nil { // after an error the TTL is unknown
			w.awaitExpiry(ctx, func() kv.Store { return stores[w.pick(r, id)] }, key)
		}
	}
}

// awaitExpiry waits until a key has expired. It selects a member for each request, because some
// may be down.
func (w *keyWorkload) awaitExpiry(ctx context.Context, pick func() kv.Store, key string) {
	for ctx.Err() == nil {
		ctx, cancel := context.WithTimeout(ctx, shortTimeout)
		_, err := pick().Get(ctx, key, kv.GetOptions{Quorum: true})
		cancel()
		if errors.Is(err, kv.ErrKeyNotFound) {
			w.expiring.gone(w.c.t, key, time.Now())
			w.expiring.died.Add(1)
			return
		}
		time.Sleep(lifetime / 20)
	}
}

// awaitExpiries waits until n more keys have expired.
func (w *keyWorkload) awaitExpiries(n int64) {
	w.c.t.Helper()
	until := w.expiring.died.Load() + n
	w.c.retry(func() error {
		if died := w.expiring.died.Load(); died < until {
			return fmt.Errorf("%d keys have expired, want %d", died, until)
		}
		return nil
	})
}

// gone checks that a key did not expire early.
func (m *expiring) gone(t failer, key string, at time.Time) {
	t.Helper()
	m.mu.Lock()
	defer m.mu.Unlock()
	if early := m.deadline[key].Sub(at); early > 0 {
		t.Errorf("%s is gone %s before its time", key, early)
	}
}

// check stops the clients, waits until all members agree, and checks the history and the events.
func (w *keyWorkload) check() {
	t := w.c.t
	t.Helper()
	w.stop()
	// Operations with unknown outcome may still be executed between these steps.
	final := w.finalNodes()
	last := w.sendEnd()
	w.awaitWatchers(last)
	w.judge(keyModel, w.judgeWatchers(last, final))
}

// keySnapshot contains all keys at an index.
type keySnapshot struct {
	index uint64
	nodes map[string]keyNode
}

// sendEnd writes the last keys that the watchers wait for, and returns their indexes.
func (w *keyWorkload) sendEnd() map[string]uint64 {
	w.c.t.Helper()
	last := make(map[string]uint64)
	s := w.c.store(w.members...)
	for _, key := range []string{bell, end} {
		n := 0
		w.c.retry(func() error {
			n++
			out := w.do(clients, s, keyOp{kind: "set", key: key, value: fmt.Sprintf("last-%d", n)}, longTimeout)
			last[key] = out.index
			if out.kind != "done" {
				return fmt.Errorf("the last write to %s is %s", key, out.kind)
			}
			return nil
		})
	}
	return last
}

// finalNodes waits until all keys with a TTL have expired and all members have the same keys. It
// returns the keys and adds them to the history as reads.
func (w *keyWorkload) finalNodes() keySnapshot {
	w.c.t.Helper()
	nodes := make(map[string]keyNode)
	var index uint64
	var call time.Time
	w.c.retry(func() error {
		call = time.Now()
		ctx, cancel := context.WithTimeout(w.c.t.Context(), longTimeout)
		defer cancel()
		all, err := w.c.store(w.members...).Get(ctx, keysRoot, kv.GetOptions{Recursive: true, Sorted: true, Quorum: true})
		if err != nil {
			return err
		}
		for _, m := range w.members {
			own, err := w.c.store(m).Get(ctx, keysRoot, kv.GetOptions{Recursive: true, Sorted: true})
			if err != nil {
				return err
			}
			if own.Index != all.Index {
				return fmt.Errorf("%s is at index %d, another member at %d", m.name, own.Index, all.Index)
			}
			if got, want := fmt.Sprintf("%+v", own.Node), fmt.Sprintf("%+v", all.Node); got != want {
				w.c.t.Fatalf("at index %d %s holds\n%s\nanother member\n%s", own.Index, m.name, got, want)
			}
		}
		index = all.Index
		clear(nodes)
		collect(nodes, &all.Node)
		for key := range nodes {
			if hasTTL(key) {
				return fmt.Errorf("%s lives on", key)
			}
		}
		return nil
	})
	var names []string
	for _, h := range w.history {
		names = append(names, h.Input.(keyOp).key)
	}
	slices.Sort(names)
	for _, key := range slices.Compact(names) {
		out := keyOutcome{kind: "done", seen: nodes[key]}
		if !out.seen.exists {
			out.kind = "missing"
		}
		w.history = append(w.history, porcupine.Operation{
			ClientId: clients, Input: keyOp{kind: "get", key: key}, Output: out,
			Call: call.Sub(w.start).Nanoseconds(), Return: time.Since(w.start).Nanoseconds(),
		})
	}
	return keySnapshot{index, nodes}
}

// collect adds the files of a directory tree to a map.
func collect(into map[string]keyNode, n *kv.Node) {
	if !n.Dir {
		into[n.Key] = nodeOf(n)
	}
	for i := range n.Nodes {
		collect(into, &n.Nodes[i])
	}
}
