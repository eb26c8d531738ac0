//go:build linux

package udp

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"unsafe"

	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun"
)

// tunnel copies packets between a tun device and a UDP socket, with one goroutine for each direction:
//
//	device ── up to 64 KiB of a TCP stream ──▶ send ── packets in one call (GSO) ──▶ socket
//	device ◀─ joined into one again ──────── receive ◀─ packets in one call (GRO) ── socket
//
// Package tun splits and joins the packets. On the wire each packet is one datagram, as in flannel.
type tunnel struct {
	ends
	device  tun.Device
	socket  *net.UDPConn
	routes  atomic.Pointer[routes] // nil until the goroutines start
	running sync.WaitGroup
}

// ends identify the device and the socket. If one of them changes, the backend needs a new tunnel.
type ends struct {
	index int
	local netip.AddrPort
}

const (
	maxDatagram = 65507
	maxSegments = 64 // the kernel's limit for GSO
	headroom    = 16 // package tun writes a header before each packet
)

// attach opens a tun device, and creates it if it does not exist.
func attach(name string) (int, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return 0, err
	}
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, fmt.Errorf("open /dev/net/tun: %w", err)
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return 0, errors.Join(fmt.Errorf("open %s: %w", name, err), unix.Close(fd))
	}
	return fd, nil
}

// createDevice creates a tun device that outlives the process. Only root can open it.
func createDevice(name string) error {
	fd, err := attach(name)
	if err != nil {
		return err
	}
	return errors.Join(unix.IoctlSetInt(fd, unix.TUNSETOWNER, 0), unix.IoctlSetInt(fd, unix.TUNSETPERSIST, 1), unix.Close(fd))
}

func listen(address netip.AddrPort) (int, error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	// Without these options, the tunnel is only slower.
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_GRO, 1)
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 4<<20)
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, 4<<20)
	if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: address.Addr().As4(), Port: int(address.Port())}); err != nil {
		return 0, errors.Join(fmt.Errorf("listen on %s: %w", address, err), unix.Close(fd))
	}
	return fd, nil
}

// descriptor returns a file descriptor that the caller must close. keep may be nil.
func (keep KeepFunc) descriptor(name string, open func() (int, error)) (int, error) {
	if keep == nil {
		return open()
	}
	f, err := keep(name, func() (*os.File, error) {
		fd, err := open()
		if err != nil {
			return nil, err
		}
		return os.NewFile(uintptr(fd), name), nil
	})
	if err != nil {
		return 0, err
	}
	return unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
}

func openTunnel(name string, e ends, keep KeepFunc) (*tunnel, error) {
	fd, err := keep.descriptor(fmt.Sprintf("udp-%s-%d", e.local.Addr(), e.local.Port()), func() (int, error) { return listen(e.local) })
	if err != nil {
		return nil, err
	}
	file := os.NewFile(uintptr(fd), "udp")
	defer file.Close()
	socket, err := net.FilePacketConn(file)
	if err != nil {
		return nil, err
	}
	t := &tunnel{ends: e, socket: socket.(*net.UDPConn)}
	if fd, err = keep.descriptor(fmt.Sprint("tun-", e.index), func() (int, error) { return attach(name) }); err == nil {
		t.device, _, err = tun.CreateUnmonitoredTUNFromFD(fd)
	}
	if err != nil {
		return nil, errors.Join(err, socket.Close())
	}
	return t, nil
}

// setRoutes replaces the routes. Until its first call, packets wait in the kernel.
func (t *tunnel) setRoutes(r *routes) {
	if t.routes.Swap(r) == nil {
		t.running.Go(t.send)
		t.running.Go(t.receive)
	}
}

// close ends the goroutines. t may be nil.
func (t *tunnel) close() {
	if t != nil {
		_, _ = t.device.Close(), t.socket.Close() // neither has data to flush
		t.running.Wait()
	}
}

