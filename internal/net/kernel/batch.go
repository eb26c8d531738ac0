//go:build linux

package kernel

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// request adds, replaces or removes one entry in the kernel.
type request struct {
	kind, flags uint16 // flags is 0 for a removal
	body        []byte
	key         fmt.Stringer // for errors
	done        func()       // records the success
}

type key interface {
	comparable
	fmt.Stringer
}

// diff returns the requests that turn actual into want. kind is the request that adds an entry, such
// as RTM_NEWROUTE. The request that removes it always has the next number.
func diff[K key, V comparable](actual, want map[K]V, kind uint16, encodeNew, encodeOld func(K, V) []byte) (add, remove []request) {
	stale := len(actual)
	for k, v := range want {
		old, exists := actual[k]
		if exists {
			stale--
		}
		if old != v {
			add = append(add, request{kind, unix.NLM_F_CREATE | unix.NLM_F_REPLACE, encodeNew(k, v), k, func() { actual[k] = v }})
		}
	}
	for k, v := range actual {
		if len(remove) == stale {
			break
		}
		if _, ok := want[k]; !ok {
			remove = append(remove, request{kind + 1, 0, encodeOld(k, v), k, func() { delete(actual, k) }})
		}
	}
	return add, remove
}

// batchSize is the number of requests in one system call. If all fail, the errors still fit into the
// buffer of the socket.
const batchSize = 128

// send carries out requests in order. The error describes one failure and counts the others.
func send(requests []request) error {
	if len(requests) == 0 {
		return nil
	}
	socket, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		return fmt.Errorf("netlink: %w", err)
	}
	defer unix.Close(socket)
	var failed []error
	for batch := range slices.Chunk(requests, batchSize) {
		results, err := sendBatch(socket, batch)
		if err != nil {
			return fmt.Errorf("netlink: %w", err)
		}
		for i, r := range batch {
			if results[i] == nil || r.flags == 0 && isGone(results[i]) {
				r.done()
			} else {
				failed = append(failed, fmt.Errorf("%s: %w", r.key, results[i]))
			}
		}
	}
	if len(failed) < 2 {
		return errors.Join(failed...)
	}
	// Each retry must return the same text, so that it is logged once.
	first := slices.MinFunc(failed, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	return fmt.Errorf("%w, and %d more errors", first, len(failed)-1)
}

// sendBatch returns the result of each request. The kernel carries out the requests before the write
// returns, and responds only to failed requests.
func sendBatch(socket int, batch []request) ([]error, error) {
	var out []byte
	for i, r := range batch {
		header := unix.NlMsghdr{Len: uint32(unix.SizeofNlMsghdr + len(r.body)), Type: r.kind, Flags: unix.NLM_F_REQUEST | r.flags, Seq: uint32(i)}
		out = append(append(out, encode(header)...), r.body...)
	}
	if _, err := unix.Write(socket, out); err != nil {
		return nil, err
	}
	results := make([]error, len(batch))
	for in := make([]byte, 1024); ; {
		var response struct {
			Header unix.NlMsghdr
			Error  int32
		}
		n, _, err := unix.Recvfrom(socket, in, unix.MSG_DONTWAIT)
		if errors.Is(err, unix.EAGAIN) {
			return results, nil
		}
		if err == nil {
			_, err = binary.Decode(in[:n], binary.NativeEndian, &response)
		}
		if err != nil {
			return nil, err
		}
		results[response.Header.Seq] = unix.Errno(-response.Error)
	}
}

// isGone reports whether a removal failed because the entry or its interface does not exist.
func isGone(err error) bool {
	return errors.Is(err, unix.ESRCH) || errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENODEV) || errors.Is(err, unix.EADDRNOTAVAIL)
}

// The following functions return the bodies of requests, see rtnetlink(7).

type linkIndex int32

func (l linkIndex) encodeAddr(p netip.Prefix, _ bool) []byte {
	return encode(unix.IfAddrmsg{Family: family(p.Addr()), Prefixlen: uint8(p.Bits()), Flags: unix.IFA_F_NODAD, Index: uint32(l)},
		nl.NewRtAttr(unix.IFA_LOCAL, p.Addr().AsSlice()), nl.NewRtAttr(unix.IFA_ADDRESS, p.Addr().AsSlice()))
}

func (l linkIndex) encodeNeighbor(ip netip.Addr, mac MAC) []byte {
	return encode(unix.NdMsg{Family: family(ip), Ifindex: int32(l), State: unix.NUD_PERMANENT},
		nl.NewRtAttr(unix.NDA_DST, ip.AsSlice()), nl.NewRtAttr(unix.NDA_LLADDR, mac[:]))
}

func (l linkIndex) encodeForward(mac MAC, host netip.Addr) []byte {
	return encode(unix.NdMsg{Family: unix.AF_BRIDGE, Ifindex: int32(l), State: unix.NUD_PERMANENT, Flags: unix.NTF_SELF},
		nl.NewRtAttr(unix.NDA_DST, host.AsSlice()), nl.NewRtAttr(unix.NDA_LLADDR, mac[:]))
}

func encodeRoute(dst netip.Prefix, r Route) []byte {
	header := unix.RtMsg{Protocol: Protocol, Type: unix.RTN_UNICAST}
	if !r.Gateway.IsValid() {
		header.Scope = unix.RT_SCOPE_LINK
	}
	if r.OnLink {
		header.Flags = unix.RTNH_F_ONLINK
	}
	return r.encode(header, dst)
}

// encodeOldRoute matches a route of any protocol and scope.
func encodeOldRoute(dst netip.Prefix, r Route) []byte {
	return r.encode(unix.RtMsg{Scope: unix.RT_SCOPE_NOWHERE}, dst)
}

func (r Route) encode(header unix.RtMsg, dst netip.Prefix) []byte {
	header.Family, header.Dst_len, header.Table = family(dst.Addr()), uint8(dst.Bits()), unix.RT_TABLE_MAIN
	attrs := []*nl.RtAttr{nl.NewRtAttr(unix.RTA_DST, dst.Addr().AsSlice()), nl.NewRtAttr(unix.RTA_OIF, nl.Uint32Attr(uint32(r.Link)))}
	if r.Gateway.IsValid() {
		attrs = append(attrs, nl.NewRtAttr(unix.RTA_GATEWAY, r.Gateway.AsSlice()))
	}
	return encode(header, attrs...)
}

func encode(header any, attrs ...*nl.RtAttr) []byte {
	body, _ := binary.Append(nil, binary.NativeEndian, header) // all headers have a fixed size
	for _, a := range attrs {
		body = append(body, a.Serialize()...)
	}
	return body
}

func family(a netip.Addr) uint8 {
	if a.Is4() {
		return unix.AF_INET
	}
	return unix.AF_INET6
}
