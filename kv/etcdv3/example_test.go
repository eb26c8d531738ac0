package etcdv3_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/etcdv3"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/server"
)

// serve stands for the etcd that you have.
func serve() (urls []string, stop func()) {
	dir := must(os.MkdirTemp("", "etcd"))
	local := []string{"http://127.0.0.1:0"}
	s := server.New(server.Config{Member: member.Config{DataDir: dir}, ListenClientURLs: local, ListenPeerURLs: local})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = s.Run(ctx) })
	return must(s.Ready(ctx)).ClientURLs, func() {
		cancel()
		running.Wait()
		_ = os.RemoveAll(dir)
	}
}

// Take a lock in etcd.
func Example() {
	urls, stop := serve()
	defer stop()

	c, err := clientv3.New(clientv3.Config{Endpoints: urls}) // such as "10.0.0.1:2379"
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	store := etcdv3.New(c)

	err = kv.Lock(context.Background(), store, "/locks/backup", kv.LockOptions{}, func(context.Context, uint64) error {
		fmt.Println("the lock is held")
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: the lock is held
}
