package tree_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/storetest"
	"github.com/strakeproject/strake/kv/internal/tree"
	"github.com/strakeproject/strake/raftstore"
)

var everything = flag.Bool("tree.everything", false, "run four times the random histories, and fail the disk at more points")

// seeds returns the number of random histories of a test.
func seeds(usual uint64) uint64 {
	if *everything {
		return 4 * usual
	}
	return usual
}

// A batch holds the arguments of one call of Apply.
type batch struct {
	cmds []raftstore.Command
	pos  raftstore.Position
}

// randomBatches returns n batches. The parameter most limits the number of commands in
// each. The same seed gives the same batches.
func randomBatches(seed uint64, n, most int) []batch {
	r := rand.New(rand.NewPCG(seed, 0))
	stamp := int64(1e18)
	batches := make([]batch, n)
	for i := range batches {
		b := batch{pos: raftstore.Position{Index: uint64(i + 1), Term: 1 + uint64(i/10), Membership: []byte{byte(i / 7)}}}
		for seq := range 1 + r.IntN(most) {
			stamp += int64(r.IntN(2000)) * int64(time.Millisecond)
			c := randomCommand(r)
			b.cmds = append(b.cmds, raftstore.Command{Index: b.pos.Index, Seq: seq, Stamp: stamp, Data: c.Encode()})
		}
		b.pos.Stamp = stamp
		batches[i] = b
	}
	return batches
}

func randomCommand(r *rand.Rand) tree.Command {
	key := "/"
	for range 1 + r.IntN(3) {
		key = kv.Join(key, string(rune('a'+r.IntN(4))))
	}
	c := tree.Command{Key: key, Value: fmt.Sprint(r.IntN(3)), Recursive: r.IntN(2) == 0, Dir: r.IntN(3) == 0}
	switch r.IntN(8) {
	case 0:
		return tree.Command{Op: tree.OpExpire, Max: 1 + r.IntN(3)}
	case 1:
		return tree.Command{Op: tree.OpPutMember, Member: kv.Member{ID: uint64(r.IntN(3)), Name: "m"}}
	case 2:
		c.Op = tree.OpDelete
	case 3:
		c.Op = tree.OpCreateInOrder
	case 4:
		c.Op, c.PrevValue = tree.OpCompareAndSwap, "1"
	default:
		c.Op = tree.OpSet
	}
	c.TTL = time.Duration(r.IntN(3)) * time.Second
	return c
}

