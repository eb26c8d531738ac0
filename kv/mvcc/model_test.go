package mvcc_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv/mvcc"
)

// A model keeps a full copy of the keys for each revision.
type model struct {
	at        []map[string]mvcc.KeyValue // by revision
	events    [][]string                 // by revision
	compacted int64
}

func (m *model) revision() int64 { return int64(len(m.at) - 1) }

func inSpan(s mvcc.Span, key string) bool {
	if len(s.End) == 0 {
		return key == string(s.Key)
	}
	return key >= string(s.Key) && (string(s.End) == "\x00" || key < string(s.End))
}

func list(keys map[string]mvcc.KeyValue, s mvcc.Span) (all []mvcc.KeyValue) {
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if inSpan(s, key) {
			all = append(all, keys[key])
		}
	}
	return all
}

func describeEvent(e mvcc.Event) string {
	return fmt.Sprint(e.Deleted, describe(*e.KeyValue))
}

// write applies puts and deletes as one revision.
func (m *model) write(ops []mvcc.Op) {
	keys, revision := maps.Clone(m.at[m.revision()]), m.revision()+1
	var events []string
	for _, o := range ops {
		if p := o.Put; p != nil {
			v, exists := keys[string(p.Key)]
			if !exists {
				v.CreateRevision = revision
			}
			v.Key, v.Value, v.ModRevision, v.Version = p.Key, p.Value, revision, v.Version+1
			keys[string(p.Key)], events = v, append(events, describeEvent(mvcc.Event{KeyValue: &v}))
			continue
		}
		for _, v := range list(keys, o.Delete.Span) {
			delete(keys, string(v.Key))
			events = append(events, describeEvent(mvcc.Event{Deleted: true, KeyValue: &mvcc.KeyValue{Key: v.Key, ModRevision: revision}}))
		}
	}
	if len(events) > 0 {
		m.at, m.events = append(m.at, keys), append(m.events, events)
	}
}

// randomKey uses the bytes that the tables must escape.
func randomKey(r *rand.Rand) (key []byte) {
	for range 1 + r.IntN(3) {
		key = append(key, "\x00\x01a\xff"[r.IntN(4)])
	}
	return key
}

func randomSpan(r *rand.Rand) mvcc.Span {
	key := randomKey(r)
	return []mvcc.Span{{Key: key}, {Key: key}, mvcc.Prefix(string(key)), {Key: key, End: randomKey(r)}}[r.IntN(4)]
}

// drain polls a stream until it is idle.
func drain(t *testing.T, s *mvcc.Stream) (events []mvcc.Event, compacted int64) {
	t.Helper()
	for {
		select {
		case <-s.Ready():
			c := poll(t, s)
			events, compacted = append(events, c.Events...), max(compacted, c.Compacted)
		default:
			return events, compacted
		}
	}
}

func TestRandomRequestsAgreeWithAModel(t *testing.T) {
	for seed := range uint64(4) {
		r, ctx, dir := rand.New(rand.NewPCG(seed, 0)), t.Context(), t.TempDir()
		cfg := mvcc.Config{WatchBytes: 1 << (4 + 4*seed)} // from no event in memory to all
		store := open(t, dir, cfg)
		m := &model{at: []map[string]mvcc.KeyValue{{}, {}}, events: make([][]string, 2), compacted: 1}
		var live *mvcc.Stream
		var liveFrom int64
		checkEvents := func(s *mvcc.Stream, from int64) {
			t.Helper()
			events, compacted := drain(t, s)
			var got []string
			for _, e := range events {
				got = append(got, describeEvent(e))
				if v := e.KeyValue; v.ModRevision > m.compacted {
					if old, exists := m.at[v.ModRevision-1][string(v.Key)]; exists != (e.Previous != nil) || exists && describe(old) != describe(*e.Previous) {
						t.Fatalf("seed %d: the version before %s is %v, want %v", seed, describe(*v), e.Previous, old)
					}
				}
			}
			if want := slices.Concat(m.events[from:]...); compacted != 0 || !slices.Equal(got, want) {
				t.Fatalf("seed %d: a watch from %d gets %q and the compaction %d, want %q", seed, from, got, compacted, want)
			}
		}
		for step := range 1500 {
			if live == nil {
				live, liveFrom = friend.Of(store).NewStream(), m.revision()+1
				addWatch(live, mvcc.Watch{Span: mvcc.Prefix(""), Previous: true})
			}
			past := m.compacted + r.Int64N(m.revision()-m.compacted+1)
			switch n := r.IntN(100); {
			case n < 50:
				var ops []mvcc.Op
				for range 1 + r.IntN(3) {
					if ops = append(ops, put(string(randomKey(r)), fmt.Sprint(step))); r.IntN(6) == 0 {
						ops[len(ops)-1] = mvcc.Op{Delete: &mvcc.Delete{Span: randomSpan(r)}}
					}
				}
				res, err := store.Txn(ctx, mvcc.Txn{Then: ops})
				if errors.Is(err, mvcc.ErrDuplicateKey) {
					continue
				}
				if m.write(ops); err != nil || res.Revision != m.revision() {
					t.Fatalf("seed %d, step %d: got revision %d, %v, want %d", seed, step, res.Revision, err, m.revision())
				}
			case n < 90:
				query := mvcc.Range{Span: randomSpan(r), Revision: past, Limit: r.Int64N(4)}
				for want := list(m.at[past], query.Span); ; { // page by page
					res, page := must(store.Range(ctx, query)), want
					if query.Limit > 0 {
						page = want[:min(len(want), int(query.Limit))]
					}
					if describe(res.KeyValues...) != describe(page...) || res.Count != int64(len(want)) || res.More != (len(page) < len(want)) {
						t.Fatalf("seed %d, step %d: %+v returns %s of %d, want %s of %d", seed, step, query, describe(res.KeyValues...), res.Count, describe(page...), len(want))
					}
					if want = want[len(page):]; !res.More {
						break
					}
					query.Key = slices.Concat(page[len(page)-1].Key, []byte{0})
				}
			case n < 94:
				s := friend.Of(store).NewStream()
				addWatch(s, mvcc.Watch{Span: mvcc.Prefix(""), From: past, Previous: true})
				checkEvents(s, past)
				s.Close()
			default:
				checkEvents(live, liveFrom)
				liveFrom = m.revision() + 1
				if n < 97 && past > m.compacted {
					must(0, store.Compact(ctx, past))
					m.compacted = past
				} else if n == 99 {
					must(0, store.Close())
					store, live = open(t, dir, cfg), nil
				}
			}
		}
		must(store.Do(ctx, put("last", "")))
		res := must(store.Delete(ctx, mvcc.Delete{Span: mvcc.Prefix("")}))
		must(0, errors.Join(store.Compact(ctx, res.Revision), friend.Of(store).Clean(ctx)))
		if st := store.Status(); st.Bytes != 0 || st.Keys != 0 {
			t.Errorf("seed %d: an empty, compacted store has %d keys and %d bytes", seed, st.Keys, st.Bytes)
		}
	}
}