func (t *tunnel) send() {
	packets, sizes := buffers(t.device.BatchSize()), make([]int, t.device.BatchSize())
	var joined []byte
	for {
		n, err := t.device.Read(packets, sizes, 0)
		if _, broken := errors.AsType[*fs.PathError](err); broken || errors.Is(err, fs.ErrClosed) {
			return // the device is closed or deleted; other errors concern one packet
		}
		// All packets of one read have the same destination. Only the last one can be shorter.
		peer, ok := t.routes.Load().peerOf(destination(packets[0][:sizes[0]]))
		for i := 0; ok && i < n; i++ {
			joined = append(joined, packets[i][:sizes[i]]...)
			if i == n-1 || len(joined)+sizes[0] > min(maxDatagram, maxSegments*sizes[0]) {
				t.sendSegments(joined, sizes[0], peer)
				joined = joined[:0]
			}
		}
	}
}

// sendSegments sends data as datagrams of the given size.
func (t *tunnel) sendSegments(data []byte, size int, peer netip.AddrPort) {
	if len(data) > size {
		control := make([]byte, unix.CmsgSpace(2))
		header := (*unix.Cmsghdr)(unsafe.Pointer(&control[0]))
		header.Level, header.Type = unix.IPPROTO_UDP, unix.UDP_SEGMENT
		header.SetLen(unix.CmsgLen(2))
		binary.NativeEndian.PutUint16(control[unix.CmsgLen(0):], uint16(size))
		if _, _, err := t.socket.WriteMsgUDPAddrPort(data, control, peer); err == nil {
			return // else the interface does not support GSO, or the path has a smaller MTU
		}
	}
	for packet := range slices.Chunk(data, size) {
		_, _ = t.socket.WriteToUDPAddrPort(packet, peer) // an error is a lost packet
	}
}

func (t *tunnel) receive() {
	var messages []ipv4.Message
	for _, b := range buffers(16) {
		messages = append(messages, ipv4.Message{Buffers: [][]byte{b}, OOB: make([]byte, unix.CmsgSpace(4))})
	}
	packets, count := buffers(t.device.BatchSize()), 0
	flush := func() {
		_, _ = t.device.Write(packets[:count], headroom) // an error is a lost packet
		count = 0
	}
	for socket := ipv4.NewPacketConn(t.socket); ; flush() {
		n, err := socket.ReadBatch(messages, 0)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		routes := t.routes.Load()
		for _, m := range messages[:max(0, n)] {
			size := m.N
			if m.NN > 0 { // the only control message is the size of the segments
				size = int(binary.NativeEndian.Uint32(m.OOB[unix.CmsgLen(0):]))
			}
			for packet := range slices.Chunk(m.Buffers[0][:m.N], max(1, size)) {
				if !routes.isOwn(destination(packet)) {
					continue
				}
				packets[count] = append(packets[count][:headroom], packet...)
				if count++; count == len(packets) {
					flush()
				}
			}
		}
	}
}

// buffers returns n buffers for the largest packets. Their unused pages take no memory.
func buffers(n int) [][]byte {
	const size = headroom + 65535
	return slices.Collect(slices.Chunk(make([]byte, n*size), size))
}

// destination returns the destination of an IP packet, or zero if it is malformed.
func destination(packet []byte) netip.Addr {
	switch {
	case len(packet) >= 20 && packet[0]>>4 == 4:
		return netip.AddrFrom4([4]byte(packet[16:]))
	case len(packet) >= 40 && packet[0]>>4 == 6:
		return netip.AddrFrom16([16]byte(packet[24:]))
	}
	return netip.Addr{}
}

// routes say which host has an address. They are immutable after setRoutes.
type routes struct {
	own     []netip.Prefix
	peers   map[netip.Prefix]netip.AddrPort
	lengths []int // of the prefixes in peers; usually one for IPv4 and one for IPv6
}

func (r *routes) add(subnet netip.Prefix, peer netip.AddrPort) {
	r.peers[subnet] = peer
	if !slices.Contains(r.lengths, subnet.Bits()) {
		r.lengths = append(r.lengths, subnet.Bits())
	}
}

func (r *routes) peerOf(a netip.Addr) (netip.AddrPort, bool) {
	for _, bits := range r.lengths {
		if peer, ok := r.peers[netip.PrefixFrom(a, bits).Masked()]; ok {
			return peer, true
		}
	}
	return netip.AddrPort{}, false
}

func (r *routes) isOwn(a netip.Addr) bool {
	return slices.ContainsFunc(r.own, func(p netip.Prefix) bool { return p.Contains(a) })
}
