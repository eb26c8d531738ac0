//go:build linux

package firewall

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// packet is the first packet of a flow. Its methods return a field as nftables loads it, or nil if the
// field can have several values.
type packet struct {
	Flow
	in, out     *netlink.LinkAttrs
	isForwarded bool
}

func route(f Flow) (p packet, ok bool) {
	if !f.From.Is4() || !f.To.Is4() {
		return p, false
	}
	find := func(addr []byte) (_ *netlink.LinkAttrs, isRemote bool) {
		routes, err := netlink.RouteGet(addr)
		if err != nil || len(routes) == 0 {
			return nil, false
		}
		link, err := netlink.LinkByIndex(routes[0].LinkIndex)
		if err != nil {
			return nil, false
		}
		return link.Attrs(), routes[0].Type != unix.RTN_LOCAL
	}
	p.Flow = f
	p.in, _ = find(f.From.AsSlice())
	p.out, p.isForwarded = find(f.To.AsSlice())
	return p, p.in != nil && p.out != nil
}

func (p packet) protocol() string {
	if p.UDP {
		return "udp"
	}
	return "tcp"
}

func (p packet) String() string {
	if p.isReply {
		return fmt.Sprintf("replies from %s to %s", p.in.Name, p.out.Name)
	}
	if p.Port == 0 {
		return fmt.Sprintf("packets from %s to %s", p.in.Name, p.out.Name)
	}
	return fmt.Sprintf("%s port %d", strings.ToUpper(p.protocol()), p.Port)
}

func (p packet) meta(key expr.MetaKey) []byte {
	link := p.in
	if key == expr.MetaKeyOIF || key == expr.MetaKeyOIFNAME {
		link = p.out
	}
	switch key {
	case expr.MetaKeyIIF, expr.MetaKeyOIF:
		return binary.NativeEndian.AppendUint32(nil, uint32(link.Index))
	case expr.MetaKeyIIFNAME, expr.MetaKeyOIFNAME:
		return append([]byte(link.Name), make([]byte, unix.IFNAMSIZ-len(link.Name))...)
	case expr.MetaKeyNFPROTO:
		return []byte{unix.NFPROTO_IPV4}
	case expr.MetaKeyL4PROTO:
		if p.UDP {
			return []byte{unix.IPPROTO_UDP}
		}
		return []byte{unix.IPPROTO_TCP}
	default:
		return nil
	}
}

func (p packet) payload(e *expr.Payload) []byte {
	isIP, end := e.Base == expr.PayloadBaseNetworkHeader, e.Offset+e.Len
	switch {
	case isIP && e.Offset == 9 && e.Len == 1:
		return p.meta(expr.MetaKeyL4PROTO)
	case isIP && e.Offset >= 12 && end <= 20:
		return append(p.From.AsSlice(), p.To.AsSlice()...)[e.Offset-12 : end-12]
	case e.Base == expr.PayloadBaseTransportHeader && end == 4 && p.Port != 0:
		// nftables can load both ports at once. The source port is any port of a client.
		return binary.BigEndian.AppendUint16([]byte{0xc0, 0}, p.Port)[e.Offset:]
	}
	return nil
}

func (p packet) state() uint32 {
	if p.isReply {
		return expr.CtStateBitESTABLISHED
	}
	return expr.CtStateBitNEW
}

func (p packet) conntrack(key expr.CtKey) []byte {
	switch {
	case key == expr.CtKeySTATE:
		return binary.NativeEndian.AppendUint32(nil, p.state())
	case key == expr.CtKeySTATUS && !p.isReply:
		return make([]byte, 4)
	default:
		return nil
	}
}

// extension evaluates a match of iptables. It looks only for a reason why the packet does not match.
func (p packet) extension(e *expr.Match) match {
	isOutside := func(ports [2]uint16) bool { return p.Port != 0 && (p.Port < ports[0] || p.Port > ports[1]) }
	differs := false
	switch info := e.Info.(type) {
	case *xt.Comment:
		return always
	case *xt.ConntrackMtinfo3:
		differs = info.MatchFlags&uint16(xt.ConntrackState) != 0 && info.InvertFlags == 0 && uint32(info.StateMask)&p.state() == 0
	case *xt.Tcp:
		differs = info.InvFlags == 0 && isOutside(info.DstPorts)
	case *xt.Udp:
		differs = info.InvFlags == 0 && isOutside(info.DstPorts)
	case *xt.Unknown:
		if ranges, ok := destinationPorts(e, *info); ok {
			differs = !slices.ContainsFunc(ranges, func(r [2]uint16) bool { return !isOutside(r) })
		}
	}
	if differs {
		return never
	}
	return maybe
}

// destinationPorts decodes the ranges of "-m multiport --dports", which ufw writes for a list of ports. The
// layout is xt_multiport_v1 of the kernel: the direction, a count, the ports, a flag for each port that begins
// a range, and the flag for a negation.
func destinationPorts(e *expr.Match, info []byte) (ranges [][2]uint16, ok bool) {
	const destination, slots = 1, 15
	if e.Name != "multiport" || e.Rev != 1 || len(info) < 3+3*slots || info[0] != destination || info[1] > slots || info[2+3*slots] != 0 {
		return nil, false
	}
	port := func(i int) uint16 { return binary.NativeEndian.Uint16(info[2+2*i:]) }
	for i := 0; i < int(info[1]); i++ {
		first := port(i)
		if info[2+2*slots+i] != 0 {
			i++
		}
		ranges = append(ranges, [2]uint16{first, port(i)})
	}
	return ranges, true
}
