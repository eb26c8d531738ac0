package member_test

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/rbac"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/raftstore"
)

var damageSeeds = flag.Uint64("member.seeds", 1, "number of seeds for the simulation of checks, and for salvages")

func mustDo(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// noise returns text that does not compress.
func noise(random *rand.Rand, size int) string {
	var text strings.Builder
	for text.Len() < size {
		fmt.Fprintf(&text, "%016x", random.Uint64())
	}
	return text.String()
}

// largestFile returns the path and the content of the largest file of a member that matches a pattern.
func largestFile(t *testing.T, dataDir, pattern string) (path string, content []byte) {
	t.Helper()
	matches, _ := filepath.Glob(filepath.Join(dataDir, "member", pattern))
	for _, match := range matches {
		if b, err := os.ReadFile(match); err == nil && len(b) > len(content) {
			path, content = match, b
		}
	}
	if path == "" {
		t.Fatalf("%s has no file %s", dataDir, pattern)
	}
	return path, content
}

func flipBit(t *testing.T, path string, offset int) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	mustDo(t, err)
	b := []byte{0}
	_, err = f.ReadAt(b, int64(offset))
	mustDo(t, err)
	_, err = f.WriteAt([]byte{b[0] ^ 4}, int64(offset))
	mustDo(t, errors.Join(err, f.Close()))
}

// awaitOneHash waits until a majority has confirmed one hash to all running members.
func (c *cluster) awaitOneHash() {
	c.t.Helper()
	for start := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		var all []raftstore.Integrity
		for _, m := range c.members {
			if m != nil {
				mustDo(c.t, m.Err())
				all = append(all, m.Integrity())
			}
		}
		differs := func(i raftstore.Integrity) bool {
			return !i.Confirmed || i.Hash != all[0].Hash || i.Index != all[0].Index
		}
		if !slices.ContainsFunc(all, differs) {
			return
		}
		if time.Since(start) > time.Minute {
			c.t.Fatalf("got %+v, want one confirmed hash", all)
		}
	}
}

// awaitCorrupt waits for the end of a member, and checks that its directory stays refused.
func (c *cluster) awaitCorrupt(i int, limit time.Duration) error {
	c.t.Helper()
	select {
	case <-c.members[i].Done():
	case <-time.After(limit):
		c.t.Fatalf("member %d still runs after %v: %+v", i, limit, c.members[i].Integrity())
	}
	reason := c.members[i].Err()
	c.members[i] = nil
	_, again := member.Open(c.t.Context(), c.config(i, c.listen(c.addrs[i])))
	if !errors.Is(reason, raftstore.ErrCorrupt) || !errors.Is(again, raftstore.ErrCorrupt) || !strings.Contains(again.Error(), "stopped for good") {
		c.t.Fatalf("member %d has ended with %v, and opens with %v; want ErrCorrupt from a mark", i, reason, again)
	}
	return reason
}

// forge changes a record in the database of a stopped member, as a fault in Apply would.
func (c *cluster) forge(i int, key string, change func([]byte)) {
	c.t.Helper()
	dir, err := raftstore.StateDir(filepath.Join(c.dir, c.initial[i].Name, "member"))
	mustDo(c.t, err)
	db, err := pebble.Open(dir, &pebble.Options{DisableWAL: true, Logger: silentPebble{}})
	mustDo(c.t, err)
	value, closer, err := db.Get([]byte(key))
	mustDo(c.t, err)
	value = bytes.Clone(value)
	change(value)
	mustDo(c.t, errors.Join(closer.Close(), db.Set([]byte(key), value, pebble.NoSync), db.Flush(), db.Close()))
}

type silentPebble struct{ pebble.Logger }

func (silentPebble) Infof(string, ...any) {}

