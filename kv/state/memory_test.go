package state_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"github.com/strakeproject/strake/kv/state"
)

// section only keeps the database. The test writes with Rewrite.
type section struct {
	state.Section
	db *state.DB
}

func (s *section) Load(db *state.DB, _ state.Meta) error { s.db = db; return nil }
func (*section) Unload()                                 {}

func TestTheBlockCacheFollowsTheFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		s := &section{}
		m := state.New(state.Config{}, s)
		_, err := m.Open(t.Context(), t.TempDir())
		must(err)
		defer m.Close()
		random, value, written := rand.NewChaCha8([32]byte{}), make([]byte, 16<<10), 0
		// cached grows the database, reads all of it, and returns the MiB in the cache.
		cached := func(mib int) int64 {
			for ; written < mib; written += 16 {
				must(m.Rewrite(func(b *state.Batch) error {
					for i := range 1024 {
						_, _ = random.Read(value)
						must(b.Set(fmt.Appendf(nil, "z%04d%04d", written, i), value, nil))
					}
					return nil
				}))
			}
			must(m.Flush(t.Context()))
			synctest.Wait() // a flush still reserves a part of the cache, and a compaction evicts blocks
			all, err := s.db.NewIter(nil)
			must(err)
			for all.First(); all.Valid(); all.Next() {
				_ = all.Value()
			}
			must(all.Close())
			return s.db.Metrics().BlockCache.Size >> 20
		}
		if small, large := cached(64), cached(560); small > 28 || large < 29 || large > 100 {
			t.Errorf("the cache has %d MiB for 64 MiB of files, and %d for 560", small, large)
		}
	})
}
