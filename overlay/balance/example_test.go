//go:build linux

package balance_test

import (
	"context"
	"fmt"
	"log"
	"net/netip"
	"os"
	"os/signal"

	"github.com/strakeproject/strake/overlay/balance"
)

// Port 80 of a floating address goes to a container on this machine, and to a server on another one.
// The program needs root.
func Example() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()

	b := balance.New(balance.Config{})
	err := b.Set([]balance.Port{{
		Addr: netip.MustParseAddr("192.0.2.10"),
		Port: 80,
		Backends: []balance.Backend{
			{Addr: netip.MustParseAddrPort("192.0.2.1:8080"), Local: true},
			{Addr: netip.MustParseAddrPort("192.0.2.2:8080")},
		},
	}})
	if err == nil {
		err = b.Run(ctx) // the rules stay when it returns
	}
	if err != nil {
		log.Print(err)
	}
}

// A port without an address is on every machine. So its backends need another port.
func ExampleBalancer_Set() {
	b := balance.New(balance.Config{})
	backends := []balance.Backend{{Addr: netip.MustParseAddrPort("192.0.2.2:8080")}}
	fmt.Println(b.Set([]balance.Port{{Port: 80, Backends: backends}}))
	fmt.Println(b.Set([]balance.Port{{Port: 8080, Backends: backends}}))
	// Output:
	// <nil>
	// balance port 8080: backend 192.0.2.2:8080 has the same port, so packets would loop
}
