// Package sockets opens the TCP connections between the machines of a cluster. It uses the network of the
// host, unless a test has put another network into the context. The fake clock of testing/synctest needs
// that, because it stands still while a goroutine waits for a real socket.
//
// The context carries the network, because the calls cross public packages whose API has no place for it. So
// code that may connect to a machine uses [Background] in place of context.Background.
package sockets

import (
	"context"
	"crypto/tls"
	"net"
)

// Network replaces the network of the host.
type Network interface {
	Listen(network, address string) (net.Listener, error)
	Dial(ctx context.Context, network, address string) (net.Conn, error)
}

type networkKey struct{}

// WithNetwork returns a context in which this package uses n.
func WithNetwork(ctx context.Context, n Network) context.Context {
	return context.WithValue(ctx, networkKey{}, n)
}

// NetworkOf returns the network of [WithNetwork], or nil for the network of the host.
func NetworkOf(ctx context.Context) Network {
	n, _ := ctx.Value(networkKey{}).(Network)
	return n
}

// Background is context.Background with the network of ctx. It has no other value of ctx, and never ends.
func Background(ctx context.Context) context.Context {
	return WithNetwork(context.Background(), NetworkOf(ctx))
}

// BaseContext is [Background] for the field of http.Server.
func BaseContext(ctx context.Context) func(net.Listener) context.Context {
	return func(net.Listener) context.Context { return Background(ctx) }
}

// Listen listens at a TCP address. The listener outlives ctx.
func Listen(ctx context.Context, address string) (net.Listener, error) {
	if n := NetworkOf(ctx); n != nil {
		return n.Listen("tcp", address)
	}
	return net.Listen("tcp", address)
}

// ListenTLS is like Listen, for a TLS server.
func ListenTLS(ctx context.Context, address string, settings *tls.Config) (net.Listener, error) {
	l, err := Listen(ctx, address)
	if err != nil {
		return nil, err
	}
	return tls.NewListener(l, settings), nil
}

// Dialer has the options of a connection. Only Timeout applies to a [Network].
type Dialer net.Dialer

// DialContext is like [net.Dialer.DialContext].
func (d *Dialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	n := NetworkOf(ctx)
	if n == nil {
		return (*net.Dialer)(d).DialContext(ctx, network, address)
	}
	ctx, cancel := d.withTimeout(ctx)
	defer cancel()
	return n.Dial(ctx, network, address)
}

// DialTLS connects to a TCP address, and returns a *tls.Conn. Timeout includes the handshake.
// The name of the server defaults to the host of the address.
func (d *Dialer) DialTLS(ctx context.Context, address string, settings *tls.Config) (net.Conn, error) {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	ctx, cancel := d.withTimeout(ctx)
	defer cancel()
	plain, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	settings = settings.Clone()
	if settings.ServerName == "" {
		settings.ServerName = host
	}
	conn := tls.Client(plain, settings)
	if err := conn.HandshakeContext(ctx); err != nil {
		plain.Close()
		return nil, err
	}
	return conn, nil
}

func (d *Dialer) withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if d.Timeout == 0 {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, d.Timeout)
}
