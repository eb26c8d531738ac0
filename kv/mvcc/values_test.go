package mvcc_test

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv/internal/state"
	"github.com/strakeproject/strake/kv/internal/stored"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/raftstore"
)

// A leveled store applies each command at once, at a cluster level that the test sets.
type leveled struct {
	state.Replicator
	store   *mvcc.Store
	machine *state.Machine
	level   int
	index   uint64
}

func openLeveled(t *testing.T, dir string, level int) *leveled {
	l := &leveled{level: level}
	l.store = friend.Of(mvcc.Store{}).New(mvcc.Config{WatchBytes: 100 << 10}, l)
	l.machine = state.New(state.Config{}, friend.Of(l.store).Section())
	l.index = must(l.machine.Open(t.Context(), dir)).Index
	t.Cleanup(func() { l.machine.Close() })
	return l
}

func (l *leveled) Propose(_ context.Context, cmd []byte) error {
	l.index++
	_, err := l.machine.Apply([]raftstore.Command{{Index: l.index, Level: l.level, Data: cmd}}, raftstore.Position{Index: l.index})
	return err
}

func (*leveled) ReadBarrier(context.Context) error { return nil }

// separateValues returns the database keys of the separate values in a closed store.
func separateValues(dir string) (keys []string) {
	db := must(pebble.Open(dir, &pebble.Options{ReadOnly: true}))
	defer db.Close()
	must(0, stored.Scan(db, []byte("I"), []byte("J"), func(key, _ []byte) (bool, error) {
		keys = append(keys, string(key))
		return true, nil
	}))
	return keys
}

// summarize is like describe, but has a checksum in place of each value.
func summarize(res mvcc.Result) string {
	text := fmt.Sprint(res.Revision, res.Count, res.More, res.Succeeded)
	for _, v := range res.KeyValues {
		v.Value = fmt.Append(nil, len(v.Value), crc32.ChecksumIEEE(v.Value))
		text += describe(v)
	}
	for _, inner := range res.Results {
		text += " [" + summarize(inner) + "]"
	}
	return text
}

func randomLargeOp(r *rand.Rand, past int64) mvcc.Op {
	value := []byte(strings.Repeat(fmt.Sprint(r.IntN(3)), []int{5, 16 << 10, 16<<10 + 1, 40 << 10}[r.IntN(4)]))
	switch n := r.IntN(20); {
	case n < 9:
		return mvcc.Op{Put: &mvcc.Put{Key: randomKey(r), Value: value, Previous: true}}
	case n < 10:
		return mvcc.Op{Put: &mvcc.Put{Key: randomKey(r), KeepValue: true}}
	case n < 11:
		return mvcc.Op{Delete: &mvcc.Delete{Span: randomSpan(r), Previous: r.IntN(2) == 0}}
	case n < 14:
		condition := mvcc.Compare{Span: randomSpan(r), Field: mvcc.FieldValue, Is: mvcc.Less, Value: value}
		then := []mvcc.Op{randomLargeOp(r, past), randomLargeOp(r, past), get(mvcc.Prefix("a"))}
		return mvcc.Op{Txn: &mvcc.Txn{If: []mvcc.Compare{condition}, Then: then}}
	}
	return mvcc.Op{Range: &mvcc.Range{
		Span: randomSpan(r), Revision: past * r.Int64N(2), Limit: r.Int64N(4),
		KeysOnly: r.IntN(3) == 0, SortBy: []mvcc.Field{mvcc.FieldKey, mvcc.FieldValue}[r.IntN(2)],
	}}
}

