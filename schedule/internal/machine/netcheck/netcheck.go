//go:build linux

// Package netcheck tests the network between a new machine and a cluster, before the machine spends its token.
// The test changes nothing on either side.
//
//	Newcomer                                          Inviter
//	   ── describe ──────────────────────────────────>   checks the token
//	   <────────────── the machines, the network config
//	compares the overlay's range with its routes
//	reads its firewall, opens its ports
//	   ── call back ─────────────────────────────────>   checks the token
//	connects to all machines                          connects to all machines, and to the newcomer
//	   <═════════ UDP packets of several sizes, to the port of the tunnel ═════════>
//	   <──────────────────────── what it has reached
//
// The newcomer must reach each port that the inviter reaches. So a machine that is down keeps no other one from
// joining.
package netcheck

import (
	"context"
	"net/netip"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/kv/trust"
)

// The paths at which an Inviter serves.
const (
	DescribePath = "/strake/v1/join/describe"
	CallBackPath = "/strake/v1/join/call-back"
)

// patience is the time for a connection or a packet. TCP tries three times in it.
const patience = 5 * time.Second

// request is the body of both requests.
type request struct {
	Token   string
	Machine trust.Machine

	// Mark is a random number for the call back. The newcomer writes it to each connection, so that the inviter
	// takes no other host with the same private address for the newcomer.
	Mark uint32 `json:",omitempty"`
	// MTU is the size of a full packet of the tunnel. It is 0 if there is no tunnel to test.
	MTU int `json:",omitempty"`
}

// description is the response at DescribePath.
type description struct {
	Inviter  trust.Machine
	Machines []trust.Machine
	// Network is the config of the overlay network, or "" if the cluster has none.
	Network string `json:",omitempty"`
	// MTU belongs to the interface of the inviter. It is 0 if the inviter is no part of the overlay network.
	MTU int `json:",omitempty"`
	// Source is the address from which the request has come.
	Source netip.Addr
}

// callBack is the response at CallBackPath.
type callBack struct {
	// Closed are the TCP ports of the newcomer that the inviter does not reach.
	Closed []uint16
	// Reached are the ports of the cluster's machines that the inviter reaches.
	Reached []netip.AddrPort
	// Largest is the size of the largest UDP packet that has arrived.
	Largest int
}

// attempt is the result of one TCP connection.
type attempt struct {
	took time.Duration
	err  error
}

// dialAll connects to all ports of all machines at once.
func dialAll(ctx context.Context, machines []trust.Machine, ports []uint16) map[netip.AddrPort]attempt {
	all := map[netip.AddrPort]attempt{}
	var mu sync.Mutex
	var dialing sync.WaitGroup
	for _, m := range machines {
		for _, port := range ports {
			dialing.Go(func() {
				to := netip.AddrPortFrom(m.Addr, port)
				result := dial(ctx, to)
				mu.Lock()
				defer mu.Unlock()
				all[to] = result
			})
		}
	}
	dialing.Wait()
	return all
}

func dial(ctx context.Context, to netip.AddrPort) attempt {
	begin := time.Now()
	conn, err := (&sockets.Dialer{Timeout: patience}).DialContext(ctx, "tcp", to.String())
	if err == nil {
		conn.Close()
	}
	return attempt{time.Since(begin), err}
}
