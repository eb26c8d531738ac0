package member_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/member"
)

func openIn(t *testing.T, dir string) *member.Member {
	t.Helper()
	m, err := member.Open(t.Context(), member.Config{DataDir: dir, HeartbeatInterval: heartbeat, ElectionTimeout: election})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// TestACopyOfARunningMemberHasWhatItHad copies a member with CopyDir and with Backup while
// a client writes to the member.
func TestACopyOfARunningMemberHasWhatItHad(t *testing.T) {
	dir := t.TempDir()
	data, copied, restored := filepath.Join(dir, "data"), filepath.Join(dir, "copied"), filepath.Join(dir, "restored")
	m := openIn(t, data)
	set(t, m, "/before", "1")
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := 0; ctx.Err() == nil; i++ {
			if _, err := m.Set(ctx, fmt.Sprint("/n/", i%100), strings.Repeat("v", 1000), kv.SetOptions{}); err != nil && ctx.Err() == nil {
				t.Error(err)
				return
			}
		}
	}()
	errCopy := member.CopyDir(t.Context(), data, member.Config{DataDir: copied, Name: "other"})
	var stream bytes.Buffer
	errBackup := member.Backup(t.Context(), data, filepath.Join(dir, "scratch"), &stream)
	cancel()
	<-done
	if err := errors.Join(errCopy, errBackup, m.Close(t.Context())); err != nil {
		t.Fatal(err)
	}
	if err := member.Restore(t.Context(), bytes.NewReader(stream.Bytes()), member.Config{DataDir: restored}); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{copied, restored} {
		twin := openIn(t, dir)
		wantValue(t, twin, "/before", "1", kv.GetOptions{Quorum: true})
		if twin.ClusterID() == m.ClusterID() || twin.ID() == m.ID() {
			t.Errorf("%s believes that it is the original", dir)
		}
		if err := twin.Close(t.Context()); err != nil {
			t.Error(err)
		}
	}
	if err := member.CopyDir(t.Context(), data, member.Config{DataDir: copied}); err == nil || !strings.Contains(err.Error(), "exists already") {
		t.Errorf("copy onto a member: %v", err)
	}
	if err := member.Restore(t.Context(), bytes.NewReader(stream.Bytes()[:stream.Len()/2]), member.Config{DataDir: filepath.Join(dir, "half")}); err == nil {
		t.Error("half a backup was restored")
	}
	if _, err := os.Stat(filepath.Join(dir, "half", "member")); err == nil {
		t.Error("half a backup has left something behind")
	}
}

func TestAMemberWithALogOfAnotherKindIsRefused(t *testing.T) {
	dir := t.TempDir()
	log, err := pebble.Open(filepath.Join(dir, "member", "log"), &pebble.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if err := log.Close(); err != nil {
		t.Fatal(err)
	}
	m, err := member.Open(t.Context(), member.Config{DataDir: dir})
	if err == nil {
		m.Close(t.Context())
		t.Fatal("it was opened")
	}
	if !strings.Contains(err.Error(), "it holds a Pebble database (") {
		t.Errorf("open: %v", err)
	}
}

func TestTheLastMemberLeftGoesOnAlone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		for i, m := range c.members {
			<-m.Ready()
			set(t, m, "/a", string(rune('0'+i)))
		}
		// Two members are a quorum, so member 0 may not have the last value yet. A quorum read
		// waits for it.
		wantValue(t, c.members[0], "/a", "2", kv.GetOptions{Quorum: true})
		clusterID := c.members[0].ClusterID()
		lost := []uint64{c.members[1].ID(), c.members[2].ID()}
		for i := range c.members {
			c.halt(i)
		}
		c.gone[1], c.gone[2] = true, true
		c.tune = func(cfg *member.Config) { cfg.ForceNewCluster = true }
		c.start(0)
		m := c.members[0]
		wantValue(t, m, "/a", "2", kv.GetOptions{Quorum: true})
		set(t, m, "/b", "3")
		if got := m.Members(); len(got) != 1 || got[0].PeerURLs[0] != c.initial[0].URLs[0] {
			t.Errorf("members are %+v", got)
		}
		if m.ClusterID() == clusterID {
			t.Error("the cluster is still the one that the lost members belong to")
		}
		waitFor(t, func() bool { return !m.Published(lost[0]) && !m.Published(lost[1]) })
		// Members can be added to the new cluster.
		c.tune = nil
		i := c.add(0)
		c.awaitVote(i)
		wantValue(t, c.members[i], "/b", "3", kv.GetOptions{Quorum: true})
	})
}

func TestWithoutDataAForcedClusterIsAnOrdinaryOne(t *testing.T) {
	dir, logDir := t.TempDir(), t.TempDir()
	open := func() *member.Member {
		m, err := member.Open(t.Context(), member.Config{
			DataDir: dir, LogDir: logDir, ForceNewCluster: true, HeartbeatInterval: heartbeat, ElectionTimeout: election,
		})
		if err != nil {
			t.Fatal(err)
		}
		return m
	}
	if there, err := member.Exists(dir); there || err != nil {
		t.Errorf("before the first start there is a member: %v, %v", there, err)
	}
	m := open()
	if want := member.InitialID([]string{member.DefaultPeerURL}, member.DefaultToken); m.ID() != want {
		t.Errorf("id %x, want %x", m.ID(), want)
	}
	set(t, m, "/a", "1")
	if err := m.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	if there, err := member.Exists(dir); !there || err != nil {
		t.Errorf("after it there is none: %v, %v", there, err)
	}
	m = open()
	defer m.Close(t.Context())
	wantValue(t, m, "/a", "1", kv.GetOptions{Quorum: true})
}
