//go:build linux

// Package conntrack reads and deletes the kernel's records of TCP connections. It speaks netlink itself, because the
// library can neither read one entry nor let the kernel filter the table.
package conntrack

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/kernel"
)

// Flow is the entry of a TCP connection.
type Flow struct {
	Original, Reply Tuple // after a DNAT, Reply.From is the target
	id              uint32
	Answered        bool
	State           uint8
}

// Tuple is one direction of a Flow.
type Tuple struct{ From, To netip.AddrPort }

// These constants are from the kernel's nfnetlink_conntrack.h and nf_conntrack_common.h.
const (
	ctaMarkMask   = 21
	ctaStatusMask = 26
	ipsSeenReply  = 2
)

// IsOpen reports whether both sides have the connection.
func (f Flow) IsOpen() bool {
	return f.Answered && f.State >= nl.TCP_CONNTRACK_SYN_RECV && f.State <= nl.TCP_CONNTRACK_CLOSE_WAIT
}

// All returns the connections of an address family.
func All(ctx context.Context, f nftables.TableFamily) ([]Flow, error) {
	return conntrack(ctx, f, nl.IPCTNL_MSG_CT_GET, netlink.Dump, func(*netlink.AttributeEncoder) {})
}

// Marked returns the connections whose mark has these bits.
func Marked(ctx context.Context, f nftables.TableFamily, bits uint32) ([]Flow, error) {
	return conntrack(ctx, f, nl.IPCTNL_MSG_CT_GET, netlink.Dump, func(e *netlink.AttributeEncoder) {
		e.Uint32(nl.CTA_MARK, bits)
		e.Uint32(ctaMarkMask, bits)
	})
}

// Unanswered returns the connections without an answer. Before Linux 5.15 it also returns all others.
func Unanswered(ctx context.Context, f nftables.TableFamily) ([]Flow, error) {
	return conntrack(ctx, f, nl.IPCTNL_MSG_CT_GET, netlink.Dump, func(e *netlink.AttributeEncoder) {
		e.Uint32(nl.CTA_STATUS, 0)
		e.Uint32(ctaStatusMask, ipsSeenReply)
	})
}

// Take reads and deletes the entry of a probe. A later probe with the same source port would reuse it.
func Take(ctx context.Context, t Tuple) (_ Flow, found bool, _ error) {
	// The kernel marks the answer as one of several. Only the acknowledgement ends the wait for more.
	flows, err := conntrack(ctx, familyOf(t.To.Addr()), nl.IPCTNL_MSG_CT_GET, netlink.Acknowledge, t.encode)
	if errors.Is(err, unix.ENOENT) {
		return Flow{}, false, nil
	}
	if err != nil || len(flows) == 0 {
		return Flow{}, false, err
	}
	return flows[0], true, Delete(ctx, flows)
}

// Delete removes entries. It ignores those that have ended.
func Delete(ctx context.Context, flows []Flow) error {
	for _, f := range flows {
		_, err := conntrack(ctx, familyOf(f.Original.To.Addr()), nl.IPCTNL_MSG_CT_DELETE, netlink.Acknowledge, func(e *netlink.AttributeEncoder) {
			f.Original.encode(e)
			e.Uint32(nl.CTA_ID, f.id) // spares a newer connection with the same ports
		})
		if err != nil && !errors.Is(err, unix.ENOENT) {
			return err
		}
	}
	return nil
}

// conntrack sends one request, and returns the TCP connections in the answer.
func conntrack(ctx context.Context, f nftables.TableFamily, kind uint16, flags netlink.HeaderFlags, encode func(*netlink.AttributeEncoder)) ([]Flow, error) {
	e := netlink.NewAttributeEncoder()
	e.ByteOrder = binary.BigEndian
	encode(e)
	attributes, err := e.Encode()
	if err != nil {
		return nil, fmt.Errorf("conntrack: %w", err)
	}
	header := []byte{byte(f), unix.NFNETLINK_V0, 0, 0}
	answers, err := kernel.Execute(ctx, unix.NETLINK_NETFILTER, unix.NFNL_SUBSYS_CTNETLINK<<8|kind, flags, slices.Concat(header, attributes))
	if err != nil {
		return nil, fmt.Errorf("conntrack: %w", err)
	}
	var flows []Flow
	for _, m := range answers {
		if len(m.Data) < len(header) {
			continue
		}
		entry, err := decodeFlow(m.Data[len(header):])
		if err != nil {
			return nil, fmt.Errorf("conntrack: %w", err)
		}
		if entry.State != nl.TCP_CONNTRACK_NONE {
			flows = append(flows, entry)
		}
	}
	return flows, nil
}

