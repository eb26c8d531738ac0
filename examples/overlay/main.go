//go:build linux

// Command overlay connects hosts with VXLAN, also hosts that run flanneld. Run it on each host, with the URL of one store.
// It needs root, and changes the devices, routes and firewall rules of its network namespace.
//
//	overlay http://10.0.0.1:2379
//
// After Ctrl-C it leaves the network and removes its changes.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"os/signal"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/dataplane"
	"github.com/strakeproject/strake/overlay/nat"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

func run(endpoints []string) error {
	store, err := client.New(client.Config{Endpoints: endpoints})
	if err != nil {
		return err
	}
	defer store.Close()
	const config = `{"Network": "10.1.0.0/16", "Backend": {"Type": "vxlan"}}`
	_, err = store.Create(context.Background(), overlay.DefaultPrefix+"/config", config, kv.CreateOptions{})
	if err != nil && !errors.Is(err, kv.ErrKeyExists) { // the first host decides
		return err
	}
	host := dataplane.Config{Firewall: nat.Config{Masquerade: true, Forward: true}}
	network, err := overlay.New(overlay.Config{
		Store: store, Backend: host.Backend, IPMasq: true, Logger: slog.Default(),
		Notify: func(s overlay.Status) {
			if s.Phase == overlay.PhaseHeld {
				fmt.Printf("containers can use %s with MTU %d, and reach %d other hosts\n", s.Lease.Subnet, s.MTU, s.Peers)
			}
		},
	})
	if err != nil {
		return err
	}
	interrupted, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	ctx, cancel := context.WithCancelCause(context.Background())
	context.AfterFunc(interrupted, func() { cancel(overlay.ErrLeave) })
	return network.Run(ctx)
}
