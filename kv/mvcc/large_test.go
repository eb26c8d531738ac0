package mvcc_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/internal/state"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/raftstore"
)

// fillLarge puts values of 1 MiB below big/, which no file system can compress.
func fillLarge(t *testing.T, store *mvcc.Store, n int) (values [][]byte) {
	random := rand.NewChaCha8([32]byte{})
	for i := range n {
		values = append(values, make([]byte, 1<<20))
		must(random.Read(values[i]))
		_, _ = store.Put(t.Context(), mvcc.Put{Key: fmt.Appendf(nil, "big/%02d", i), Value: values[i]}) // a recorder gives no result
	}
	return values
}

func TestALargeDeletionKeepsItsHistoryAndItsEvents(t *testing.T) {
	t.Parallel()
	store, ctx := open(t, "", mvcc.Config{}), t.Context()
	values := fillLarge(t, store.Store, 20)
	before, stream := store.Revision(), friend.Of(store).NewStream()
	addWatch(stream, mvcc.Watch{Span: mvcc.Prefix("big/"), Previous: true})
	all, past := mvcc.Prefix("big/"), mvcc.Range{Span: mvcc.Prefix("big/"), Revision: before}
	res := must(store.Do(ctx, txn(mvcc.Op{Delete: &mvcc.Delete{Span: all, Previous: true}}, get(all), mvcc.Op{Range: &past}, put("z", "1"), get(mvcc.Key("z")))))
	if gone, z := res.Results[1].Count, describe(res.Results[4].KeyValues...); gone != 0 || z != `"z"="1"(22,22,v1)` {
		t.Errorf("after the deletion, the txn sees %d large keys and %s", gone, z)
	}
	events, _ := drain(t, stream)
	var watched []mvcc.KeyValue
	for _, e := range events {
		watched = append(watched, *e.Previous)
	}
	for what, got := range map[string][]mvcc.KeyValue{
		"the deletion": res.Results[0].KeyValues, "the txn": res.Results[2].KeyValues, "a later read": must(store.Range(ctx, past)).KeyValues, "the watch": watched,
	} {
		if !slices.EqualFunc(got, values, func(v mvcc.KeyValue, want []byte) bool { return bytes.Equal(v.Value, want) }) {
			t.Errorf("%s returns %d keys, want the %d former values", what, len(got), len(values))
		}
	}
}

// failing is a section that fails at its nth command, as in a crash.
type failing struct {
	state.Section
	state.Txn
	n int
}

func (f *failing) Begin(b *state.Batch) state.Txn {
	f.Txn = f.Section.Begin(b)
	return f
}

var errCrash = errors.New("crash")

func (f *failing) Apply(c *raftstore.Command, results []byte) ([]byte, error) {
	results, err := f.Txn.Apply(c, results)
	if f.n--; f.n == 0 {
		return nil, errCrash
	}
	return results, err
}

func TestAnInterruptedLargeEntryIsAppliedOnce(t *testing.T) {
	t.Parallel()
	var r recorder
	client, ctx := newStore(&r), t.Context()
	fillLarge(t, client, 12)
	filled := len(r.commands)
	for i := range 36 {
		_, _ = client.Put(ctx, mvcc.Put{Key: fmt.Appendf(nil, "big/%02d", i%12), KeepValue: true})
	}
	_, _ = client.Delete(ctx, mvcc.Delete{Span: mvcc.Span{Key: []byte("big/01"), End: []byte("c")}})
	apply := func(dir string, level, crashAt int) (position uint64, result string) {
		store := newStore(&r)
		machine := state.New(state.Config{CacheBytes: 16 << 20}, &failing{Section: friend.Of(store).Section(), n: crashAt})
		defer func() { must(0, machine.Close()) }()
		position = must(machine.Open(ctx, dir)).Index
		for i, entry := range [][][]byte{r.commands[:filled], r.commands[filled:]}[position:] {
			var batch []raftstore.Command
			index := position + uint64(i) + 1
			for seq, data := range entry {
				batch = append(batch, raftstore.Command{Index: index, Seq: seq, Level: level, Data: data})
			}
			if _, err := machine.Apply(batch, raftstore.Position{Index: index}); err != nil && !errors.Is(err, errCrash) {
				t.Fatal(err)
			}
		}
		st := store.Status()
		return position, fmt.Sprint(st.Revision, st.Keys, st.Bytes, must(friend.Of(store).Hash(ctx, 0)), must(friend.Of(store).Hash(ctx, int64(filled))), must(friend.Of(store).Hash(ctx, st.Revision-1)))
	}
	_, want := apply(t.TempDir(), 4, -1)
	for _, c := range []struct {
		level, crashAt int
		isSplit        bool
	}{{4, len(r.commands), false}, {5, filled + 30, true}, {5, len(r.commands), true}, {7, filled + 30, true}} {
		dir := t.TempDir()
		_, crashed := apply(dir, c.level, c.crashAt)
		var revision int
		must(fmt.Sscan(crashed, &revision))
		if isSplit := revision > filled+1; isSplit != c.isSplit {
			t.Errorf("%+v: the crash leaves revision %d", c, revision)
		}
		if position, got := apply(dir, c.level, -1); position != 1 || got != want {
			t.Errorf("%+v: the replay after entry %d gives %s, want entry 1 and %s", c, position, got, want)
		}
	}
}

