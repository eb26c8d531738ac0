//go:build linux

package floating

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// wire sends and receives ARP (RFC 826, RFC 5227), NDP (RFC 4861) and beacons on all links.
//
// Its sockets never block, and no goroutine waits for them. Each round first reads all that the
// kernel has queued. So an answer that has arrived counts, however late the process runs.
type wire struct{ arp, ndp, beacon int }

const (
	arpSize    = 28
	arpRequest = 1
	arpReply   = 2

	ipv6Size      = 40 // the header
	ndpSize       = 24 // a solicitation or advertisement without options
	ndpHopLimit   = 255
	solicitation  = 135
	advertisement = 136
	flagSolicited = 0x40
	flagOverride  = 0x20

	maxPacket = 1500

	// A beacon is a broadcast with a header and claims. Each claim has an IPv6 or IPv4-mapped address,
	// a MAC address, and a byte that is 1 for an announcement.
	beaconType   = 0x88b5 // IEEE 802 reserves this EtherType for local use
	beaconHeader = "strake\x00\x01"
	claimSize    = 16 + 6 + 1
	maxClaims    = 50 // in one beacon; fits the least MTU of IPv6
)

// arpHeader stands for Ethernet and IPv4, with the sizes of their addresses.
const arpHeader = "\x00\x01\x08\x00\x06\x04"

var broadcast = mac{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}

func openWire() (*wire, error) {
	const (
		load8, load16, load32 = unix.BPF_LD | unix.BPF_ABS | unix.BPF_B, unix.BPF_LD | unix.BPF_ABS | unix.BPF_H, unix.BPF_LD | unix.BPF_ABS | unix.BPF_W
		equal                 = unix.BPF_JMP | unix.BPF_JEQ
	)
	// The filters pass only claims, so that other traffic does not fill the queues.
	arp, err := openSocket(unix.ETH_P_ARP, []unix.SockFilter{
		{Code: load16, K: 6}, // operation
		{Code: equal, K: arpReply, Jt: 4},
		{Code: load32, K: 14}, // sender
		{Code: unix.BPF_MISC | unix.BPF_TAX},
		{Code: load32, K: 24}, // target
		{Code: equal | unix.BPF_X, Jf: 1},
		{Code: unix.BPF_RET, K: maxPacket},
		{Code: unix.BPF_RET},
	})
	if err != nil {
		return nil, fmt.Errorf("open ARP socket: %w", err)
	}
	ndp, err := openSocket(unix.ETH_P_IPV6, []unix.SockFilter{
		{Code: load8, K: 6}, // next header
		{Code: equal, K: unix.IPPROTO_ICMPV6, Jf: 3},
		{Code: load8, K: ipv6Size}, // type
		{Code: equal, K: advertisement, Jf: 1},
		{Code: unix.BPF_RET, K: maxPacket},
		{Code: unix.BPF_RET},
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open NDP socket: %w", err), unix.Close(arp))
	}
	beacon, err := openSocket(beaconType, []unix.SockFilter{{Code: unix.BPF_RET, K: maxPacket}})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open beacon socket: %w", err), unix.Close(arp), unix.Close(ndp))
	}
	return &wire{arp, ndp, beacon}, nil
}

func openSocket(protocol uint16, filter []unix.SockFilter) (int, error) {
	// The socket receives nothing until it is bound, so no packet bypasses the filter.
	socket, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	program := &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if err = unix.SetsockoptSockFprog(socket, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, program); err == nil {
		err = unix.Bind(socket, &unix.SockaddrLinklayer{Protocol: networkOrder(protocol)})
	}
	if err != nil {
		return 0, errors.Join(err, unix.Close(socket))
	}
	return socket, nil
}

func (w *wire) close() error {
	return errors.Join(unix.Close(w.arp), unix.Close(w.ndp), unix.Close(w.beacon))
}

// receive calls hear for each queued claim, with the index of its link.
func (w *wire) receive(hear func(link int, c claim)) error {
	single := func(parse func([]byte) (claim, bool)) func(int, mac, []byte) {
		return func(link int, from mac, p []byte) {
			if c, ok := parse(p); ok {
				c.mac = from
				hear(link, c)
			}
		}
	}
	return errors.Join(drain(w.arp, single(parseARP)), drain(w.ndp, single(parseNDP)), drain(w.beacon, func(link int, _ mac, p []byte) {
		for _, c := range parseBeacon(p) {
			hear(link, c)
		}
	}))
}

func drain(socket int, handle func(link int, from mac, p []byte)) error {
	var buf [maxPacket]byte
	for range 4096 { // more than the queue holds; a flood must not stop the rounds
		n, from, err := unix.Recvfrom(socket, buf[:], 0)
		if errors.Is(err, unix.EAGAIN) {
			break
		} else if err != nil {
			return fmt.Errorf("receive: %w", err)
		}
		// Frames of a VLAN that the machine has not configured arrive as PACKET_OTHERHOST.
		sender, ok := from.(*unix.SockaddrLinklayer)
		if !ok || int(sender.Halen) != len(mac{}) || sender.Pkttype == unix.PACKET_OTHERHOST {
			continue
		}
		handle(sender.Ifindex, mac(sender.Addr[:]), buf[:n])
	}
	return nil
}

// ask sends a query. It skips an IPv6 query on a link that has no IPv6 address.
func (w *wire) ask(l *link, q query) error {
	if q.addr.Is4() {
		// A probe without a sender changes no cache, and Linux never answers it by proxy. Some
		// routers ignore such probes.
		sender := netip.IPv4Unspecified()
		if q.addr == l.gateway4 && l.source4.IsValid() {
			sender = l.source4
		}
		return w.sendARP(l, q.to, sender, q.addr)
	}
	if !l.source6.IsValid() {
		return nil
	}
	// A solicitation without a sender is no alternative: its answer goes to all hosts.
	group := netip.MustParseAddr("ff02::1:ff00:0").As16()
	copy(group[13:], q.addr.AsSlice()[13:])
	return w.sendNDP(l, q.to, netip.AddrFrom16(group), solicitation, q.addr)
}

