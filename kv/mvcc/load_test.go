package mvcc_test

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv/mvcc"
)

// Fast writes turn on a cache and blob files, and a rest opens the database again.
func TestKeysAndHistoryOutliveFastWritesAndRests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, ctx := t.TempDir(), t.Context()
		store := open(t, dir, mvcc.Config{})
		source := rand.NewChaCha8([32]byte{})
		random := rand.New(source)
		const keys = 1500
		name := func(i int) string { return fmt.Sprintf("%04d", i) }
		now, past := map[string][]byte{}, map[int64]map[string][]byte{}
		check := func(revision int64, want map[string][]byte) {
			t.Helper()
			listed := map[string][]byte{}
			for _, v := range must(store.Range(ctx, mvcc.Range{Span: mvcc.Prefix(""), Revision: revision})).KeyValues {
				listed[string(v.Key)] = v.Value
			}
			if !maps.EqualFunc(listed, want, bytes.Equal) {
				t.Fatalf("a list at revision %d has wrong values: got %d keys, want %d", revision, len(listed), len(want))
			}
			for i := range keys {
				var got []byte
				for _, v := range must(store.Range(ctx, mvcc.Range{Span: mvcc.Key(name(i)), Revision: revision})).KeyValues {
					got = v.Value
				}
				if !bytes.Equal(got, want[name(i)]) {
					t.Fatalf("%s at revision %d: got a wrong value of %d bytes, want %d", name(i), revision, len(got), len(want[name(i)]))
				}
			}
		}
		deletePrefix := func(prefix string) {
			must(store.Delete(ctx, mvcc.Delete{Span: mvcc.Prefix(prefix)}))
			maps.DeleteFunc(now, func(key string, _ []byte) bool { return strings.HasPrefix(key, prefix) })
		}
		for round := range 3 {
			for range 3000 {
				key, value := name(random.IntN(keys)), make([]byte, 1+random.IntN(20<<10))
				must(source.Read(value))
				var previous []byte
				for _, v := range must(store.Put(ctx, mvcc.Put{Key: []byte(key), Value: value, Previous: true})).KeyValues {
					previous = v.Value
				}
				if !bytes.Equal(previous, now[key]) {
					t.Fatalf("a put of %s replaces a wrong value", key)
				}
				if now[key] = value; random.IntN(200) == 0 {
					deletePrefix(key[:3])
				}
			}
			past[store.Revision()] = maps.Clone(now)
			if round == 0 {
				deletePrefix("") // too large for events
			}
			check(0, now)
			if round == 1 {
				time.Sleep(time.Minute)
				check(0, now)
			}
		}
		for revision, want := range past {
			check(revision, want)
		}
		must(0, store.Compact(ctx, store.Revision()))
		must(0, store.Defragment(ctx))
		synctest.Wait()
		if got, live := diskUsage(dir), store.Status().Bytes>>20; got > live+1 {
			t.Errorf("%d MiB of keys without history take %d MiB", live, got)
		}
		check(0, now)
	})
}

func TestAReadSeesNoLaterWriteDuringFastWrites(t *testing.T) {
	t.Parallel()
	store, ctx := open(t, t.TempDir(), mvcc.Config{}), t.Context()
	fillLarge(t, store.Store, 4) // turns on the cache
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := range 3000 {
			value := fmt.Sprintf("%2000d", i)
			must(store.Do(ctx, txn(put("a", value), put("b", value))))
		}
	}()
	for {
		res := must(store.Do(ctx, txn(get(mvcc.Key("a")), get(mvcc.Span{Key: []byte("b"), End: []byte("b0")}))))
		single, listed := res.Results[0].KeyValues, res.Results[1].KeyValues
		if len(single) != len(listed) || len(single) > 0 && !bytes.Equal(single[0].Value, listed[0].Value) {
			t.Errorf("a txn at revision %d sees two keys of one write differently", res.Revision)
			<-done
		}
		select {
		case <-done:
			return
		default:
		}
	}
}
