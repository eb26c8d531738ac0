// Package unixurl serves and dials etcd's URLs unix:// and unixs://, which are HTTP and HTTPS over a Unix socket.
package unixurl

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"net/http"
	"os"
	"strings"
	"syscall"
)

// Is reports whether a scheme is unix or unixs.
func Is(scheme string) bool { return scheme == "unix" || scheme == "unixs" }

// HTTPScheme returns http for unix, https for unixs, and any other scheme unchanged.
func HTTPScheme(scheme string) string {
	if Is(scheme) {
		return strings.Replace(scheme, "unix", "http", 1)
	}
	return scheme
}

// Listen listens on a socket. It replaces the socket of a process that has ended, and no other file.
func Listen(ctx context.Context, path string) (net.Listener, error) {
	if info, err := os.Lstat(path); err == nil && info.Mode().Type() == fs.ModeSocket {
		conn, err := new(net.Dialer).DialContext(ctx, "unix", path)
		if err == nil {
			conn.Close()
		} else if errors.Is(err, syscall.ECONNREFUSED) {
			_ = os.Remove(path) // if it stays, Listen fails
		}
	}
	return new(net.ListenConfig).Listen(ctx, "unix", path)
}

// Allow lets a transport take the URLs unix://NAME:PORT and unixs://NAME:PORT, whose host is the name of the
// socket. It returns the transport.
func Allow(t *http.Transport) *http.Transport {
	sockets := t.Clone()
	sockets.Proxy, sockets.DisableKeepAlives = nil, true
	if sockets.DialContext == nil {
		sockets.DialContext = new(net.Dialer).DialContext
	}
	for _, field := range []*func(context.Context, string, string) (net.Conn, error){&sockets.DialContext, &sockets.DialTLSContext} {
		if dial := *field; dial != nil {
			*field = func(ctx context.Context, _, name string) (net.Conn, error) { return dial(ctx, "unix", name) }
		}
	}
	t.RegisterProtocol("unix", overSocket{sockets})
	t.RegisterProtocol("unixs", overSocket{sockets})
	return t
}

type overSocket struct{ *http.Transport }

func (t overSocket) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.URL.Scheme = HTTPScheme(r.URL.Scheme)
	return t.Transport.RoundTrip(r)
}
