//go:build linux

package nat_test

import (
	"log"
	"net/netip"

	"github.com/strakeproject/strake/overlay/nat"
)

// Masquerade the packets that leave the network, except those to the office. It needs root.
func ExampleApply() {
	network := netip.MustParsePrefix("10.1.0.0/16")
	subnet := netip.MustParsePrefix("10.1.5.0/24")
	office := netip.MustParsePrefix("192.168.7.0/24")

	cfg := nat.Config{Masquerade: true, Except: []netip.Prefix{office}, Forward: true}
	if err := nat.Apply(cfg, network, subnet); err != nil {
		log.Fatal(err)
	}
}
