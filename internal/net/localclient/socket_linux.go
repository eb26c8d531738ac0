package localclient

import (
	"encoding/binary"
	"errors"
	"math"
	"net"
	"net/http"
	"net/netip"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Socket is the socket of a client.
type Socket struct {
	User uint32

	inode  uint32
	cgroup uint64 // 0 before Linux 5.8
}

// Prepare makes the kernel load the two modules that SocketOf needs. On a slow machine, that takes longer than the
// two seconds for which etcdctl waits.
func Prepare() {
	unspecified := netip.AddrPortFrom(netip.IPv4Unspecified(), 0)
	_, _ = lookUp(unspecified, unspecified) // it finds no socket
}

// SocketOf returns the socket from which a request has come. It fails unless that socket is open on this machine.
func SocketOf(r *http.Request) (Socket, error) {
	client, err := netip.ParseAddrPort(r.RemoteAddr)
	server, isTCP := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	if err != nil || !isTCP {
		return Socket{}, errors.New("the connection is not TCP")
	}
	return lookUp(client, server.AddrPort())
}

// socketID is inet_diag_sockid.
type socketID struct {
	LocalPort, RemotePort [2]byte
	Local, Remote         [16]byte
	Interface             uint32
	Cookie                uint64
}

// cgroupAttribute is INET_DIAG_CGROUP_ID.
const cgroupAttribute = 21

// lookUp asks the kernel about a TCP socket, see sock_diag(7). netlink.SocketGet is no substitute: it compares only
// the ports, and a user can bind the port of root at another address.
func lookUp(local, remote netip.AddrPort) (Socket, error) {
	id := socketID{Cookie: math.MaxUint64} // any
	binary.BigEndian.PutUint16(id.LocalPort[:], local.Port())
	binary.BigEndian.PutUint16(id.RemotePort[:], remote.Port())
	copy(id.Local[:], local.Addr().Unmap().AsSlice())
	copy(id.Remote[:], remote.Addr().Unmap().AsSlice())
	family := byte(unix.AF_INET)
	if local.Addr().Unmap().Is6() {
		family = unix.AF_INET6
	}
	request, err := binary.Append([]byte{family, unix.IPPROTO_TCP, 7: 0}, binary.NativeEndian, id) // inet_diag_req_v2
	if err != nil {
		return Socket{}, err
	}
	conn, err := netlink.Dial(unix.NETLINK_SOCK_DIAG, nil)
	if err != nil {
		return Socket{}, err
	}
	defer conn.Close()
	replies, err := conn.Execute(netlink.Message{Header: netlink.Header{Type: unix.SOCK_DIAG_BY_FAMILY, Flags: netlink.Request}, Data: request})
	if err != nil {
		return Socket{}, err
	}
	var reply struct { // inet_diag_msg
		_           [4]byte
		ID          socketID
		_           [12]byte
		User, Inode uint32
	}
	size, err := binary.Decode(replies[0].Data, binary.NativeEndian, &reply)
	if err != nil {
		return Socket{}, err
	}
	// For a closed socket, the kernel reports the user root, or a listener at the same port.
	if reply.Inode == 0 || reply.ID.RemotePort != id.RemotePort {
		return Socket{}, net.ErrClosed
	}
	attributes, err := netlink.NewAttributeDecoder(replies[0].Data[size:])
	if err != nil {
		return Socket{}, err
	}
	s := Socket{User: reply.User, inode: reply.Inode}
	for attributes.Next() {
		if attributes.Type() == cgroupAttribute {
			s.cgroup = attributes.Uint64()
		}
	}
	return s, attributes.Err()
}