func TestAMemberThatReadsDamageStopsAtOnceAndForGood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		_, follower := c.leader()
		m, value := c.members[follower], noise(rand.New(rand.NewPCG(1, 1)), 20_000)
		mustDo(t, m.WaitLevel(t.Context(), kv.MaxLevel))
		c.awaitOneHash()
		set(t, m, "/zzz", value)
		mustDo(t, m.Verify(t.Context())) // also writes the value to a table
		path, content := largestFile(t, filepath.Join(c.dir, c.initial[follower].Name), "state/*.sst")
		flipBit(t, path, len(content)/2)

		if _, err := m.Get(t.Context(), "/", kv.GetOptions{}); !errors.Is(err, kv.ErrInternal) || strings.Contains(err.Error(), "carrier") {
			t.Errorf("got %v, want an error that makes a client try another member", err)
		}
		if reason := c.awaitCorrupt(follower, time.Second); !strings.Contains(reason.Error(), filepath.Base(path)) {
			t.Errorf("got %v, want the name of %s", reason, path)
		}
		leader, _ := c.leader()
		wantValue(t, c.members[leader], "/zzz", value, kv.GetOptions{Quorum: true})
	})
}

func TestABlobFileThatDoesNotOpenIsDamage(t *testing.T) {
	for how, damage := range map[string]func(t *testing.T, path string, size int){
		"deleted":    func(t *testing.T, path string, _ int) { mustDo(t, os.Remove(path)) },
		"truncated":  func(t *testing.T, path string, size int) { mustDo(t, os.Truncate(path, int64(size/2))) },
		"bad footer": func(t *testing.T, path string, size int) { flipBit(t, path, size-2) },
	} {
		for _, isStopped := range []bool{true, false} {
			synctest.Test(t, func(t *testing.T) {
				cfg := member.Config{DataDir: t.TempDir()}
				m, err := member.Open(t.Context(), cfg)
				mustDo(t, err)
				mustDo(t, m.WaitLevel(t.Context(), kv.MaxLevel))
				set(t, m, "/large", noise(rand.New(rand.NewPCG(1, 1)), 20_000))
				mustDo(t, m.Verify(t.Context())) // also writes the value to a file
				if isStopped {
					mustDo(t, m.Close(t.Context()))
				}
				path, content := largestFile(t, cfg.DataDir, "state/*.blob")
				damage(t, path, len(content))
				if isStopped {
					wantNoBackup(t, how, cfg.DataDir)
					m, err = member.Open(t.Context(), cfg)
				}
				if err == nil {
					err = errors.Join(m.Verify(t.Context()), m.Close(t.Context()), m.Err())
				}
				if !errors.Is(err, raftstore.ErrCorrupt) {
					t.Errorf("%s, stopped %v: got %v, want ErrCorrupt", how, isStopped, err)
				}
			})
		}
	}
}

func TestTheDailyCheckFindsDamageThatNoClientReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTunedCluster(t, 1, func(cfg *member.Config) {
			cfg.HeartbeatInterval, cfg.ElectionTimeout = 10*time.Second, 50*time.Second
		})
		m := c.members[0]
		time.Sleep(time.Hour)
		set(t, m, "/old", noise(rand.New(rand.NewPCG(1, 1)), 1000))
		synctest.Wait() // the status follows the response
		first, applied := m.Integrity(), m.Status().Applied
		time.Sleep(24 * time.Hour)
		if next := m.Integrity(); next.Index != applied+1 || next.Verified.Sub(first.Verified) != 24*time.Hour || !next.Confirmed {
			t.Fatalf("after a day got %+v, want one more check and one more log entry than in %+v", next, first)
		}
		path, _ := largestFile(t, filepath.Join(c.dir, "m0"), "state/*.blob") // the history
		flipBit(t, path, 10)
		_ = c.awaitCorrupt(0, 24*time.Hour) // it checks the reason
	})
}

func TestOnlyAMajorityCondemnsAMemberWithOtherContent(t *testing.T) {
	for _, key := range []string{"n/color", "Kcolor"} {
		t.Run(key, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3)
				mustDo(t, c.members[0].WaitLevel(t.Context(), kv.MaxLevel))
				set(t, c.members[0], "/color", "red")
				_, err := c.members[0].V3().Put(t.Context(), mvcc.Put{Key: []byte("color"), Value: []byte("red")})
				mustDo(t, err)
				c.leader()
				c.halt(2)
				c.halt(1)
				c.forge(1, key, func(value []byte) { value[len(value)-1] = 'x' })

				c.start(1)
				time.Sleep(10 * time.Minute)
				for _, m := range c.members[:2] {
					if i := m.Integrity(); m.Err() != nil || !i.Disputed || i.Confirmed {
						t.Fatalf("one against one: got %v and %+v, want a running member with a dispute", m.Err(), i)
					}
				}

				c.start(2)
				_ = c.awaitCorrupt(1, 5*time.Second) // it checks the reason
				c.awaitOneHash()
				if c.members[0].Integrity().Disputed {
					t.Error("the dispute has outlasted the majority")
				}
			})
		})
	}
}

