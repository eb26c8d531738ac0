//go:build linux

package balance

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// flow is the conntrack entry of a TCP connection. This file speaks netlink itself, because the library
// can neither read one entry nor let the kernel filter the table.
type flow struct {
	original, reply tuple // after a DNAT, reply.from is the target
	id              uint32
	answered        bool
	state           uint8
}

type tuple struct{ from, to netip.AddrPort }

// These constants are from the kernel's nfnetlink_conntrack.h and nf_conntrack_common.h.
const (
	ctaMarkMask   = 21
	ctaStatusMask = 26
	ipsSeenReply  = 2
)

func (f flow) isOpen() bool {
	return f.answered && f.state >= nl.TCP_CONNTRACK_SYN_RECV && f.state <= nl.TCP_CONNTRACK_CLOSE_WAIT
}

// balancedFlows returns the connections that a Balancer has sent to a backend.
func balancedFlows(ctx context.Context, f family) ([]flow, error) {
	return conntrack(ctx, f, nl.IPCTNL_MSG_CT_GET, netlink.Dump, func(e *netlink.AttributeEncoder) {
		e.Uint32(nl.CTA_MARK, markBalanced)
		e.Uint32(ctaMarkMask, markBalanced)
	})
}

// unansweredFlows returns the connections without an answer. Before Linux 5.15 it also returns all others.
func unansweredFlows(ctx context.Context, f family) ([]flow, error) {
	return conntrack(ctx, f, nl.IPCTNL_MSG_CT_GET, netlink.Dump, func(e *netlink.AttributeEncoder) {
		e.Uint32(nl.CTA_STATUS, 0)
		e.Uint32(ctaStatusMask, ipsSeenReply)
	})
}

// takeFlow reads and deletes the entry of a probe. A later probe with the same source port would reuse it.
func takeFlow(ctx context.Context, t tuple) (_ flow, found bool, _ error) {
	// The kernel marks the answer as one of several. Only the acknowledgement ends the wait for more.
	flows, err := conntrack(ctx, familyOf(t.to.Addr()), nl.IPCTNL_MSG_CT_GET, netlink.Acknowledge, t.encode)
	if errors.Is(err, unix.ENOENT) {
		return flow{}, false, nil
	}
	if err != nil || len(flows) == 0 {
		return flow{}, false, err
	}
	return flows[0], true, deleteFlows(ctx, flows)
}

func deleteFlows(ctx context.Context, flows []flow) error {
	for _, f := range flows {
		_, err := conntrack(ctx, familyOf(f.original.to.Addr()), nl.IPCTNL_MSG_CT_DELETE, netlink.Acknowledge, func(e *netlink.AttributeEncoder) {
			f.original.encode(e)
			e.Uint32(nl.CTA_ID, f.id) // spares a newer connection with the same ports
		})
		if err != nil && !errors.Is(err, unix.ENOENT) {
			return err
		}
	}
	return nil
}

// conntrack sends one request, and returns the TCP connections in the answer.
func conntrack(ctx context.Context, f family, kind uint16, flags netlink.HeaderFlags, encode func(*netlink.AttributeEncoder)) ([]flow, error) {
	e := netlink.NewAttributeEncoder()
	e.ByteOrder = binary.BigEndian
	encode(e)
	attributes, err := e.Encode()
	if err != nil {
		return nil, fmt.Errorf("conntrack: %w", err)
	}
	header := []byte{byte(f.id), unix.NFNETLINK_V0, 0, 0}
	answers, err := execute(ctx, unix.NETLINK_NETFILTER, unix.NFNL_SUBSYS_CTNETLINK<<8|kind, flags, slices.Concat(header, attributes))
	if err != nil {
		return nil, fmt.Errorf("conntrack: %w", err)
	}
	var flows []flow
	for _, m := range answers {
		if m.Header.Type == netlink.Error || len(m.Data) < len(header) { // an acknowledgement
			continue
		}
		entry, err := decodeFlow(m.Data[len(header):])
		if err != nil {
			return nil, fmt.Errorf("conntrack: %w", err)
		}
		if entry.state != nl.TCP_CONNTRACK_NONE {
			flows = append(flows, entry)
		}
	}
	return flows, nil
}

// execute sends one netlink request, and returns the answers.
func execute(ctx context.Context, protocol int, kind uint16, flags netlink.HeaderFlags, data []byte) ([]netlink.Message, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	conn, err := netlink.Dial(protocol, nil)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(kernelTimeout)); err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) }) // fails only after Close
	defer stop()
	answers, err := conn.Execute(netlink.Message{Header: netlink.Header{Type: netlink.HeaderType(kind), Flags: netlink.Request | flags}, Data: data})
	if err != nil && ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return answers, err
}

func (t tuple) encode(e *netlink.AttributeEncoder) {
	source, destination := uint16(nl.CTA_IP_V4_SRC), uint16(nl.CTA_IP_V4_DST)
	if t.to.Addr().Is6() {
		source, destination = nl.CTA_IP_V6_SRC, nl.CTA_IP_V6_DST
	}
	e.Nested(nl.CTA_TUPLE_ORIG, func(e *netlink.AttributeEncoder) error {
		e.Nested(nl.CTA_TUPLE_IP, func(e *netlink.AttributeEncoder) error {
			e.Bytes(source, t.from.Addr().AsSlice())
			e.Bytes(destination, t.to.Addr().AsSlice())
			return nil
		})
		e.Nested(nl.CTA_TUPLE_PROTO, func(e *netlink.AttributeEncoder) error {
			e.Uint8(nl.CTA_PROTO_NUM, unix.IPPROTO_TCP)
			e.Uint16(nl.CTA_PROTO_SRC_PORT, t.from.Port())
			e.Uint16(nl.CTA_PROTO_DST_PORT, t.to.Port())
			return nil
		})
		return nil
	})
}

func decodeFlow(data []byte) (f flow, err error) {
	d, err := netlink.NewAttributeDecoder(data)
	if err != nil {
		return f, err
	}
	d.ByteOrder = binary.BigEndian
	for d.Next() {
		switch d.Type() {
		case nl.CTA_TUPLE_ORIG:
			f.original = decodeTuple(d)
		case nl.CTA_TUPLE_REPLY:
			f.reply = decodeTuple(d)
		case nl.CTA_ID:
			f.id = d.Uint32()
		case nl.CTA_STATUS:
			f.answered = d.Uint32()&ipsSeenReply != 0
		case nl.CTA_PROTOINFO:
			eachLeaf(d, func(group uint16, d *netlink.AttributeDecoder) {
				if group == nl.CTA_PROTOINFO_TCP && d.Type() == nl.CTA_PROTOINFO_TCP_STATE {
					f.state = d.Uint8()
				}
			})
		}
	}
	return f, d.Err()
}

func decodeTuple(d *netlink.AttributeDecoder) tuple {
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
	return tuple{netip.AddrPortFrom(from, fromPort), netip.AddrPortFrom(to, toPort)}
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
