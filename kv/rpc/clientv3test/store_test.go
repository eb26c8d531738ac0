package clientv3test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/etcdv3"
	"github.com/strakeproject/strake/kv/internal/storetest"
	"github.com/strakeproject/strake/kv/memory"
)

func TestTheStoreOnEtcdFollowsTheModel(t *testing.T) {
	_, c := startCluster(t, "etcd", 1)
	reference := memory.New()
	t.Cleanup(func() { reference.Close() })
	storetest.Model(t, etcdv3.New(c), reference)
}

func TestAFollowerOnEtcdMissesNothingInACompaction(t *testing.T) {
	nodes, c := startCluster(t, "etcd", 1)
	store := etcdv3.New(c)
	first := must(store.Set(t.Context(), "/d/a", "1", kv.SetOptions{}))
	for dir, err := range kv.Follow(t.Context(), store, "/d") {
		if err != nil {
			continue
		}
		if got := fmt.Sprint(len(dir.Nodes), dir.Nodes[0].Key); got == "1/d/b" {
			break
		} else if got != "1/d/a" {
			continue
		}
		nodes[0].kill()
		nodes[0].start()
		other := nodes[0].connect()
		must(other.Put(t.Context(), "/d/b", "2"))
		must(other.Delete(t.Context(), "/d/a"))
		must(other.Compact(t.Context(), must(other.Put(t.Context(), "/other", "")).Header.Revision))
	}
	w, err := store.Watch(t.Context(), "/d/a", kv.WatchOptions{From: first.Node.ModifiedIndex})
	if err == nil {
		for _, err = range w.Events {
			break
		}
	}
	if !errors.Is(err, kv.ErrHistoryCleared) {
		t.Errorf("a watch of the compacted past: got %v, want ErrHistoryCleared", err)
	}
}

func TestAChooserOnEtcdWaitsForTheKeysOfAnOperator(t *testing.T) {
	nodes, c := startCluster(t, "etcd", 1)
	store := must(etcdv3.Choose(etcdv3.Config{Client: client.Config{Endpoints: endpoints(nodes)}, Dir: "/net", Marker: "subnets"}))
	defer store.Close()
	if _, err := store.Get(t.Context(), "/net/config", kv.GetOptions{}); !strings.Contains(fmt.Sprint(err), "no keys yet below /net") {
		t.Errorf("got %v, want an error that asks for the keys", err)
	}
	must(c.Put(t.Context(), "/net/config", "{}"))
	await(t, "the config", func(ctx context.Context) error {
		_, err := store.Get(ctx, "/net/config", kv.GetOptions{})
		return err
	})
}

func TestAWatchReportsThatEtcdIsAway(t *testing.T) {
	nodes, c := startCluster(t, "etcd", 1)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	w := must(etcdv3.New(c).Watch(ctx, "/a", kv.WatchOptions{}))
	nodes[0].kill()
	for _, err := range w.Events {
		if !errors.Is(err, kv.ErrInternal) {
			t.Errorf("got %v, want ErrInternal", err)
		}
	}
}
