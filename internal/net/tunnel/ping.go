//go:build linux

package tunnel

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"time"
)

const (
	ipHeader   = 20 // bytes, without options
	icmpHeader = 8
)

// Ping reports whether an IPv4 address answers an echo request within a second.
func Ping(addr netip.Addr) bool { return echo(addr, ipHeader+icmpHeader) > 0 }

// Carries reports whether one ping that fills the tunnel gets an answer within a second.
func (t Tunnel) Carries(addr netip.Addr, mtu int) bool { return echo(addr, mtu-t.Overhead) > 0 }

// Narrow pings an address behind the tunnel for up to five seconds. If smaller packets always return and full ones
// never do, it returns the largest size that works. Otherwise it returns 0: a loss or a stall proves nothing.
func (t Tunnel) Narrow(ctx context.Context, addr netip.Addr, full int) (largest int) {
	for range 5 {
		var sizes []int
		for _, mtu := range between(full, largest) {
			sizes = append(sizes, mtu-t.Overhead)
		}
		answered := echo(addr, sizes...)
		if answered == 0 || answered == sizes[0] || ctx.Err() != nil {
			return 0
		}
		largest = answered + t.Overhead
	}
	return largest
}

// echo sends an echo request of each size, in bytes of the IP packet. The first size is the largest. It returns the
// largest one that has an answer within a second, or 0.
func echo(addr netip.Addr, sizes ...int) (largest int) {
	conn, err := net.DialIP("ip4:1", nil, &net.IPAddr{IP: addr.AsSlice()})
	if err != nil {
		return 0
	}
	defer conn.Close()
	if conn.SetDeadline(time.Now().Add(time.Second)) != nil || slices.Min(sizes) < ipHeader+icmpHeader {
		return 0
	}
	const echoRequest, echoReply = 8, 0
	message := make([]byte, sizes[0]+ipHeader)
	copy(message, []byte{echoRequest, 0, 0xf7, 0xff}) // type, code and checksum; all other bytes are zero
	for _, size := range sizes {
		_, _ = conn.Write(message[:size-ipHeader]) // an error is a lost packet
	}
	for largest < sizes[0] {
		n, _, err := conn.ReadFrom(message) // without the IP header
		if err != nil {
			break
		}
		if message[0] == echoReply && slices.Contains(sizes, ipHeader+n) { // the socket also gets the answers of other calls
			largest = max(largest, ipHeader+n)
		}
	}
	return largest
}
