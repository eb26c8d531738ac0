//go:build linux

package dataplane_test

import (
	"context"
	"log"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/dataplane"
	"github.com/strakeproject/strake/overlay/nat"
)

// Connect this host with the backend that the config names, and let its containers reach the internet. It needs
// root. All hosts must share the store.
func Example() {
	ctx := context.Background()
	store := memory.New()
	defer store.Close()
	const config = `{"Network": "10.1.0.0/16", "Backend": {"Type": "wireguard"}}`
	if _, err := store.Set(ctx, overlay.DefaultPrefix+"/config", config, kv.SetOptions{}); err != nil {
		log.Fatal(err)
	}

	host := dataplane.Config{Firewall: nat.Config{Masquerade: true, Forward: true}}
	network, err := overlay.New(overlay.Config{Store: store, Backend: host.Backend, IPMasq: true})
	if err != nil {
		log.Fatal(err)
	}
	log.Print(network.Run(ctx))
}