func TestAMemberFromAnOldImageReturnsWithoutAWrite(t *testing.T) {
	// The members exchange messages without a pause until the election, so a fake clock would stand still.
	c := newClusterOn(t, onSockets(), 3, nil)
	leader, follower := c.leader()
	dir, image := filepath.Join(c.dir, c.initial[follower].Name), filepath.Join(t.TempDir(), "image")
	waitFor(t, c.members[leader].KnowsAllDisks)
	c.halt(follower)
	mustDo(t, os.CopyFS(image, os.DirFS(dir)))
	c.start(follower)
	for i := range 20 {
		set(t, c.members[follower], "/count", fmt.Sprint(i))
	}
	c.awaitOneHash()
	c.halt(follower)
	mustDo(t, errors.Join(os.RemoveAll(dir), os.Rename(image, dir)))
	c.start(follower)

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	mustDo(t, c.members[follower].CheckHealth(ctx))
	wantValue(t, c.members[follower], "/count", "19", kv.GetOptions{})
}

// A lineCounter counts the log lines that contain a text.
type lineCounter struct {
	t     *testing.T
	text  string
	count atomic.Int64
}

func (c *lineCounter) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(c.text)) {
		c.count.Add(1)
		c.t.Logf("%s", line)
	}
	return len(line), nil
}

// The members compare their hashes all the time, while they apply in batches of different sizes, restart, and
// get snapshots.
func TestNoHealthyMemberIsCondemned(t *testing.T) {
	for seed := range *damageSeeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				disputes := &lineCounter{t: t, text: "other data"}
				c := newTunedCluster(t, 3, func(cfg *member.Config) {
					cfg.VerifyInterval = 700 * time.Millisecond
					cfg.LogRetainBytes, cfg.LogCapBytes = 32<<10, 32<<10
					if cfg.Name != "m0" { // the buffers of m0 follow the load, so it also reads from other caches
						cfg.CacheBytes = 4 << 20
					}
					cfg.V3.Retention = time.Second
					cfg.Logger = slog.New(slog.NewTextHandler(disputes, nil))
				})
				mustDo(t, c.members[0].WaitLevel(t.Context(), kv.MaxLevel))
				random, confirmed := rand.New(rand.NewPCG(seed, 0)), map[uint64]bool{}
				var snapshots uint64
				for range 4 {
					victim := random.IntN(3)
					stops := random.IntN(2) == 0
					if stops {
						c.halt(victim)
					} else {
						c.net.isolate(victim)
					}
					c.churn(random, victim)
					c.net.heal()
					if stops {
						c.start(victim)
					}
					c.churn(random, -1)
					c.awaitOneHash()
					confirmed[c.members[0].Integrity().Index] = true
					snapshots += c.members[victim].Snapshots()
				}
				if len(confirmed) < 4 || snapshots == 0 || disputes.count.Load() > 0 {
					t.Errorf("got %d rounds, %d snapshots and %d disputes; want 4, some and none", len(confirmed), snapshots, disputes.count.Load())
				}
			})
		})
	}
}

// churn writes for two seconds through each member but one. It ignores errors: a write may meet an election.
func (c *cluster) churn(random *rand.Rand, except int) {
	ctx, cancel := context.WithTimeout(c.t.Context(), 2*time.Second)
	defer cancel()
	var writers sync.WaitGroup
	for i, m := range c.members {
		own := rand.New(rand.NewPCG(random.Uint64(), 0))
		if i != except {
			writers.Go(func() {
				for ctx.Err() == nil {
					randomWrite(ctx, own, m)
					time.Sleep(time.Duration(own.IntN(60)) * time.Millisecond)
				}
			})
		}
	}
	writers.Wait()
}

