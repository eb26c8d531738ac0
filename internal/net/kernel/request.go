//go:build linux

package kernel

import (
	"context"
	"time"

	"github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink/nl"
)

// Timeout limits a netlink request.
const Timeout = 30 * time.Second

// Execute sends one netlink request, and returns the answers without an acknowledgement.
func Execute(ctx context.Context, protocol int, kind uint16, flags netlink.HeaderFlags, data []byte) ([]netlink.Message, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if flags&netlink.Acknowledge != 0 {
		return executeAcknowledged(protocol, kind, flags, data)
	}
	conn, err := netlink.Dial(protocol, nil)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(Timeout)); err != nil {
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

// executeAcknowledged ends at the acknowledgement. Conntrack marks its only answer as one of several, and a
// netlink.Conn would wait for the others. The kernel answers at once, and the library has a timeout of its own.
func executeAcknowledged(protocol int, kind uint16, flags netlink.HeaderFlags, data []byte) (answers []netlink.Message, _ error) {
	request := nl.NewNetlinkRequest(int(kind), int(flags))
	request.AddRawData(data)
	all, err := request.Execute(protocol, 0)
	for _, data := range all {
		answers = append(answers, netlink.Message{Data: data})
	}
	return answers, err
}
