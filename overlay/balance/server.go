//go:build linux

package balance

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	mdnetlink "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/conntrack"
	"github.com/strakeproject/strake/internal/net/kernel"
)

// ServerConnections counts the open TCP connections of the server behind a port of this machine, whoever
// has made them. The server is a process, or a container with a published port. Stop it when the count is 0.
func ServerConnections(ctx context.Context, published netip.AddrPort) (int, error) {
	probe, err := sendSYN(published)
	if err != nil {
		return 0, err
	}
	f, found, err := conntrack.Take(ctx, probe)
	if err != nil || !found || f.Reply.From == published { // without conntrack, no container has the port
		return openSockets(ctx, published.Port())
	}
	flows, err := conntrack.All(ctx, familyOf(published.Addr()).id)
	return len(slices.DeleteFunc(flows, func(other conntrack.Flow) bool {
		return other.Reply.From != f.Reply.From || !other.IsOpen() || other.State == nl.TCP_CONNTRACK_SYN_RECV // the probes of a Balancer
	})), err
}

// openSockets counts the connections that processes of this network namespace have accepted on a port.
func openSockets(ctx context.Context, port uint16) (n int, err error) {
	for _, f := range families {
		request := slices.Concat([]byte{byte(f.id), unix.IPPROTO_TCP, 0, 0}, native(1<<netlink.TCP_ESTABLISHED|1<<netlink.TCP_CLOSE_WAIT), make([]byte, 48))
		answers, err := kernel.Execute(ctx, unix.NETLINK_SOCK_DIAG, unix.SOCK_DIAG_BY_FAMILY, mdnetlink.Dump, request)
		if err != nil && (f == ipv4 || !errors.Is(err, unix.ENOENT)) {
			return 0, fmt.Errorf("list sockets: %w", err)
		}
		for _, m := range answers {
			if len(m.Data) >= 6 && binary.BigEndian.Uint16(m.Data[4:]) == port {
				n++
			}
		}
	}
	return n, nil
}
