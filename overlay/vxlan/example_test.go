//go:build linux

package vxlan_test

import (
	"context"
	"log"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/underlay"
	"github.com/strakeproject/strake/overlay/vxlan"
)

// Connect this host through eth1, without firewall rules. It needs root. All hosts must share the store.
func Example() {
	ctx := context.Background()
	store := memory.New()
	defer store.Close()
	const config = `{"Network": "10.1.0.0/16", "Backend": {"Type": "vxlan", "VNI": 7}}`
	if _, err := store.Set(ctx, "/coreos.com/network/config", config, kv.SetOptions{}); err != nil {
		log.Fatal(err)
	}

	find := underlay.Follow(underlay.Options{Names: []string{"eth1"}})
	network, err := overlay.New(overlay.Config{
		Store: store,
		Backend: func(network overlay.NetworkConfig) (overlay.Backend, error) {
			return vxlan.New(vxlan.Config{Network: network, Interface: find})
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	log.Print(network.Run(ctx))
}