func open(t *testing.T, cfg tree.Config, dir string) (*tree.Tree, raftstore.Position) {
	t.Helper()
	tr := tree.New(cfg)
	pos, err := tr.Open(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	return tr, pos
}

func apply(t *testing.T, tr *tree.Tree, b batch) [][]byte {
	t.Helper()
	res, err := tr.Apply(b.cmds, b.pos)
	if err != nil {
		t.Fatal(err)
	}
	if len(res) != len(b.cmds) {
		t.Fatalf("%d results for %d commands", len(res), len(b.cmds))
	}
	return res
}

func digest(t *testing.T, tr *tree.Tree) string {
	t.Helper()
	d, err := tr.Digest()
	if err != nil {
		t.Fatal(err)
	}
	return d
}

var little = tree.Limits{Events: 50, Bytes: 1 << 20}

func TestMembersAgreeWhateverTheBatching(t *testing.T) {
	batches := randomBatches(1, 400, 6)
	one, _ := open(t, tree.Config{InMemory: true}.WithLimits(little), "")
	other, _ := open(t, tree.Config{InMemory: true}.WithLimits(little), "")
	defer one.Close()
	defer other.Close()
	for i := 0; i < len(batches); i += 4 {
		var all batch
		var want [][]byte
		for _, b := range batches[i : i+4] {
			want = append(want, apply(t, one, b)...)
			all.cmds = append(all.cmds, b.cmds...)
			all.pos = b.pos
		}
		if got := apply(t, other, all); !reflect.DeepEqual(got, want) {
			t.Fatalf("results differ by batching at entry %d", all.pos.Index)
		}
	}
	if one.Index() != other.Index() {
		t.Errorf("index %d and %d", one.Index(), other.Index())
	}
	if a, b := digest(t, one), digest(t, other); a != b {
		t.Errorf("digest %s and %s", a, b)
	}
	for key := range 4 {
		key := "/" + string(rune('a'+key))
		a, aerr := one.Get(key, kv.GetOptions{Recursive: true})
		b, berr := other.Get(key, kv.GetOptions{Recursive: true})
		if !reflect.DeepEqual(a, b) || !reflect.DeepEqual(aerr, berr) {
			t.Errorf("%s: %+v, %v and %+v, %v", key, a, aerr, b, berr)
		}
	}
}

func TestAClosedTreeComesBackWhole(t *testing.T) {
	dir := t.TempDir()
	batches := randomBatches(2, 60, 5)
	tr, pos := open(t, tree.Config{}.WithLimits(little), dir)
	if !reflect.DeepEqual(pos, raftstore.Position{}) {
		t.Fatalf("a new tree is at %+v", pos)
	}
	for i, b := range batches {
		apply(t, tr, b)
		if i%20 != 19 {
			continue
		}
		want, index, floor := digest(t, tr), tr.Index(), tr.Floor()
		if err := tr.Close(); err != nil {
			t.Fatal(err)
		}
		tr, pos = open(t, tree.Config{}.WithLimits(little), dir)
		if !reflect.DeepEqual(pos, b.pos) {
			t.Errorf("reopened at %+v, want %+v", pos, b.pos)
		}
		if got := digest(t, tr); got != want || tr.Index() != index || tr.Floor() != floor {
			t.Errorf("reopened with digest %s index %d floor %d, want %s %d %d", got, tr.Index(), tr.Floor(), want, index, floor)
		}
	}
	if err := tr.Close(); err != nil {
		t.Error(err)
	}
}

func TestACrashLeavesAPrefix(t *testing.T) {
	t.Parallel()
	for seed := range seeds(5) {
		r := rand.New(rand.NewPCG(seed, 1))
		batches := randomBatches(seed, 80, 5)
		fs := vfs.NewCrashableMem()
		cfg := tree.Config{}.WithLimits(little)
		tr, _ := open(t, cfg.WithFS(fs), "state")
		digests := map[uint64]string{0: digest(t, tr)}
		durable := uint64(0)
		for next := 0; next < len(batches); {
			b := batches[next]
			apply(t, tr, b)
			next++
			d := digest(t, tr)
			if was, ok := digests[b.pos.Index]; ok && was != d {
				t.Fatalf("seed %d: applied again, entry %d leads to %s, not %s", seed, b.pos.Index, d, was)
			}
			digests[b.pos.Index] = d
			if r.IntN(10) == 0 {
				if err := tr.Flush(t.Context()); err != nil {
					t.Fatal(err)
				}
				durable = b.pos.Index
			}
			if r.IntN(15) != 0 {
				continue
			}
			crashed := fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: r.IntN(101), RNG: r})
			tr.Close()
			fs = crashed
			var pos raftstore.Position
			tr, pos = open(t, cfg.WithFS(fs), "state")
			if pos.Index < durable || pos.Index > b.pos.Index {
				t.Fatalf("seed %d: after a crash at entry %d with %d durable the tree is at %d", seed, b.pos.Index, durable, pos.Index)
			}
			if got, want := digest(t, tr), digests[pos.Index]; got != want && pos.Index > 0 {
				t.Fatalf("seed %d: after a crash the tree at entry %d is %s, not %s", seed, pos.Index, got, want)
			}
			next = int(pos.Index)
		}
		tr.Close()
	}
}

func TestNonsenseIsAResult(t *testing.T) {
	tr, _ := open(t, tree.Config{InMemory: true}, "")
	defer tr.Close()
	res := apply(t, tr, batch{
		cmds: []raftstore.Command{{Index: 1, Data: []byte("nonsense")}, {Index: 1, Seq: 1}},
		pos:  raftstore.Position{Index: 1},
	})
	for _, b := range res {
		if r, err := new(tree.Command).DecodeResult(b); err != nil || !errors.Is(r.Err, kv.ErrInternal) {
			t.Errorf("result %+v, %v, want an internal error", r, err)
		}
	}
	if tr.Index() != 0 {
		t.Errorf("nonsense took index %d", tr.Index())
	}
}

