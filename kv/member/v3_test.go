package member_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/mvcc"
)

func putV3(t *testing.T, m *member.Member, key, value string) int64 {
	t.Helper()
	if err := m.WaitLevel(t.Context(), kv.V3Level); err != nil {
		t.Fatal(err)
	}
	res, err := m.V3().Put(t.Context(), mvcc.Put{Key: []byte(key), Value: []byte(value)})
	if err != nil {
		t.Fatal(err)
	}
	return res.Revision
}

func wantV3(t *testing.T, m *member.Member, key, value string) {
	t.Helper()
	res, err := m.V3().Range(t.Context(), mvcc.Range{Span: mvcc.Key(key)})
	if err != nil || len(res.KeyValues) != 1 || string(res.KeyValues[0].Value) != value {
		t.Errorf("v3 key %s: got %+v, %v, want %q", key, res, err, value)
	}
}

func TestNoV3CommandEntersTheLogWhileAMemberMayGoBack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var released atomic.Bool
		c := newTunedCluster(t, 3, func(cfg *member.Config) {
			cfg.HoldLevel = func() error {
				if released.Load() {
					return nil
				}
				return errors.New("on trial")
			}
		})
		_, other := c.leader()
		m := c.members[other]
		if _, err := m.V3().Put(t.Context(), mvcc.Put{Key: []byte("/a")}); !errors.Is(err, errors.ErrUnsupported) || !errors.Is(err, kv.ErrNotApplied) {
			t.Errorf("below the level: got %v, want unsupported and not applied", err)
		}
		released.Store(true)
		set(t, m, "/a", "v2")
		if revision := putV3(t, m, "/a", "v3"); revision != 2 {
			t.Errorf("the first write has revision %d, want 2", revision)
		}
		for _, m := range c.members {
			wantV3(t, m, "/a", "v3")
			wantValue(t, m, "/a", "v2", kv.GetOptions{Quorum: true})
		}
	})
}

func TestASnapshotBringsV3KeysLeasesAndEvents(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTunedCluster(t, 3, func(cfg *member.Config) { cfg.LogRetainBytes, cfg.LogCapBytes = 16<<10, 16<<10 })
		l, f := c.leader()
		leader, follower, ctx := c.members[l], c.members[f], t.Context()
		first := putV3(t, follower, "first", "")
		stream := friend.Of(follower.V3()).NewStream()
		defer stream.Close()
		if _, _, err := stream.Watch(0, mvcc.Watch{Span: mvcc.Prefix("k")}); err != nil {
			t.Fatal(err)
		}
		c.net.isolate(f)
		lease, err := leader.V3().Grant(ctx, mvcc.Lease{TTL: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		_, behind := follower.Log()
		last := first
		for oldest, _ := leader.Log(); oldest <= behind+10; oldest, _ = leader.Log() {
			last = putV3(t, leader, fmt.Sprint("k", last%7), strings.Repeat("x", 4<<10))
			time.Sleep(heartbeat) // the fake clock must advance before the leader shortens its log
		}
		c.net.heal()
		for next := first + 1; next <= last; {
			<-stream.Ready()
			_, changes, err := stream.Poll(ctx)
			for _, e := range changes.Events {
				if next++; e.KeyValue.ModRevision != next-1 {
					t.Fatalf("got the event of revision %d, want %d", e.KeyValue.ModRevision, next-1)
				}
			}
			if err != nil || changes.Compacted != 0 {
				t.Fatalf("the watch has ended: %v, %d", err, changes.Compacted)
			}
		}
		if renewed, err := follower.V3().KeepAlive(ctx, lease.ID); err != nil || renewed[0] != lease {
			t.Errorf("the renewal returns %v, %v, want %v", renewed, err, lease)
		}
		waitFor(t, func() bool { return follower.Snapshots() > 0 })
	})
}

func TestAfterShrinkLogMembersCatchUpAndRestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		l, f := c.leader()
		putV3(t, c.members[l], "a", "old")
		c.halt(f)
		putV3(t, c.members[l], "a", "new")
		_, missed := c.members[l].Log()
		others := []int{(f + 1) % 3, (f + 2) % 3}
		for _, i := range others {
			waitFor(t, func() bool { // a leader keeps the entries until it notices the loss
				if err := c.members[i].ShrinkLog(t.Context()); err != nil {
					t.Fatal(err)
				}
				oldest, _ := c.members[i].Log()
				return oldest > missed
			})
		}
		for _, i := range others {
			c.halt(i)
		}
		for i := range 3 {
			c.start(i)
		}
		for _, m := range c.members {
			waitFor(t, func() bool { return m.CheckHealth(t.Context()) == nil })
			wantV3(t, m, "a", "new")
		}
		if c.members[f].Snapshots() == 0 {
			t.Error("the member that lagged got no snapshot")
		}
	})
}

