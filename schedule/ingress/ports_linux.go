package ingress

import (
	"errors"
	"net/netip"

	"golang.org/x/sys/unix"
)

// isTaken reports whether another program listens on an address. The test binds a socket, but does not listen,
// so it takes no client and does not hinder HAProxy. HAProxy sets SO_REUSEPORT. If it may have the address
// already, the test does the same, and so overlooks it. HAProxy reports all other faults itself.
func isTaken(addr netip.AddrPort, mayBeOurs bool) bool {
	family := unix.AF_INET6
	var name unix.Sockaddr = &unix.SockaddrInet6{Addr: addr.Addr().As16(), Port: int(addr.Port())}
	if addr.Addr().Is4() {
		family = unix.AF_INET
		name = &unix.SockaddrInet4{Addr: addr.Addr().As4(), Port: int(addr.Port())}
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
	if err == nil && mayBeOurs {
		err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
	}
	if err == nil && family == unix.AF_INET6 {
		err = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 1)
	}
	return err == nil && errors.Is(unix.Bind(fd, name), unix.EADDRINUSE)
}