func TestMembersComeAndGoAndTakeAnIndex(t *testing.T) {
	tr, _ := open(t, tree.Config{InMemory: true}, "")
	defer tr.Close()
	want := []kv.Member{{ID: 1, Name: "a", ClientURLs: []string{"http://a"}}, {ID: 2, Name: "b"}}
	for i, c := range []tree.Command{
		{Op: tree.OpPutMember, Member: want[1]},
		{Op: tree.OpPutMember, Member: kv.Member{ID: 1, Name: "old"}},
		{Op: tree.OpPutMember, Member: want[0]},
		{Op: tree.OpPutMember, Member: kv.Member{ID: 3, Name: "c"}},
		{Op: tree.OpDropMember, Member: kv.Member{ID: 3}},
		{Op: tree.OpDropMember, Member: kv.Member{ID: 4}},
	} {
		pos := raftstore.Position{Index: uint64(i + 1)}
		apply(t, tr, batch{cmds: []raftstore.Command{{Index: pos.Index, Data: c.Encode()}}, pos: pos})
	}
	if got, err := tr.Members(); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("members %+v, %v, want %+v", got, err, want)
	}
	if tr.Index() != 6 {
		t.Errorf("index %d, want 6", tr.Index())
	}
}

func TestALargeDirectoryGoesInOneStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLocal(t)
		ctx := t.Context()
		for i := range 3000 {
			if _, err := l.Set(ctx, fmt.Sprintf("/d/%d/x", i), "v", kv.SetOptions{TTL: time.Hour}); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := l.Set(ctx, "/d0", "stays", kv.SetOptions{}); err != nil {
			t.Fatal(err)
		}
		ev, err := l.Delete(ctx, "/d", kv.DeleteOptions{Recursive: true})
		if err != nil || ev.Index != 3002 {
			t.Fatalf("delete: %+v, %v", ev, err)
		}
		if _, err := l.Set(ctx, "/d/7/x", "new", kv.SetOptions{}); err != nil {
			t.Fatal(err)
		}
		root, err := l.Get(ctx, "/", kv.GetOptions{Recursive: true})
		if err != nil || len(root.Node.Nodes) != 2 || len(root.Node.Nodes[0].Nodes) != 1 {
			t.Errorf("left: %+v, %v", root, err)
		}
		time.Sleep(2 * time.Hour) // the expiry table still has entries of removed nodes, which are now due
		if _, err := l.Get(ctx, "/d/7/x", kv.GetOptions{}); err != nil || l.Index() != 3003 {
			t.Errorf("index %d, %v, want 3003 and no error", l.Index(), err)
		}
	})
}

func TestAStoreOnDiskComesBack(t *testing.T) {
	dir := t.TempDir()
	for i := range uint64(3) {
		l, err := tree.OpenLocal(tree.LocalConfig{Dir: dir})
		if err != nil {
			t.Fatal(err)
		}
		ev, err := l.Set(t.Context(), "/k", fmt.Sprint(i), kv.SetOptions{})
		if err != nil || ev.Index != i+1 || (i > 0) != (ev.PrevNode != nil) {
			t.Errorf("open %d: %+v, %v", i, ev, err)
		}
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestWaitDueSleepsUntilTheEarliestExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, _ := open(t, tree.Config{InMemory: true}, "")
		start := time.Now()
		var mu sync.Mutex // only one goroutine may call Apply at a time
		index := uint64(0)
		do := func(c tree.Command) {
			mu.Lock()
			defer mu.Unlock()
			index++
			pos := raftstore.Position{Index: index}
			apply(t, tr, batch{cmds: []raftstore.Command{{Index: index, Stamp: time.Now().UnixNano(), Data: c.Encode()}}, pos: pos})
		}
		due := make(chan time.Time)
		go func() {
			defer close(due)
			for {
				err := tr.WaitDue(context.Background(), func() int64 { return time.Now().UnixNano() })
				if err != nil {
					if !errors.Is(err, tree.ErrClosed) {
						t.Error(err)
					}
					return
				}
				do(tree.Command{Op: tree.OpExpire, Max: 10})
				due <- time.Now()
			}
		}()
		synctest.Wait()
		do(tree.Command{Op: tree.OpSet, Key: "/late", TTL: time.Hour})
		synctest.Wait()
		do(tree.Command{Op: tree.OpSet, Key: "/early", TTL: time.Second})
		synctest.Wait()
		do(tree.Command{Op: tree.OpSet, Key: "/early", TTL: 3 * time.Second})
		for _, want := range []time.Duration{3 * time.Second, time.Hour} {
			if got := (<-due).Sub(start); got != want {
				t.Errorf("due after %v, want %v", got, want)
			}
		}
		if err := tr.Close(); err != nil {
			t.Error(err)
		}
		<-due
	})
}