func randomWrite(ctx context.Context, random *rand.Rand, m *member.Member) {
	dir := fmt.Sprint("/d", random.IntN(3))
	key, value := fmt.Sprint(dir, "/", random.IntN(20)), noise(random, random.IntN(4000))
	v3 := m.V3()
	switch kind := random.IntN(100); {
	case kind < 25:
		_, _ = m.Set(ctx, key, value, kv.SetOptions{TTL: time.Duration(random.IntN(3)) * time.Second})
	case kind < 35:
		lease, _ := m.Grant(ctx, time.Second)
		_, _ = m.Set(ctx, key, value, kv.SetOptions{Lease: lease.ID})
	case kind < 40:
		_, _ = m.Delete(ctx, dir, kv.DeleteOptions{Dir: true, Recursive: true})
	case kind < 41: // each of the 1,100 directories is a node, so the deletion of dir becomes one of a range
		_, _ = m.Set(ctx, key+"x"+strings.Repeat("/d", 1100), "", kv.SetOptions{TTL: time.Second})
	case kind < 70:
		_, _ = v3.Put(ctx, mvcc.Put{Key: []byte(key), Value: []byte(value)})
	case kind < 80:
		lease, _ := v3.Grant(ctx, mvcc.Lease{TTL: time.Second})
		_, _ = v3.Put(ctx, mvcc.Put{Key: []byte(key), Value: []byte(value), Lease: lease.ID})
	case kind < 85:
		_, _ = v3.Delete(ctx, mvcc.Delete{Span: mvcc.Prefix(dir)})
	case kind < 90:
		_ = v3.Compact(ctx, v3.Revision()-int64(random.IntN(5)))
	case kind < 95:
		_ = friend.Of(v3).ChangeAccess(ctx, rbac.Change{Action: []rbac.Action{rbac.AddRole, rbac.DeleteRole}[random.IntN(2)], Role: dir})
	default:
		_, _ = v3.SetAlarm(ctx, mvcc.Alarm{Type: mvcc.AlarmNoSpace}, true)
		_, _ = v3.SetAlarm(context.WithoutCancel(ctx), mvcc.Alarm{Type: mvcc.AlarmNoSpace}, false)
	}
}

func TestANewMemberServesNoKeyBeforeItHasCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := newCluster(t, 1), t.Context()
		mustDo(t, c.members[0].WaitLevel(ctx, kv.MaxLevel))
		set(t, c.members[0], "/color", "red")
		_, err := c.members[0].V3().Put(ctx, mvcc.Put{Key: []byte("color"), Value: []byte("red")})
		mustDo(t, err)
		i, l := len(c.members), c.place()
		_, err = c.members[0].AddMember(ctx, c.initial[i].URLs)
		mustDo(t, err)
		// The new member learns who its peers are, and then hears nothing from them.
		cfg := c.config(i, l)
		c.net.isolate(0)
		var dials atomic.Int32
		cfg.DialPeer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			if dials.Add(1) > 1 {
				return nil, errCut
			}
			return c.net.dial(ctx, network, addr)
		}
		first, err := member.Open(ctx, cfg)
		mustDo(t, err)
		mustDo(t, first.Close(ctx))
		if err := member.Backup(ctx, cfg.DataDir, t.TempDir(), io.Discard); !errors.Is(err, raftstore.ErrNotCaughtUp) {
			t.Errorf("backup of the new member: got %v, want ErrNotCaughtUp", err)
		}
		c.start(i) // a restart does not make it a member that has run
		m := c.members[i]

		var reads sync.WaitGroup
		reads.Go(func() { wantValue(t, m, "/color", "red", kv.GetOptions{}) })
		reads.Go(func() {
			res, err := m.V3().Range(ctx, mvcc.Range{Span: mvcc.Key("color"), Serializable: true})
			if err != nil || len(res.KeyValues) != 1 {
				t.Errorf("serializable read: got %+v, %v, want the key", res, err)
			}
		})
		reads.Go(func() {
			watch, err := m.Watch(ctx, "/color", kv.WatchOptions{})
			mustDo(t, err)
			set(t, m, "/other", "x")
			set(t, m, "/color", "red")
			for ev, err := range watch.Events {
				if err != nil || ev.PrevNode == nil {
					t.Errorf("a watch from now on has reported the old write %+v, or the error %v", ev, err)
				}
				break
			}
		})
		time.Sleep(2 * time.Second)
		select {
		case <-m.CaughtUp():
			t.Fatal("a member without peers has caught up")
		default:
		}
		c.net.heal()
		reads.Wait()

		c.halt(i)
		c.net.isolate(i)
		c.start(i)
		wantValue(t, c.members[i], "/color", "red", kv.GetOptions{})
	})
}