// One store stays at level 6, and so keeps the format of release 0.4.0. The other reaches level 7 on the way.
func TestSeparateValuesChangeNoResultAndNoHash(t *testing.T) {
	t.Parallel()
	r, ctx := rand.New(rand.NewPCG(0, 0)), t.Context()
	inlineDir, separateDir := t.TempDir(), t.TempDir()
	inline, separate := openLeveled(t, inlineDir, 6), openLeveled(t, separateDir, 6)
	compare := func(what string, ask func(*leveled) string) {
		t.Helper()
		if got, want := ask(separate), ask(inline); got != want {
			t.Fatalf("%s: got %s, want %s", what, got, want)
		}
	}
	reopen := func() (inlineCount, separateCount int) {
		must(0, inline.machine.Close())
		must(0, separate.machine.Close())
		inlineCount, separateCount = len(separateValues(inlineDir)), len(separateValues(separateDir))
		inline, separate = openLeveled(t, inlineDir, 6), openLeveled(t, separateDir, 7)
		return inlineCount, separateCount
	}
	for round := range 6 {
		oldest := max(inline.store.Status().Compacted, 1)
		for step := range 300 {
			op := randomLargeOp(r, oldest+r.Int64N(inline.store.Revision()-oldest+1))
			compare(fmt.Sprint("step ", step, " of round ", round), func(l *leveled) string {
				res, err := l.store.Do(ctx, op)
				return fmt.Sprint(summarize(res), err)
			})
		}
		compare("the events", func(l *leveled) (text string) {
			stream := friend.Of(l.store).NewStream()
			defer stream.Close()
			addWatch(stream, mvcc.Watch{Span: mvcc.Prefix(""), From: oldest, Previous: true})
			events, _ := drain(t, stream)
			for _, e := range events {
				text += summarize(mvcc.Result{KeyValues: []mvcc.KeyValue{*e.KeyValue, *cmp.Or(e.Previous, e.KeyValue)}})
			}
			return text
		})
		compare("the state after a compaction", func(l *leveled) string {
			must(0, l.store.Compact(ctx, (oldest+l.store.Revision())/2))
			return fmt.Sprint(l.store.Status().Bytes, must(friend.Of(l.store).Hash(ctx, 0)), must(l.machine.BeginHash()(ctx)))
		})
		if atSix, atSeven := reopen(); atSix != 0 || (atSeven > 0) != (round > 0) {
			t.Fatalf("round %d: got %d and %d separate values, want them only at level 7", round, atSix, atSeven)
		}
	}
	must(0, separate.store.Compact(ctx, must(separate.store.Delete(ctx, mvcc.Delete{Span: mvcc.Prefix("")})).Revision))
	must(0, friend.Of(separate.store).Clean(ctx))
	if _, left := reopen(); left != 0 || separate.store.Status().Bytes != 0 {
		t.Errorf("an empty, compacted store has %d separate values and %d bytes", left, separate.store.Status().Bytes)
	}
}

func TestALostSeparateValueIsDamageThatASalvageReports(t *testing.T) {
	t.Parallel()
	ctx, dir, value := t.Context(), t.TempDir(), strings.Repeat("v", 20<<10)
	l := openLeveled(t, dir, 7)
	for _, key := range []string{"kept", "kept", "lost"} {
		must(l.store.Do(ctx, put(key, value)))
	}
	must(0, l.machine.Close())
	values := separateValues(dir)
	db := must(pebble.Open(dir, &pebble.Options{DisableWAL: true}))
	must(0, db.Delete([]byte(values[2]), pebble.NoSync))
	must(0, db.Flush())
	must(0, db.Close())

	l = openLeveled(t, dir, 7)
	wantError(t, "a read", failure(l.store.Do(ctx, get(mvcc.Key("lost")))), raftstore.ErrCorrupt)
	wantError(t, "a list", failure(l.store.Do(ctx, get(mvcc.Prefix("")))), raftstore.ErrCorrupt)
	wantError(t, "the hash", failure(l.machine.BeginHash()(ctx)), raftstore.ErrCorrupt)
	_ = l.machine.Close() // it may repeat the damage

	saved := t.TempDir()
	l = openLeveled(t, saved, 7)
	_, losses, err := l.machine.Salvage(ctx, dir)
	if want := "1 v3 keys are dropped, because their value is lost"; err != nil || !slices.Contains(losses, want) {
		t.Errorf("got the losses %q and the error %v, want %q", losses, err, want)
	}
	must(0, l.machine.Close())
	if got := separateValues(saved); !slices.Equal(got, values[1:2]) {
		t.Errorf("the salvage keeps the values %q, want only the current one, %q", got, values[1])
	}
	store := openLeveled(t, saved, 7).store
	if got := must(store.Do(ctx, get(mvcc.Prefix("")))).KeyValues; len(got) != 1 || string(got[0].Value) != value {
		t.Errorf("the salvage leaves %d keys, want the other one with its value", len(got))
	}
	must(0, store.Compact(ctx, must(store.Delete(ctx, mvcc.Delete{Span: mvcc.Prefix("")})).Revision))
	if got := store.Status().Bytes; got != 0 {
		t.Errorf("an empty, compacted store has %d bytes", got)
	}
}
