package netns

import (
	"context"
	"net/netip"
)

// Socket is a TCP socket that listens.
type Socket struct {
	Addr  netip.AddrPort
	Inode uint32
}

// Listeners returns the addresses at which the namespace accepts TCP connections.
func (n Namespace) Listeners(ctx context.Context) (all []netip.AddrPort, _ error) {
	sockets, err := n.Sockets(ctx)
	for _, s := range sockets {
		all = append(all, s.Addr)
	}
	return all, err
}
