//go:build linux

package daemon_test

import (
	"context"
	"fmt"
	"log"
	"net/netip"
	"os"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/daemon"
	"github.com/strakeproject/strake/overlay/underlay"
)

// Join all networks of the store. The backend of this example only leases a subnet. Without Backend, the
// daemon also creates devices, routes and firewall rules.
func Example() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	store := memory.New()
	defer store.Close()
	config := `{"Network": "10.1.0.0/16", "SubnetMin": "10.1.5.0", "SubnetMax": "10.1.5.0", "Backend": {"Type": "alloc"}}`
	if _, err := store.Set(ctx, "/coreos.com/network/blue/config", config, kv.SetOptions{}); err != nil {
		log.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "overlay")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	d, err := daemon.New(daemon.Config{
		Store: store, WatchNetworks: true, SubnetDir: dir, StateDir: dir, MachineID: "web1",
		Underlay: underlay.Options{PublicIP: netip.MustParseAddr("192.0.2.1")},
		Backend:  func(overlay.NetworkConfig) (overlay.Backend, error) { return overlay.Alloc{MTU: 1500}, nil },
		Notify: func(name string, s overlay.Status) {
			if s.Phase == overlay.PhaseHeld && ctx.Err() == nil {
				fmt.Println(name, s.Lease.Subnet)
				cancel()
			}
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(d.Run(ctx))
	// Output:
	// blue 10.1.5.0/24
	// context canceled
}
