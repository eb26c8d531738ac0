//go:build linux

package netboot_test

import (
	"context"
	"log"
	"log/slog"
	"net"
	"net/netip"

	"github.com/strakeproject/strake/cloudconfig/netboot"
)

// Install the machines of a list when they boot from the network. This needs root and dnsmasq, so the tests
// only compile it.
func Example() {
	ctx, addr := context.Background(), netip.MustParseAddrPort("192.0.2.1:8080") // an address of this machine
	machines, err := netboot.ReadList("machines.txt")
	if err != nil {
		log.Fatal(err)
	}
	server, err := netboot.Open(ctx, netboot.Config{
		Machines: machines,
		Addr:     addr,
		Dir:      "installed",
		Server:   "https://updates.example.com",
		Keyring:  "/etc/example/channel.gpg",
		Dnsmasq:  netboot.DnsmasqProxy,
		Logger:   slog.Default(),
	})
	if err != nil {
		log.Fatal(err)
	}
	l, err := net.Listen("tcp", addr.String())
	if err != nil {
		log.Fatal(err)
	}
	if err := server.Serve(ctx, l); err != nil {
		log.Fatal(err)
	}
}
