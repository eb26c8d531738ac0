package state_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/kv/internal/state"
	"github.com/strakeproject/strake/raftstore"
)

// A database is an open Machine with one section. The tests write with Rewrite.
type database struct {
	state.Section
	t       *testing.T
	dir     string
	machine *state.Machine
	ref     state.Ref
	shrinks atomic.Int32
	random  *rand.ChaCha8
	written int // records
}

func (d *database) Load(db *state.DB, _ state.Meta) error { d.ref.Set(db); return nil }
func (d *database) Unload()                               { d.ref.Set(nil) }
func (d *database) Shrink()                               { d.shrinks.Add(1) }

func open(t *testing.T, cfg state.Config) *database {
	d := &database{t: t, dir: t.TempDir(), random: rand.NewChaCha8([32]byte{})}
	d.machine = state.New(cfg, d)
	_, err := d.machine.Open(t.Context(), d.dir)
	d.must(err)
	t.Cleanup(func() { d.machine.Close() })
	return d
}

func (d *database) must(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

const recordsPerMiB = 64

// write adds records, and pauses after each MiB.
func (d *database) write(mib int, pause time.Duration) {
	value := make([]byte, 1<<20/recordsPerMiB)
	for range mib {
		d.must(d.machine.Rewrite(func(b *state.Batch) error {
			for range recordsPerMiB {
				d.written++
				b.Meta.Index++
				_, _ = d.random.Read(value)
				d.must(b.Set(fmt.Appendf(nil, "z%08d", d.written), value, nil))
			}
			return nil
		}))
		time.Sleep(pause)
	}
}

// read checks that all records exist. It returns the MiB in the block cache and in the memtables afterwards.
func (d *database) read() (cache, memTables int64) {
	d.t.Helper()
	synctest.Wait() // a flush still reserves a part of the cache, and a compaction evicts blocks
	db := d.ref.Acquire()
	defer db.Release()
	all, err := db.NewIter(&pebble.IterOptions{LowerBound: []byte("z")})
	d.must(err)
	found := 0
	for all.First(); all.Valid(); all.Next() {
		found++
	}
	d.must(all.Close())
	if found != d.written {
		d.t.Errorf("got %d records, want %d", found, d.written)
	}
	m := db.Metrics()
	return m.BlockCache.Size >> 20, int64(m.MemTable.Size+m.MemTable.ZombieSize) >> 20
}

func TestTheBlockCacheAtRestFollowsTheFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := open(t, state.Config{})
		d.write(64, 0)
		time.Sleep(time.Minute)
		small, _ := d.read()
		d.write(496, 0)
		time.Sleep(time.Minute)
		if large, _ := d.read(); small > 28 || large < 29 || large > 100 {
			t.Errorf("the cache has %d MiB for 64 MiB of files, and %d for 560", small, large)
		}
	})
}

func TestBuffersGrowWithFastWritesAndShrinkAtRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := open(t, state.Config{})
		for round := range int32(2) {
			d.write(80, time.Second)
			if cache, memTables := d.read(); cache < 50 || memTables < 32 || d.shrinks.Load() != round {
				t.Errorf("during writes: %d MiB of cache, %d of memtables, %d shrinks", cache, memTables, d.shrinks.Load())
			}
			time.Sleep(time.Minute)
			if cache, memTables := d.read(); cache > 28 || memTables > 1 || d.shrinks.Load() != round+1 {
				t.Errorf("at rest: %d MiB of cache, %d of memtables, %d shrinks", cache, memTables, d.shrinks.Load())
			}
		}
	})
}

func TestBuffersStaySmall(t *testing.T) {
	for name, c := range map[string]struct {
		cfg   state.Config
		pause time.Duration
	}{
		"with slow writes": {pause: 5 * time.Second},
		"with CacheBytes":  {cfg: state.Config{CacheBytes: 16 << 20}},
	} {
		synctest.Test(t, func(t *testing.T) {
			d := open(t, c.cfg)
			d.write(80, c.pause)
			cache, memTables := d.read()
			time.Sleep(time.Hour)
			if cache > 28 || memTables > 16 || d.shrinks.Load() > 0 {
				t.Errorf("%s: %d MiB of cache, %d of memtables, %d shrinks", name, cache, memTables, d.shrinks.Load())
			}
		})
	}
}

func TestALongReadDelaysTheShrinkButNoWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := open(t, state.Config{})
		d.write(8, 0)
		reader := d.ref.Acquire()
		d.write(3, time.Minute)
		if d.shrinks.Load() > 0 {
			t.Error("the database was opened again during a read")
		}
		reader.Release()
		time.Sleep(time.Minute)
		if d.read(); d.shrinks.Load() != 1 {
			t.Errorf("got %d shrinks after the read, want 1", d.shrinks.Load())
		}
	})
}

func TestAShrinkKeepsTheTablesOfADamagedManifest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := open(t, state.Config{})
		files := func(pattern string) []string {
			names, err := filepath.Glob(filepath.Join(d.dir, pattern))
			d.must(err)
			return names
		}
		d.write(4, 0)
		d.must(d.machine.Flush(t.Context()))
		synctest.Wait()
		tables := files("*.sst")
		manifest := slices.Max(files("MANIFEST-*"))
		content, err := os.ReadFile(manifest)
		d.must(err)
		content[len(content)-1] ^= 1
		d.must(os.WriteFile(manifest, content, 0o600))
		time.Sleep(time.Minute)
		if got := files("*.sst"); !slices.Equal(got, tables) {
			t.Errorf("got the tables %q, want %q", got, tables)
		}
		if db := d.ref.Acquire(); db != nil {
			db.Release()
			t.Error("readers get a database without the last batch")
		}
		if _, err := d.machine.Apply(nil, raftstore.Position{Index: 1}); !errors.Is(err, raftstore.ErrCorrupt) {
			t.Errorf("Apply: got %v, want %v", err, raftstore.ErrCorrupt)
		}
	})
}
