//go:build linux

package cluster_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"log"
	"net/http"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
)

// Two machines share a store. They use the same ports, so each needs an address of its own.
func Example() {
	dir := must(os.MkdirTemp("", "cluster"))
	defer os.RemoveAll(dir)
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	// The first machine creates the cluster.
	cfg := cluster.Config{Dir: dir + "/a", ClientPort: 12379, PeerPort: 12380}
	self := trust.Machine{Name: "a", ID: "a", Addr: netip.MustParseAddr("127.0.27.1")}
	id, err := cluster.Create(ctx, cfg, self, 3)
	if err != nil {
		log.Fatal(err)
	}
	node, err := cluster.New(cfg, id)
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()
	running.Go(func() { node.Run(ctx) })
	err = node.Ready(ctx)
	if err != nil {
		log.Fatal(err)
	}
	_, err = node.Store().Set(ctx, "/config/color", "red", kv.SetOptions{})
	if err != nil {
		log.Fatal(err)
	}

	// It serves joins on another port, because a new machine has no certificate yet.
	joins := must(tls.Listen("tcp", self.Addr.String()+":0", id.Server(tls.VerifyClientCertIfGiven)))
	defer joins.Close()
	go http.Serve(joins, id.JoinHandler(node.Store()))
	token := must(id.NewToken(ctx, node.Store(), time.Hour))

	// The second machine joins.
	cfg.Dir = dir + "/b"
	self = trust.Machine{Name: "b", ID: "b", Addr: netip.MustParseAddr("127.0.27.2")}
	id = must(trust.Join(ctx, cfg.Dir, joins.Addr().String(), token, self))
	second := must(cluster.New(cfg, id))
	defer second.Close()
	running.Go(func() { second.Run(ctx) })
	if err := second.Ready(ctx); err != nil {
		log.Fatal(err)
	}
	fmt.Println(must(second.Store().Get(ctx, "/config/color", kv.GetOptions{})).Node.Value)
	// Output: red
}
