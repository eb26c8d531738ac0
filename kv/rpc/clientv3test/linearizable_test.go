package clientv3test

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// An access reads a key, and writes it if it has the expected value. All values are unique.
type access struct {
	key, expect, write string
	found              string
}

var register = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, _ any) (bool, any) {
		a := input.(access)
		if a.write != "" && a.found == a.expect {
			return state == a.found, a.write
		}
		return state == a.found, state
	},
}

func TestFaultsLoseNoWriteNoEventAndNoLease(t *testing.T) {
	nodes, c := startCluster(t, "strake", 3)
	ctx, start := t.Context(), time.Now()
	keys := []string{"k0", "k1", "k2"}
	for _, key := range keys {
		must(c.Put(ctx, key, ""))
	}
	working, stop := context.WithCancel(ctx)
	defer stop()
	var workers sync.WaitGroup
	var mu sync.Mutex
	var known, unknown []porcupine.Operation
	var watches []clientv3.WatchChan
	for i, n := range slices.Concat(nodes, nodes) {
		c, r := n.connect(), rand.New(rand.NewPCG(uint64(i), 0))
		watches = append(watches, c.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(2)))
		workers.Go(func() {
			last := map[string]string{}
			for step := 0; working.Err() == nil; step++ {
				a := access{key: keys[r.IntN(len(keys))]}
				ops := []clientv3.Op{clientv3.OpGet(a.key)}
				if a.expect = last[a.key]; r.IntN(2) == 0 {
					a.write = fmt.Sprint(i, "-", step)
					ops = append(ops, clientv3.OpPut(a.key, a.write))
				}
				limited, cancel := context.WithTimeout(ctx, time.Second)
				op := porcupine.Operation{ClientId: i, Call: int64(time.Since(start))}
				resp, err := c.Txn(limited).If(clientv3.Compare(clientv3.Value(a.key), "=", a.expect)).Then(ops...).Else(ops[0]).Commit()
				cancel()
				mu.Lock()
				if op.Return = int64(time.Since(start)); err == nil {
					a.found = string(resp.Responses[0].GetResponseRange().Kvs[0].Value)
					op.Input, last[a.key] = a, a.found
					known = append(known, op)
				} else if a.write != "" {
					a.found = a.expect
					op.Input, op.Return = a, math.MaxInt64
					unknown = append(unknown, op)
				}
				mu.Unlock()
				time.Sleep(2 * time.Millisecond) // keeps the history small
			}
		})
	}
	workers.Go(func() { holdLeases(working, t, c) })

	r := rand.New(rand.NewPCG(7, 0))
	for round := range 6 {
		victim := leaderOf(t, c, nodes)
		must(0, nodes[r.IntN(len(nodes))].process.Process.Signal(syscall.SIGUSR1))
		others := slices.DeleteFunc(slices.Clone(nodes), func(n *node) bool { return n == victim })
		if round%2 == 0 {
			victim.kill()
		} else {
			victim.cut(others...)
			others[0].cut(victim)
			others[1].cut(victim)
		}
		majority := connect(t, clientv3.Config{}, others...)
		for range 50 {
			await(t, "a write to the majority", func(ctx context.Context) error {
				_, err := majority.Put(ctx, "progress", "")
				return err
			})
		}
		for _, n := range nodes {
			n.cut()
		}
		if round%2 == 0 {
			victim.start()
		}
		victim.connect()
	}
	stop()
	workers.Wait()

	// Each revision has one event here. So a watch must see each revision once.
	end, written := must(c.Put(ctx, "end", "")).Header.Revision, map[string]int{}
	for _, watch := range watches {
		for next := int64(2); next <= end; {
			resp, open := <-watch
			if !open || resp.Err() != nil {
				t.Fatalf("a watch has ended before revision %d: %v", next, resp.Err())
			}
			for _, e := range resp.Events {
				if next++; e.Kv.ModRevision != next-1 {
					t.Fatalf("a watch gets revision %d, want %d", e.Kv.ModRevision, next-1)
				}
				written[string(e.Kv.Value)]++
			}
		}
	}
	// The events show which of the writes without an answer have happened.
	unknown = slices.DeleteFunc(unknown, func(op porcupine.Operation) bool { return written[op.Input.(access).write] == 0 })
	byKey := map[string][]porcupine.Operation{}
	for _, op := range slices.Concat(known, unknown) {
		a := op.Input.(access)
		if byKey[a.key] = append(byKey[a.key], op); a.write != "" && a.found == a.expect && written[a.write] != len(watches) {
			t.Errorf("%d watches have seen the write %+v %d times", len(watches), a, written[a.write])
		}
	}
	for _, key := range keys {
		if ops := byKey[key]; len(ops) < 100 || !porcupine.CheckOperations(register, ops) {
			t.Errorf("the %d operations on %s are too few, or not linearizable", len(ops), key)
		}
	}
}

// holdLeases checks that the key of a lease exists for the TTL after each successful renewal.
func holdLeases(ctx context.Context, t *testing.T, c *clientv3.Client) {
	const ttl = 3 * time.Second
	for ctx.Err() == nil {
		renewed := time.Now()
		l, err := c.Grant(ctx, int64(ttl/time.Second))
		if err == nil {
			_, err = c.Put(ctx, "leased", "", clientv3.WithLease(l.ID))
		}
		for held := err == nil; held && ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			limited, cancel := context.WithTimeout(ctx, time.Second)
			if resp, err := c.Get(limited, "leased"); err == nil && resp.Count == 0 {
				if held = false; time.Since(renewed) < ttl {
					t.Errorf("the key of a lease is gone %v after a renewal", time.Since(renewed))
				}
			}
			if now := time.Now(); now.Sub(renewed) > ttl/2 {
				if _, err := c.KeepAliveOnce(limited, l.ID); err == nil {
					renewed = now
				}
			}
			cancel()
		}
	}
}