func diskUsage(dir string) (mib int64) {
	_ = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if info, gone := d.Info(); err == nil && gone == nil {
			mib += info.Size()
		}
		return nil
	})
	return mib >> 20
}

func TestDeletedKeysFreeTheDisk(t *testing.T) {
	t.Parallel()
	for how, keys := range map[string]int{"by itself": 40, "Defragment": 10} {
		dir, ctx := t.TempDir(), t.Context()
		store := open(t, dir, mvcc.Config{})
		fillLarge(t, store.Store, keys)
		must(0, store.Close())
		store = open(t, dir, mvcc.Config{})
		if got := diskUsage(dir); got < int64(keys) {
			t.Fatalf("%d MiB of values take %d MiB", keys, got)
		}
		must(0, store.Compact(ctx, must(store.Delete(ctx, mvcc.Delete{Span: mvcc.Prefix("")})).Revision))
		if how == "Defragment" {
			must(0, store.Defragment(ctx))
		}
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		err := wait.Until(ctx, func() error {
			if got := diskUsage(dir); got > 0 {
				return fmt.Errorf("%s: an empty store keeps %d MiB", how, got)
			}
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	}
}

func TestResumedWatchesGetExactlyTheirEvents(t *testing.T) {
	t.Parallel()
	r, ctx := rand.New(rand.NewPCG(1, 0)), t.Context()
	store := open(t, "", mvcc.Config{WatchBytes: 1 << 10})
	everything := friend.Of(store).NewStream()
	addWatch(everything, mvcc.Watch{Span: mvcc.Prefix("")})
	var events []mvcc.Event
	stream, compacted := friend.Of(store).NewStream(), int64(1)
	for step := range 3000 {
		op := put(string(randomKey(r)), fmt.Sprint(step))
		if r.IntN(5) == 0 {
			op = mvcc.Op{Delete: &mvcc.Delete{Span: randomSpan(r)}}
		}
		revision := must(store.Do(ctx, op)).Revision
		more, _ := drain(t, everything)
		events = append(events, more...)
		if step%700 == 699 {
			compacted += r.Int64N(200)
			must(0, store.Compact(ctx, compacted))
		}
		w := mvcc.Watch{Span: randomSpan(r), From: []int64{compacted, compacted + r.Int64N(revision-compacted+1), max(revision-3, compacted)}[r.IntN(3)]}
		if step%10 != 0 {
			continue
		}
		id, _, err := stream.Watch(0, w)
		if errors.Is(err, mvcc.ErrEmptyWatch) {
			continue
		}
		var got, want []string
		resumed, _ := drain(t, stream)
		for _, e := range resumed {
			got = append(got, describeEvent(e))
		}
		for _, e := range events {
			if e.KeyValue.ModRevision >= w.From && inSpan(w.Span, string(e.KeyValue.Key)) {
				want = append(want, describeEvent(e))
			}
		}
		if progress, _ := stream.Progress(id); !slices.Equal(got, want) || progress != revision {
			t.Fatalf("step %d: %+v gets %q up to %d, want %q up to %d", step, w, got, progress, want, revision)
		}
		stream.Cancel(id)
		addWatch(friend.Of(store).NewStream(), w) // keeps the history of the span for the next watch
	}
}

func TestAnIdleWatchResumesInOnePoll(t *testing.T) {
	t.Parallel()
	store, ctx := open(t, "", mvcc.Config{}), t.Context()
	for i := range 5000 {
		must(store.Do(ctx, put(fmt.Sprint("other/", i%10), "")))
	}
	must(store.Do(ctx, put("watched/a", "")))
	for _, span := range []mvcc.Span{mvcc.Key("watched/a"), mvcc.Prefix("watched/")} {
		stream := friend.Of(store).NewStream()
		addWatch(stream, mvcc.Watch{Span: span, From: 2})
		if got := poll(t, stream).Events; len(got) != 1 {
			t.Errorf("the first poll of %q has %d events, want the one after 5000 other revisions", span.Key, len(got))
		}
	}
}