// announce tells all hosts on the link that the address is here.
func (w *wire) announce(l *link, addr netip.Addr) error {
	if addr.Is4() {
		return w.sendARP(l, mac{}, addr, addr)
	}
	return w.sendNDP(l, mac{}, netip.IPv6LinkLocalAllNodes(), advertisement, addr)
}

func (w *wire) sendARP(l *link, to mac, sender, target netip.Addr) error {
	return send(w.arp, unix.ETH_P_ARP, l, cmp.Or(to, broadcast), encodeARP(l.mac, sender, target))
}

func (w *wire) sendBeacon(l *link, claims []claim) (err error) {
	for part := range slices.Chunk(claims, maxClaims) {
		err = cmp.Or(err, send(w.beacon, beaconType, l, broadcast, encodeBeacon(part)))
	}
	return err
}

func (w *wire) sendNDP(l *link, to mac, group netip.Addr, kind byte, target netip.Addr) error {
	if to == (mac{}) {
		to = mac{0x33, 0x33}
		copy(to[2:], group.AsSlice()[12:])
	}
	return send(w.ndp, unix.ETH_P_IPV6, l, to, encodeNDP(l.mac, l.source6, group, kind, target))
}

func send(socket int, protocol uint16, l *link, to mac, packet []byte) error {
	dest := &unix.SockaddrLinklayer{Protocol: networkOrder(protocol), Ifindex: l.index, Halen: uint8(len(to))}
	copy(dest.Addr[:], to[:])
	// ENOBUFS means that a queue has dropped the packet, which is ordinary loss.
	if err := unix.Sendto(socket, packet, 0, dest); err != nil && !errors.Is(err, unix.ENOBUFS) {
		return fmt.Errorf("send on %s: %w", l.name, err)
	}
	return nil
}

func encodeBeacon(claims []claim) []byte {
	p := []byte(beaconHeader)
	for _, c := range claims {
		addr := c.addr.As16()
		p = append(append(append(p, addr[:]...), c.mac[:]...), 0)
		if c.announced {
			p[len(p)-1] = 1
		}
	}
	return p
}

func parseBeacon(p []byte) (all []claim) {
	p, ok := bytes.CutPrefix(p, []byte(beaconHeader))
	for ; ok && len(p) >= claimSize; p = p[claimSize:] {
		all = append(all, claim{addr: netip.AddrFrom16([16]byte(p)).Unmap(), mac: mac(p[16:]), announced: p[22] == 1, beacon: true})
	}
	return all
}

func encodeARP(from mac, sender, target netip.Addr) []byte {
	return slices.Concat([]byte(arpHeader), []byte{0, arpRequest}, from[:], sender.AsSlice(), make([]byte, len(from)), target.AsSlice())
}

// parseARP accepts replies and announcements. It leaves the MAC address of the claim empty.
func parseARP(p []byte) (claim, bool) {
	if len(p) < arpSize || string(p[:len(arpHeader)]) != arpHeader {
		return claim{}, false
	}
	operation := binary.BigEndian.Uint16(p[6:])
	sender, target := netip.AddrFrom4([4]byte(p[14:])), netip.AddrFrom4([4]byte(p[24:]))
	c := claim{addr: sender, announced: sender == target}
	return c, operation == arpReply || operation == arpRequest && c.announced
}

func encodeNDP(from mac, source, dest netip.Addr, kind byte, target netip.Addr) []byte {
	flags, option := byte(0), byte(1) // source link-layer address
	if kind == advertisement {
		flags, option = flagOverride, 2 // target link-layer address
	}
	message := slices.Concat([]byte{kind, 0, 0, 0, flags, 0, 0, 0}, target.AsSlice(), []byte{option, 1}, from[:])
	header := []byte{6 << 4, 0, 0, 0, 0, byte(len(message)), unix.IPPROTO_ICMPV6, ndpHopLimit}
	p := slices.Concat(header, source.AsSlice(), dest.AsSlice(), message)
	binary.BigEndian.PutUint16(p[ipv6Size+2:], checksum(p))
	return p
}

// parseNDP accepts neighbor advertisements. It leaves the MAC address of the claim empty.
func parseNDP(p []byte) (claim, bool) {
	if len(p) < ipv6Size || p[0]>>4 != 6 || p[6] != unix.IPPROTO_ICMPV6 || p[7] != ndpHopLimit {
		return claim{}, false
	}
	size := int(binary.BigEndian.Uint16(p[4:]))
	if size < ndpSize || size%8 != 0 || ipv6Size+size > len(p) || checksum(p[:ipv6Size+size]) != 0 {
		return claim{}, false
	}
	message := p[ipv6Size:]
	c := claim{addr: netip.AddrFrom16([16]byte(message[8:])), announced: message[4]&flagSolicited == 0}
	return c, message[0] == advertisement && message[1] == 0
}

// checksum returns the ICMPv6 checksum of an IPv6 packet of even length. It is 0 if the packet
// contains the right one.
func checksum(p []byte) uint16 {
	sum := uint32(len(p)-ipv6Size) + unix.IPPROTO_ICMPV6
	for word := range slices.Chunk(p[8:], 2) { // both addresses and the message
		sum += uint32(binary.BigEndian.Uint16(word))
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}

func networkOrder(n uint16) uint16 {
	return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, n))
}
