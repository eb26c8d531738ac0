//go:build linux

// Command overlay joins an overlay network from a program of your own, beside hosts that run flanneld.
// It needs root, and changes the devices, routes and firewall rules of its network namespace.
//
//	etcdctl set /coreos.com/network/config '{"Network": "10.1.0.0/16", "Backend": {"Type": "vxlan"}}'
//	overlay http://10.0.0.1:2379
//
// After Ctrl-C it leaves the network and removes its changes.
package main

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"os"
	"os/signal"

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