func newLocal(t *testing.T) *tree.Local {
	t.Helper()
	l, err := tree.NewLocal()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

// TestLocalIsAStore also runs with a ring so small that watches usually read the
// changelog.
func TestLocalIsAStore(t *testing.T) {
	t.Parallel()
	for _, ring := range []int{0, 8} {
		t.Run(fmt.Sprintf("ring of %d", ring), func(t *testing.T) {
			storetest.Run(t, func(t *testing.T, historyEvents int) storetest.Store {
				cfg := tree.Config{InMemory: true}.WithLimits(tree.Limits{Events: uint64(historyEvents), RingEvents: ring})
				l, err := tree.OpenLocalTree("", cfg)
				if err != nil {
					t.Fatal(err)
				}
				return l
			})
		})
	}
}

// TestTheRecordCacheChangesNothing applies the same commands to trees with a large, a small
// and an almost empty cache. With an almost empty cache each txn must read its own batch.
func TestTheRecordCacheChangesNothing(t *testing.T) {
	t.Parallel()
	for seed := range seeds(2) {
		batches := randomBatches(seed, 200, 30)
		for _, maxPointDeletes := range []int{0, 2} {
			cfg := tree.Config{InMemory: true}.WithLimits(little).WithMaxPointDeletes(maxPointDeletes)
			plenty, _ := open(t, cfg, "")
			cfg.RecordBytes = 1
			none, _ := open(t, cfg, "")
			cfg.RecordBytes = 2000 // about the records of one batch
			some, _ := open(t, cfg, "")
			for _, b := range batches {
				want := apply(t, plenty, b)
				for name, tr := range map[string]*tree.Tree{"none": none, "some": some} {
					if got := apply(t, tr, b); !reflect.DeepEqual(got, want) {
						t.Fatalf("seed %d, %s: results of entry %d differ", seed, name, b.pos.Index)
					}
				}
			}
			want := digest(t, plenty)
			for name, tr := range map[string]*tree.Tree{"none": none, "some": some} {
				if got := digest(t, tr); got != want {
					t.Errorf("seed %d, %s: digest %s, want %s", seed, name, got, want)
				}
				if got := tr.Cached(); got > max(cfg.RecordBytes, 2000) {
					t.Errorf("seed %d, %s: %d bytes in the cache", seed, name, got)
				}
				tr.Close()
			}
			plenty.Close()
		}
	}
}

// clockedTree applies commands at times that the test chooses.
type clockedTree struct {
	*tree.Tree
	t     *testing.T
	index uint64
	stamp time.Time // the cluster's clock
	wall  time.Time // the leader's wall clock
}

func (c *clockedTree) do(cmd tree.Command) {
	c.t.Helper()
	c.index++
	apply(c.t, c.Tree, batch{
		pos:  raftstore.Position{Index: c.index, Stamp: c.stamp.UnixNano(), Wall: c.wall.UnixNano()},
		cmds: []raftstore.Command{{Index: c.index, Stamp: c.stamp.UnixNano(), Wall: c.wall.UnixNano(), Data: cmd.Encode()}},
	})
}

func (c *clockedTree) pass(d time.Duration) {
	c.stamp, c.wall = c.stamp.Add(d), c.wall.Add(d)
}

func (c *clockedTree) expiration(key string) time.Time {
	c.t.Helper()
	ev, err := c.Get(key, kv.GetOptions{})
	if err != nil {
		c.t.Fatal(err)
	}
	listed, err := c.Get("/", kv.GetOptions{})
	if err != nil {
		c.t.Fatal(err)
	}
	if got := listed.Node.Nodes[0].Expiration; !got.Equal(ev.Node.Expiration) {
		c.t.Errorf("%s expires %v, in the listing %v", key, ev.Node.Expiration, got)
	}
	return ev.Node.Expiration
}

// The leader's wall clock is twelve years ahead. Clients then see wrong expiration times,
// but nodes expire on time.
func TestNodesExpireInTimeWhateverTheWallClockShows(t *testing.T) {
	tr, _ := open(t, tree.Config{InMemory: true}, "")
	defer tr.Close()
	start := time.Date(2026, 12, 17, 12, 0, 0, 0, time.UTC)
	c := &clockedTree{Tree: tr, t: t, stamp: start, wall: start}
	expire := tree.Command{Op: tree.OpExpire, Max: 10}

	wrong := start.AddDate(12, 0, 0)
	c.wall = wrong
	c.do(tree.Command{Op: tree.OpSet, Key: "/k", Value: "v", TTL: 30 * time.Second})
	if got, want := c.expiration("/k"), wrong.Add(30*time.Second); !got.Equal(want) {
		t.Errorf("expires %v, want %v by the wall clock of that time", got, want)
	}

	c.wall = start
	c.pass(29 * time.Second)
	c.do(expire)
	if got, want := c.expiration("/k"), start.Add(30*time.Second); !got.Equal(want) {
		t.Errorf("after the clock was set right it expires %v, want %v", got, want)
	}

	c.pass(time.Second)
	c.do(expire)
	if _, err := c.Get("/k", kv.GetOptions{}); !errors.Is(err, kv.ErrKeyNotFound) {
		t.Errorf("after 30 s: %v, want the key gone", err)
	}
}

// If the clocks of members differ a little, a new leader does not change the expiration
// times that clients see.
func TestExpirationsStandStillWhileClocksNearlyAgree(t *testing.T) {
	tr, _ := open(t, tree.Config{InMemory: true}, "")
	defer tr.Close()
	start := time.Date(2026, 12, 17, 12, 0, 0, 0, time.UTC)
	c := &clockedTree{Tree: tr, t: t, stamp: start, wall: start}
	c.do(tree.Command{Op: tree.OpSet, Key: "/k", TTL: time.Minute})
	before := c.expiration("/k")
	c.wall = c.wall.Add(900 * time.Millisecond)
	c.do(tree.Command{Op: tree.OpSet, Key: "/other"})
	if got := c.expiration("/k"); !got.Equal(before) {
		t.Errorf("expires %v, %v before another leader wrote", got, before)
	}
}

// The removal of a directory leaves entries of its nodes in the expiry table. Such an
// entry must not remove a new node with the same key.
func TestAnExpiryThatWasLeftBehindTakesNothing(t *testing.T) {
	tr, _ := open(t, tree.Config{InMemory: true}.WithMaxPointDeletes(1), "")
	defer tr.Close()
	start := time.Date(2026, 12, 17, 12, 0, 0, 0, time.UTC)
	c := &clockedTree{Tree: tr, t: t, stamp: start, wall: start}
	c.do(tree.Command{Op: tree.OpSet, Key: "/dir/k", TTL: time.Second})
	c.do(tree.Command{Op: tree.OpSet, Key: "/dir/other"})
	c.do(tree.Command{Op: tree.OpDelete, Key: "/dir", Recursive: true})
	c.do(tree.Command{Op: tree.OpSet, Key: "/dir/k", TTL: time.Hour})
	c.pass(time.Minute)
	c.do(tree.Command{Op: tree.OpExpire, Max: 10})
	if _, err := c.Get("/dir/k", kv.GetOptions{}); err != nil {
		t.Errorf("a minute into its hour: %v", err)
	}
}

func TestTheCommandsOfALaterVersionHaveNoLevel(t *testing.T) {
	set := (&tree.Command{Op: tree.OpSet, Key: "/a"}).Encode()
	for what, data := range map[string][]byte{
		"a new operation": {byte(tree.OpDropMember + 100)},
		"a new flag":      slices.Concat(set[:1], []byte{0x80}, set[2:]),
		"a new field":     slices.Concat(set, []byte{1}),
	} {
		if level, err := (tree.Levels{}).CommandLevel(data); err == nil {
			t.Errorf("%s has level %d, want an error", what, level)
		}
	}
}
