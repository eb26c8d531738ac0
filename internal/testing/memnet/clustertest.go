package memnet

import (
	"context"
	"crypto/tls"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"runtime/debug"
	"testing"
	"testing/synctest"

	"github.com/strakeproject/strake/internal/net/sockets"
)

// This file runs the machines of a test on the fake clock, with a network in memory.

// Run runs a test in a bubble of testing/synctest. The network is in t.Context, see package sockets, so
// derive each context from that one. The test fails if a goroutine outlives its cleanups.
func Run(t *testing.T, test func(t testing.TB)) {
	t.Helper()
	debug.SetGCPercent(400) // a cluster makes much garbage on a small heap
	synctest.Test(t, func(t *testing.T) { test(bubble{t, new(Network)}) })
}

type bubble struct {
	testing.TB
	network sockets.Network
}

// NetworkOf returns the network of a test in Run.
func NetworkOf(t testing.TB) *Network {
	if host, ok := sockets.NetworkOf(t.Context()).(Host); ok {
		return host.Network
	}
	return sockets.NetworkOf(t.Context()).(*Network)
}

// On returns the test as the machine with an address sees it. The connections from its context suffer from
// [Network.SetLinks] and [Network.Stall].
func On(t testing.TB, addr netip.Addr) testing.TB {
	return bubble{t, Host{Network: NetworkOf(t), Addr: addr}}
}

func (b bubble) Context() context.Context { return sockets.WithNetwork(b.TB.Context(), b.network) }

// Addr returns a random loopback address for a machine. It also suits a test on real sockets.
func Addr() netip.Addr {
	return netip.AddrFrom4([4]byte{127, 1 + rand.N[byte](250), rand.N[byte](255), 1 + rand.N[byte](250)})
}

// Transport returns a transport on the network of a test: that of Run, or else that of the host.
func Transport(t testing.TB, settings *tls.Config) *http.Transport {
	transport := &http.Transport{
		TLSClientConfig: settings,
		DialContext: func(_ context.Context, network, address string) (net.Conn, error) {
			return new(sockets.Dialer).DialContext(t.Context(), network, address)
		},
	}
	t.Cleanup(transport.CloseIdleConnections)
	return transport
}
