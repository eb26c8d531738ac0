//go:build linux

package floating_test

import (
	"context"
	"fmt"
	"log"
	"net/netip"
	"os"
	"os/signal"

	"github.com/strakeproject/strake/overlay/floating"
)

// The machines 192.0.2.1 and 192.0.2.2 share the address 192.0.2.10. This program runs on the first.
// The second one sets rank 1, and lists the first one as its peer.
func Example() {
	keeper := floating.New(floating.Config{})
	err := keeper.Set([]floating.Address{{
		Addr:  netip.MustParseAddr("192.0.2.10"),
		Rank:  0,
		Peers: []netip.Addr{netip.MustParseAddr("192.0.2.2")},
	}})
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	go func() {
		for range keeper.Changes() {
			for _, s := range keeper.Status() {
				fmt.Println(s.Addr, "held:", s.Held, s.Problem)
			}
		}
	}()
	if err := keeper.Run(ctx); err != nil {
		log.Print(err)
	}
}

func ExampleKeeper_Set() {
	keeper := floating.New(floating.Config{})
	fmt.Println(keeper.Set([]floating.Address{{Addr: netip.MustParseAddr("192.0.2.10")}}))
	fmt.Println(keeper.Set([]floating.Address{{Addr: netip.MustParseAddr("224.0.0.1")}}))
	// Output:
	// <nil>
	// floating: address 224.0.0.1: not a global or private unicast address
}