func TestAReadyFounderHasTheLevel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, m := range newCluster(t, 3).members {
			if <-m.Ready(); m.Level() != kv.MaxLevel {
				t.Errorf("got level %d, want %d", m.Level(), kv.MaxLevel)
			}
		}
	})
}

// A history has all values of each key, the latest last.
type history map[string][]string

// lastCopy makes the stopped member of a restored cluster, whose log does not reach back to its first keys. The
// last writes are only in the log.
func lastCopy(t *testing.T, random *rand.Rand) (dataDir string, written history) {
	ctx, written := t.Context(), history{}
	write := func(cfg member.Config, count int, then func()) {
		m, err := member.Open(ctx, cfg)
		mustDo(t, err)
		mustDo(t, m.WaitLevel(ctx, kv.MaxLevel))
		time.Sleep(time.Second)
		for range count {
			key, value := fmt.Sprintf("/d%d/%03d", random.IntN(3), random.IntN(100)), noise(random, 500)
			set(t, m, key, value)
			_, err := m.V3().Put(ctx, mvcc.Put{Key: []byte(key), Value: []byte(value)})
			mustDo(t, err)
			written[key] = append(written[key], value)
		}
		time.Sleep(2 * time.Second)
		then()
		mustDo(t, m.Close(ctx))
	}
	first, second := member.Config{DataDir: t.TempDir()}, member.Config{DataDir: t.TempDir()}
	write(first, 300, func() {})
	mustDo(t, member.CopyDir(ctx, first.DataDir, second))
	write(second, 50, func() {})
	dataDir = filepath.Join(t.TempDir(), "crashed")
	write(second, 10, func() { mustDo(t, os.CopyFS(dataDir, os.DirFS(second.DataDir))) })
	return dataDir, written
}

func TestASalvageSavesWhatALastCopyStillHas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(0, 0))
		source, written := lastCopy(t, random)
		for pattern, mayLose := range map[string]int{
			"state/*.sst": 20, "state/*.blob": 0, "state/MANIFEST-*": 0, "state/OPTIONS-*": 0, "log/*.seg": 10, "identity.json": 0,
		} {
			for range 2 * *damageSeeds {
				damaged := filepath.Join(t.TempDir(), "damaged")
				mustDo(t, os.CopyFS(damaged, os.DirFS(source)))
				path, content := largestFile(t, damaged, pattern)
				offset := random.IntN(len(bytes.TrimRight(content, "\x00")) * 9 / 10) // a table ends with its index
				flipBit(t, path, offset)
				what := fmt.Sprintf("bit at %d of %s", offset, filepath.Base(path))
				if pattern == "state/*.sst" || pattern == "state/*.blob" {
					wantNoBackup(t, what, damaged)
				}

				to := member.Config{DataDir: t.TempDir()}
				losses, err := member.Salvage(t.Context(), damaged, to)
				mustDo(t, err)
				lost := countLost(t, to, written)
				if lost > 2*mayLose || lost > 0 && len(losses) == 0 {
					t.Errorf("%s: %d values are not the latest, and the losses are %q; want at most %d, and a report", what, lost, losses, 2*mayLose)
				}
				t.Logf("%s: %d lost: %q", what, lost, losses)
			}
		}
	})
}

