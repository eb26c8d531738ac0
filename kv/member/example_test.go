package member_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
)

// A cluster with one member. For several members, give all of them the same InitialCluster.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "member")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	m, err := member.Open(ctx, member.Config{Name: "one", DataDir: dir})
	if err != nil {
		log.Fatal(err)
	}
	defer m.Close(ctx)

	_, err = m.Set(ctx, "/greeting", "hello", kv.SetOptions{})
	if err != nil {
		log.Fatal(err)
	}
	ev, err := m.Get(ctx, "/greeting", kv.GetOptions{Quorum: true})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(ev.Node.Value)
	fmt.Println("leads itself:", m.Leader() == m.ID())
	// Output:
	// hello
	// leads itself: true
}

// A second member joins over TLS, and leaves again.
func ExampleMember_AddMember() {
	ctx, dir := context.Background(), must(os.MkdirTemp("", "member"))
	defer os.RemoveAll(dir)
	cert, key, err := member.SelfSigned(dir, "127.0.0.1") // in production, your authority signs one for each member
	check(err)
	peerTLS := must(httppeer.LoadTLS(httppeer.TLSConfig{CertFile: cert, KeyFile: key, CAFile: cert}))
	listen := func(name string) member.Config {
		listeners := must(member.ListenTLS(ctx, []string{"https://127.0.0.1:0"}, peerTLS.Server()))
		return member.Config{
			Name: name, DataDir: filepath.Join(dir, name), PeerTLS: peerTLS, PeerListeners: listeners,
			AdvertisePeerURLs: []string{"https://" + listeners[0].Addr().String()},
		}
	}

	one := listen("one")
	first := must(member.Open(ctx, one))
	defer first.Close(ctx)
	<-first.Ready()
	must(first.Set(ctx, "/greeting", "hello", kv.SetOptions{}))

	two := listen("two")
	two.Existing = true
	two.InitialCluster = []raftstore.InitialMember{
		{Name: one.Name, URLs: one.AdvertisePeerURLs},
		{Name: two.Name, URLs: two.AdvertisePeerURLs},
	}
	added := must(first.AddMember(ctx, two.AdvertisePeerURLs))
	second := must(member.Open(ctx, two))
	defer second.Close(ctx)
	for slices.ContainsFunc(first.Members(), func(m kv.Member) bool { return m.Learner }) {
		time.Sleep(10 * time.Millisecond) // the new member gets its vote when it has caught up
	}
	fmt.Println(must(second.Get(ctx, "/greeting", kv.GetOptions{Quorum: true})).Node.Value)

	check(first.RemoveMember(ctx, added.ID))
	<-second.Done()
	fmt.Println("removed:", errors.Is(second.Err(), kv.ErrMemberRemoved))
	// Output:
	// hello
	// removed: true
}

// Back up a running member, and start a new cluster from the backup.
func ExampleBackup() {
	ctx, dir := context.Background(), must(os.MkdirTemp("", "member"))
	defer os.RemoveAll(dir)
	old := member.Config{DataDir: filepath.Join(dir, "old")}
	m := must(member.Open(ctx, old))
	defer m.Close(ctx)
	must(m.Set(ctx, "/greeting", "hello", kv.SetOptions{}))

	var backup bytes.Buffer
	check(member.Backup(ctx, old.DataDir, filepath.Join(dir, "scratch"), &backup))

	cfg := member.Config{DataDir: filepath.Join(dir, "new")}
	check(member.Restore(ctx, &backup, cfg))
	restored := must(member.Open(ctx, cfg))
	defer restored.Close(ctx)
	fmt.Println(must(restored.Get(ctx, "/greeting", kv.GetOptions{Quorum: true})).Node.Value)
	// Output: hello
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}