func TestARefusedRestoreLeavesNoDirectory(t *testing.T) {
	t.Parallel()
	ctx, parent := t.Context(), t.TempDir()
	to := member.Config{DataDir: parent + "/new/data"}
	damaged := mvcc.Dump{Revision: 1, Keys: func(yield func(*mvcc.KeyValue, error) bool) { yield(nil, errors.New("damaged")) }}
	for name, restore := range map[string]func() error{
		"Restore":   func() error { return member.Restore(ctx, strings.NewReader("no backup"), to) },
		"RestoreV3": func() error { return member.RestoreV3(ctx, damaged, to) },
	} {
		refusal := restore()
		if left, err := os.ReadDir(parent); refusal == nil || err != nil || len(left) > 0 {
			t.Errorf("%s returns %v and leaves %v, %v; want an error and an empty parent", name, refusal, left, err)
		}
	}
}

func TestABackupHasBothKeySpaces(t *testing.T) {
	ctx, from, to := t.Context(), member.Config{DataDir: t.TempDir()}, member.Config{DataDir: t.TempDir()}
	open := func(cfg member.Config) *member.Member {
		cfg.HeartbeatInterval, cfg.ElectionTimeout = 20*time.Millisecond, 200*time.Millisecond
		m, err := member.Open(ctx, cfg)
		if err != nil {
			t.Fatal(err)
		}
		return m
	}
	m := open(from)
	defer m.Close(ctx)
	set(t, m, "/a", "v2")
	seen := putV3(t, m, "a", "v3") // only the log has it yet
	var backup bytes.Buffer
	if err := errors.Join(member.Backup(ctx, from.DataDir, t.TempDir(), &backup), member.Restore(ctx, bytes.NewReader(backup.Bytes()), to)); err != nil {
		t.Fatal(err)
	}
	restored := open(to)
	defer restored.Close(ctx)
	wantValue(t, restored, "/a", "v2", kv.GetOptions{Quorum: true})
	wantV3(t, restored, "a", "v3")
	if st := restored.V3().Status(); st.Revision < seen+1e9 || st.Compacted != st.Revision {
		t.Errorf("after the restore of revision %d: got %+v, want a billion more and no history", seen, st)
	}

	copied, fromFile, fromDir, fromDump := member.Config{DataDir: t.TempDir()}, member.Config{DataDir: t.TempDir()}, member.Config{DataDir: t.TempDir()}, member.Config{DataDir: t.TempDir()}
	if err := errors.Join(member.CopyDir(ctx, from.DataDir, copied), friend.Of(new(member.Member)).SkipIndexes(ctx, copied, 100)); err != nil {
		t.Fatal(err)
	}
	skipped := open(copied)
	defer skipped.Close(ctx)
	if st := skipped.V3().Status(); st.Revision != seen+100 || st.Compacted != st.Revision {
		t.Errorf("after skipping 100 revisions from %d: got %+v", seen, st)
	}

	// Each further restore of the same data passes the revisions of the one before.
	seen = putV3(t, restored, "a", "later")
	for i, restore := range []func() error{
		func() error { return member.Restore(ctx, &backup, fromFile) },
		func() error { return member.RestoreDir(ctx, from.DataDir, fromDir) },
		func() error {
			return m.V3().Export(ctx, func(d mvcc.Dump) error { return member.RestoreV3(ctx, d, fromDump) })
		},
	} {
		if err := restore(); err != nil {
			t.Fatal(err)
		}
		again := open([]member.Config{fromFile, fromDir, fromDump}[i])
		defer again.Close(ctx)
		for _, err := range again.V3().Watch(ctx, mvcc.Watch{Span: mvcc.Key("a"), From: seen + 1}) {
			if !errors.Is(err, mvcc.ErrCompacted) {
				t.Errorf("restore %d: a watch after revision %d gets %v, want ErrCompacted", i, seen, err)
			}
		}
		seen = putV3(t, again, "a", "later")
	}
}

func TestANewClusterHasItsLevelAfterTheLossOfAnyMember(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for _, losesLeader := range []bool{false, true} {
			c := newCluster(t, 3)
			for _, m := range c.members {
				<-m.Ready()
			}
			lost, other := c.leader()
			if !losesLeader {
				lost, other = other, lost
			}
			c.net.isolate(lost)
			waitFor(t, func() bool { return c.members[other].Level() == kv.MaxLevel })
		}
	})
}

func TestImportersOfTheStoreCompileNoGRPC(t *testing.T) {
	t.Parallel()
	out, err := exec.Command("go", "list", "-deps", ".", "..", "../client", "../httpapi", "../mvcc", "../../raftstore").Output()
	if err != nil || !bytes.Contains(out, []byte("pebble")) {
		t.Fatalf("go list: %v, %s", err, out)
	}
	for name := range strings.Lines(string(out)) {
		if strings.Contains(name, "grpc") || strings.Contains(name, "go.etcd.io/etcd") {
			t.Errorf("they import %s", strings.TrimSpace(name))
		}
	}
}