func TestASalvageGoesOnWithoutAnyOneFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source, written := lastCopy(t, rand.New(rand.NewPCG(0, 0)))
		paths, err := fs.Glob(os.DirFS(source), "member/*/*")
		mustDo(t, err)
		for _, path := range paths {
			for how, damage := range map[string]func(string) error{
				"deleted": os.Remove,
				"emptied": func(path string) error { return os.Truncate(path, 0) },
			} {
				damaged := filepath.Join(t.TempDir(), "damaged")
				mustDo(t, os.CopyFS(damaged, os.DirFS(source)))
				mustDo(t, damage(filepath.Join(damaged, path)))
				to := member.Config{DataDir: t.TempDir()}
				losses, err := member.Salvage(t.Context(), damaged, to)
				if err != nil {
					t.Errorf("%s is %s: %v", path, how, err)
					continue
				}
				lost := countLost(t, to, written)
				if lost > 0 && len(losses) == 0 {
					t.Errorf("%s is %s: %d values are not the latest, but no loss is reported", path, how, lost)
				}
				t.Logf("%s is %s: %d lost: %q", path, how, lost, losses)
			}
		}
	})
}

func TestASalvageReportsADamagedEndOfTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		damaged, _ := lastCopy(t, rand.New(rand.NewPCG(0, 0)))
		path, content := largestFile(t, damaged, "log/*.seg")
		flipBit(t, path, len(bytes.TrimRight(content, "\x00"))-1)
		losses, err := member.Salvage(t.Context(), damaged, member.Config{DataDir: t.TempDir()})
		if err != nil || len(losses) != 1 || !strings.Contains(losses[0], "any writes after log entry") {
			t.Errorf("got the losses %q and the error %v, want the end of the log", losses, err)
		}
	})
}

func wantNoBackup(t *testing.T, what, dataDir string) {
	t.Helper()
	copyErr := member.CopyDir(t.Context(), dataDir, member.Config{DataDir: t.TempDir()})
	backupErr := member.Backup(t.Context(), dataDir, t.TempDir(), io.Discard)
	if !errors.Is(copyErr, raftstore.ErrCorrupt) || !errors.Is(backupErr, raftstore.ErrCorrupt) {
		t.Errorf("%s: the copy ends with %v, and the backup with %v; want ErrCorrupt", what, copyErr, backupErr)
	}
}

// countLost runs a salvaged member, and counts the keys of both key spaces that lack their latest value. No key
// may have a value that it never had, and each must take a new one.
func countLost(t *testing.T, cfg member.Config, written history) (lost int) {
	t.Helper()
	m, err := member.Open(t.Context(), cfg)
	mustDo(t, err)
	defer func() { mustDo(t, m.Close(t.Context())) }()
	mustDo(t, m.WaitLevel(t.Context(), kv.MaxLevel)) // the record of the level can be lost, too; the member raises it again
	for key, values := range written {
		ev, _ := m.Get(t.Context(), key, kv.GetOptions{})
		res, err := m.V3().Range(t.Context(), mvcc.Range{Span: mvcc.Key(key)})
		mustDo(t, err)
		found := []string{ev.Node.Value, ""}
		if len(res.KeyValues) > 0 {
			found[1] = string(res.KeyValues[0].Value)
		}
		for _, got := range found {
			if got != "" && !slices.Contains(values, got) {
				t.Errorf("%s has the value %.20q, which it never had", key, got)
			}
			if got != values[len(values)-1] {
				lost++
			}
		}
	}
	for _, dir := range []string{"/d0", "/d1", "/d2"} {
		_, v2Err := m.Delete(t.Context(), dir, kv.DeleteOptions{Dir: true, Recursive: true})
		if errors.Is(v2Err, kv.ErrKeyNotFound) { // one table file can hold a whole directory; its keys are counted above
			v2Err = nil
		}
		_, v3Err := m.V3().Delete(t.Context(), mvcc.Delete{Span: mvcc.Prefix(dir)})
		mustDo(t, errors.Join(v2Err, v3Err))
	}
	mustDo(t, errors.Join(m.V3().Compact(t.Context(), m.V3().Revision()), friend.Of(m.V3()).Clean(t.Context()), m.Verify(t.Context())))
	if s := m.V3().Status(); s.Keys != 0 || s.Bytes != 0 {
		t.Errorf("after the deletion of all keys, v3 counts %d keys and %d bytes", s.Keys, s.Bytes)
	}
	return lost
}
