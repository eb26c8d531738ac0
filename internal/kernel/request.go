//go:build linux

package kernel

import (
	"context"
	"time"

	"github.com/mdlayher/netlink"
)

// Timeout limits a netlink request.
const Timeout = 30 * time.Second

// Execute sends one netlink request, and returns the answers.
func Execute(ctx context.Context, protocol int, kind uint16, flags netlink.HeaderFlags, data []byte) ([]netlink.Message, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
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
