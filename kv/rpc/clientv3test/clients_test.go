package clientv3test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/etcdutl/v3/snapshot"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"go.uber.org/zap"

	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/kv/snapfile"
)

func TestLocksOfClientsAndOfTheServerExcludeEachOther(t *testing.T) {
	nodes, c := startCluster(t, "strake", 3)
	ctx := t.Context()
	must(c.Put(ctx, "count", ""))
	var workers sync.WaitGroup
	for i, n := range nodes {
		c := n.connect()
		session := must(concurrency.NewSession(c))
		defer session.Close()
		mutex, service := concurrency.NewMutex(session, "lock"), v3lockpb.NewLockClient(c.ActiveConnection())
		count := func() { must(c.Put(ctx, "count", string(must(c.Get(ctx, "count")).Kvs[0].Value)+"x")) }
		workers.Go(func() {
			for round := range 20 {
				if (i+round)%2 == 0 {
					must(0, mutex.Lock(ctx))
					count()
					must(0, mutex.Unlock(ctx))
					continue
				}
				held := must(service.Lock(ctx, &v3lockpb.LockRequest{Name: []byte("lock"), Lease: int64(session.Lease())}))
				count()
				must(service.Unlock(ctx, &v3lockpb.UnlockRequest{Key: held.Key}))
			}
		})
	}
	workers.Wait()
	if got := len(must(c.Get(ctx, "count")).Kvs[0].Value); got != 60 {
		t.Errorf("the count is %d, want 60", got)
	}
}

func TestTheNextCandidateLeadsWhenALeaseExpires(t *testing.T) {
	_, c := startCluster(t, "strake", 1)
	ctx, service := t.Context(), v3electionpb.NewElectionClient(c.ActiveConnection())
	dying, next := must(concurrency.NewSession(c, concurrency.WithTTL(3))), must(concurrency.NewSession(c))
	defer next.Close()
	first := must(service.Campaign(ctx, &v3electionpb.CampaignRequest{Name: []byte("e"), Value: []byte("a"), Lease: int64(dying.Lease())}))
	observer := must(service.Observe(ctx, &v3electionpb.LeaderRequest{Name: []byte("e")}))
	seen := string(must(observer.Recv()).Kv.Value)
	must(service.Proclaim(ctx, &v3electionpb.ProclaimRequest{Leader: first.Leader, Value: []byte("b")}))
	dying.Orphan()
	must(0, concurrency.NewElection(next, "e").Campaign(ctx, "c"))
	if seen += string(must(observer.Recv()).Kv.Value) + string(must(observer.Recv()).Kv.Value); seen != "abc" {
		t.Errorf("the observer has seen %q, want abc", seen)
	}
}

func save(t *testing.T, c *clientv3.Client) string {
	file, r := filepath.Join(t.TempDir(), "snapshot"), must(c.SnapshotWithVersion(t.Context())).Snapshot
	defer r.Close()
	must(0, os.WriteFile(file, must(io.ReadAll(r)), 0o600))
	return file
}

func TestASnapshotGoesFromEtcdToStrakeAndBack(t *testing.T) {
	nodes, c := startCluster(t, "etcd", 1)
	ctx, lease := t.Context(), must(c.Grant(t.Context(), 3600)).ID
	for i := range 300 {
		must(c.Put(ctx, fmt.Sprint("app/", i%200), strings.Repeat("x", 10*i), clientv3.WithLease(lease*clientv3.LeaseID(i%2))))
	}
	seen := must(c.Delete(ctx, "app/11", clientv3.WithPrefix())).Header.Revision
	for _, name := range []string{"root", "app"} {
		must(c.RoleAdd(ctx, name))
		must(c.UserAdd(ctx, name, "secret"))
		must(c.UserGrantRole(ctx, name, name))
	}
	must(c.RoleGrantPermission(ctx, "app", "app/", "app0", clientv3.PermissionType(clientv3.PermRead)))
	must(c.AuthEnable(ctx))
	login := func(name string, n *node) *clientv3.Client {
		anonymous := connect(t, clientv3.Config{}, n)
		await(t, "a login", func(ctx context.Context) error {
			_, err := anonymous.Authenticate(ctx, name, "secret")
			return err
		})
		return connect(t, clientv3.Config{Username: name, Password: "secret"}, n)
	}
	content := func(n *node) string {
		app := login("app", n)
		if _, err := app.Put(ctx, "app/1", ""); !errors.Is(err, rpctypes.ErrPermissionDenied) {
			t.Errorf("%s: a reader writes with the error %v", n.kind, err)
		}
		all, l := must(app.Get(ctx, "app/", clientv3.WithPrefix())), must(login("root", n).TimeToLive(ctx, lease, clientv3.WithAttachedKeys()))
		if all.Header.Revision < seen {
			t.Errorf("%s has revision %d, want at least %d", n.kind, all.Header.Revision, seen)
		}
		return fmt.Sprint(all.Kvs, l.GrantedTTL, len(l.Keys))
	}
	want := content(nodes[0])

	ours, back := plan(t, "strake", 1)[0], plan(t, "etcd", 1)[0]
	must(0, snapfile.Read(save(t, login("root", nodes[0])), snapfile.Options{}, func(d mvcc.Dump) error {
		return member.RestoreV3(ctx, d, member.Config{Name: ours.name, DataDir: ours.dir, AdvertisePeerURLs: []string{peerURL(ours.address)}})
	}))
	ours.start()
	file := save(t, login("root", ours))
	must(snapshot.NewV3(zap.NewNop()).Status(file))
	must(0, snapshot.NewV3(zap.NewNop()).Restore(snapshot.RestoreConfig{
		SnapshotPath: file, Name: back.name, OutputDataDir: back.dir, PeerURLs: []string{peerURL(back.address)}, InitialCluster: back.cluster,
	}))
	back.start()
	for _, n := range []*node{ours, back} {
		if got := content(n); got != want {
			t.Errorf("%s has %.300s, want %.300s", n.kind, got, want)
		}
	}

	must(0, os.Truncate(file, 8192+32))
	for _, o := range []snapfile.Options{{}, {SkipChecksum: true}} {
		if err := snapfile.Read(file, o, func(mvcc.Dump) error { return nil }); !errors.Is(err, snapfile.ErrDamaged) {
			t.Errorf("a truncated file with %+v: got %v, want ErrDamaged", o, err)
		}
	}
}
