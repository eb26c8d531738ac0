// Command machine writes the state and a backup of a cluster with one machine, a unit and a secret. The
// script record runs it with the packages of a release. Its keys protect nothing else.
package main

import (
	"context"
	"log"
	"net/netip"
	"os"
	"time"

	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	check(os.Chdir(os.Args[1]))
	cfg := cluster.Config{Dir: "machine", ClientPort: 22379, PeerPort: 22380}
	id, err := cluster.Create(ctx, cfg, trust.Machine{Name: "m1", ID: "m1", Addr: netip.MustParseAddr("127.23.79.2")}, 3)
	check(err)
	node, err := cluster.New(cfg, id)
	check(err)
	go node.Run(context.Background()) // ends with the process, as in a crash
	for node.Err() != nil && ctx.Err() == nil {
		time.Sleep(50 * time.Millisecond)
	}
	time.Sleep(10 * time.Second) // the cluster reaches the level of the release
	reg := registry.New(node.Store(), registry.Config{SecretKey: id.Secret()})
	check(reg.SetSecret(ctx, "password", []byte("hunter2")))
	file, err := unit.NewFile([]unit.Option{{Section: "Service", Name: "ExecStart", Value: "/bin/sleep infinity"}})
	check(err)
	check(reg.CreateUnit(ctx, "web.service", file, registry.Launched))
	backup, err := os.Create("machine-backup")
	check(err)
	check(node.Backup(ctx, backup))
	check(backup.Close())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
