//go:build linux

// Command floating gives servers on several machines one address, without a cluster or a store.
// One machine holds the address and balances its port over all machines. If it fails, the next one
// takes the address.
//
// The arguments are the address of the service and the servers. Run the same command as root on
// each machine:
//
//	floating 192.0.2.10:80 192.0.2.1:8080 192.0.2.2:8080
//
// After Ctrl-C the address stays for 10 seconds, so a restart loses no connection. The nftables
// table "floating" stays until you delete it.
package main

import (
	"context"
	"errors"
	"log"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/overlay/balance"
	"github.com/strakeproject/strake/overlay/floating"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

func run(args []string) error {
	if len(args) < 2 {
		return errors.New("usage: floating ADDRESS:PORT SERVER:PORT [SERVER:PORT ...]")
	}
	service, err := netip.ParseAddrPort(args[0])
	if err != nil {
		return err
	}
	own, err := net.InterfaceAddrs()
	if err != nil {
		return err
	}
	// A machine without a server is the last candidate.
	address := floating.Address{Addr: service.Addr(), Rank: len(args) - 1}
	port := balance.Port{Addr: service.Addr(), Port: service.Port()}
	for i, arg := range args[1:] {
		server, err := netip.ParseAddrPort(arg)
		if err != nil {
			return err
		}
		local := slices.ContainsFunc(own, func(a net.Addr) bool {
			subnet, ok := a.(*net.IPNet)
			return ok && subnet.IP.Equal(server.Addr().AsSlice())
		})
		if local {
			address.Rank = i
		}
		address.Peers = append(address.Peers, server.Addr())
		port.Backends = append(port.Backends, balance.Backend{Addr: server, Local: local})
	}

	balancer := balance.New(balance.Config{Table: "floating", Logger: slog.Default()})
	keeper := floating.New(floating.Config{Logger: slog.Default()})
	if err := errors.Join(balancer.Set([]balance.Port{port}), keeper.Set([]floating.Address{address})); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return balancer.Run(ctx) })
	tasks.Go(func() error {
		// A machine that cannot balance the port must not hold the address.
		if err := balancer.Sync(ctx); err != nil {
			return err
		}
		return keeper.Run(ctx)
	})
	return tasks.Wait()
}
