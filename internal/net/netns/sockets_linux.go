package netns

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/kernel"
)

// Sockets is like Listeners, with the inodes.
//
// It asks sock_diag(7) for the listeners alone. A read of /proc/net/tcp would walk the kernel's table of connections,
// which all namespaces share. That table grows with the memory of the machine, and takes milliseconds even when it is empty.
func (n Namespace) Sockets(ctx context.Context) (all []Socket, err error) {
	err = n.Do(func() error {
		v4, errV4 := listening(ctx, unix.AF_INET)
		v6, errV6 := listening(ctx, unix.AF_INET6)
		if errors.Is(errV6, unix.ENOENT) { // the kernel has no IPv6
			errV6 = nil
		}
		all = append(v4, v6...)
		return errors.Join(errV4, errV6)
	})
	if err != nil {
		return nil, fmt.Errorf("list the listening sockets with the kernel's tcp_diag: %w", err)
	}
	return all, nil
}

// diagMessage is inet_diag_msg.
type diagMessage struct {
	_     [4]byte
	Port  [2]byte
	_     [2]byte
	Addr  [16]byte
	_     [44]byte
	Inode uint32
}

func listening(ctx context.Context, family byte) (all []Socket, _ error) {
	states := binary.NativeEndian.AppendUint32(nil, 1<<unix.BPF_TCP_LISTEN)
	request := slices.Concat([]byte{family, unix.IPPROTO_TCP, 0, 0}, states, make([]byte, 48)) // inet_diag_req_v2
	answers, err := kernel.Execute(ctx, unix.NETLINK_SOCK_DIAG, unix.SOCK_DIAG_BY_FAMILY, netlink.Dump, request)
	if err != nil {
		return nil, err
	}
	for _, answer := range answers {
		var m diagMessage
		if _, err := binary.Decode(answer.Data, binary.NativeEndian, &m); err != nil {
			return nil, err
		}
		addr := netip.AddrFrom16(m.Addr).Unmap()
		if family == unix.AF_INET {
			addr = netip.AddrFrom4([4]byte(m.Addr[:4]))
		}
		all = append(all, Socket{netip.AddrPortFrom(addr, binary.BigEndian.Uint16(m.Port[:])), m.Inode})
	}
	return all, nil
}