func familyOf(addr netip.Addr) nftables.TableFamily {
	if addr.Is4() {
		return nftables.TableFamilyIPv4
	}
	return nftables.TableFamilyIPv6
}

func (t Tuple) encode(e *netlink.AttributeEncoder) {
	source, destination := uint16(nl.CTA_IP_V4_SRC), uint16(nl.CTA_IP_V4_DST)
	if t.To.Addr().Is6() {
		source, destination = nl.CTA_IP_V6_SRC, nl.CTA_IP_V6_DST
	}
	e.Nested(nl.CTA_TUPLE_ORIG, func(e *netlink.AttributeEncoder) error {
		e.Nested(nl.CTA_TUPLE_IP, func(e *netlink.AttributeEncoder) error {
			e.Bytes(source, t.From.Addr().AsSlice())
			e.Bytes(destination, t.To.Addr().AsSlice())
			return nil
		})
		e.Nested(nl.CTA_TUPLE_PROTO, func(e *netlink.AttributeEncoder) error {
			e.Uint8(nl.CTA_PROTO_NUM, unix.IPPROTO_TCP)
			e.Uint16(nl.CTA_PROTO_SRC_PORT, t.From.Port())
			e.Uint16(nl.CTA_PROTO_DST_PORT, t.To.Port())
			return nil
		})
		return nil
	})
}

func decodeFlow(data []byte) (f Flow, err error) {
	d, err := netlink.NewAttributeDecoder(data)
	if err != nil {
		return f, err
	}
	d.ByteOrder = binary.BigEndian
	for d.Next() {
		switch d.Type() {
		case nl.CTA_TUPLE_ORIG:
			f.Original = decodeTuple(d)
		case nl.CTA_TUPLE_REPLY:
			f.Reply = decodeTuple(d)
		case nl.CTA_ID:
			f.id = d.Uint32()
		case nl.CTA_STATUS:
			f.Answered = d.Uint32()&ipsSeenReply != 0
		case nl.CTA_PROTOINFO:
			eachLeaf(d, func(group uint16, d *netlink.AttributeDecoder) {
				if group == nl.CTA_PROTOINFO_TCP && d.Type() == nl.CTA_PROTOINFO_TCP_STATE {
					f.State = d.Uint8()
				}
			})
		}
	}
	return f, d.Err()
}

func decodeTuple(d *netlink.AttributeDecoder) Tuple {
	var from, to netip.Addr
	var fromPort, toPort uint16
	eachLeaf(d, func(group uint16, d *netlink.AttributeDecoder) {
		switch kind := d.Type(); {
		case group == nl.CTA_TUPLE_IP && (kind == nl.CTA_IP_V4_SRC || kind == nl.CTA_IP_V6_SRC):
			from, _ = netip.AddrFromSlice(d.Bytes())
		case group == nl.CTA_TUPLE_IP && (kind == nl.CTA_IP_V4_DST || kind == nl.CTA_IP_V6_DST):
			to, _ = netip.AddrFromSlice(d.Bytes())
		case group == nl.CTA_TUPLE_PROTO && kind == nl.CTA_PROTO_SRC_PORT:
			fromPort = d.Uint16()
		case group == nl.CTA_TUPLE_PROTO && kind == nl.CTA_PROTO_DST_PORT:
			toPort = d.Uint16()
		}
	})
	return Tuple{netip.AddrPortFrom(from, fromPort), netip.AddrPortFrom(to, toPort)}
}

// eachLeaf visits the attributes two levels below the current one. Errors appear in d.Err.
func eachLeaf(d *netlink.AttributeDecoder, visit func(group uint16, d *netlink.AttributeDecoder)) {
	d.Nested(func(groups *netlink.AttributeDecoder) error {
		for groups.Next() {
			if groups.TypeFlags()&netlink.Nested == 0 {
				continue
			}
			groups.Nested(func(leaves *netlink.AttributeDecoder) error {
				for leaves.Next() {
					visit(groups.Type(), leaves)
				}
				return nil
			})
		}
		return nil
	})
}
