//go:build linux

package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/kv/auth"
	"github.com/strakeproject/strake/kv/rpc"
)

// v3Retention is how long the v3 key space keeps its history. Without a limit it would reach its quota, and
// no operator may be there to compact it.
const v3Retention = 24 * time.Hour

// http2Protocol is the name of HTTP/2 in a TLS handshake. Only gRPC uses it.
const http2Protocol = "h2"

// v3ForMachines lets the machines change the members, whatever users the v3 API has.
type v3ForMachines struct{ *rpc.Server }

func (v3ForMachines) CheckAdmin(context.Context, auth.Credentials) error { return nil }

// serveGRPC serves the connection of a machine, until the connection ends or the machine is revoked.
func (n *Node) serveGRPC(v3 *rpc.Server, c *tls.Conn) {
	ended := make(chan struct{})
	defer close(ended)
	go func() {
		defer c.Close()
		for changed := n.id.Changed(); n.id.Verify(c.ConnectionState()) == nil; changed = n.id.Changed() {
			select {
			case <-ended:
				return
			case <-changed:
			}
		}
	}()
	v3.ServeConn(c, nil)
}

// startsHTTP2 reports whether a request is the first part of the preface of HTTP/2.
func startsHTTP2(r *http.Request) bool { return r.Method == "PRI" && r.ProtoMajor == 2 }

// forwardGRPC connects a local client to a member, and copies the bytes until either side or ctx ends. The
// client then connects again, and so finds another member.
func (n *Node) forwardGRPC(ctx context.Context, w http.ResponseWriter) error {
	member, err := n.dialGRPC(ctx)
	if err != nil {
		return err
	}
	defer member.Close()
	client, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	consumed := strings.NewReader("PRI * HTTP/2.0\r\n\r\n")
	go func() { _, _ = io.Copy(member, io.MultiReader(consumed, buffered)); cancel() }() // each side reports its errors
	go func() { _, _ = io.Copy(client, member); cancel() }()
	<-ctx.Done()
	return nil
}

// dialGRPC tries the machines in the order of the client. It skips the members of older versions.
func (n *Node) dialGRPC(ctx context.Context) (net.Conn, error) {
	d := n.dialer()
	settings := n.id.Client()
	settings.NextProtos = []string{http2Protocol}
	// Keep-alives do not notice a dead machine while a request is on its way, and the client has no other endpoint.
	limit := int(n.scale(requestTimeout).Milliseconds())
	d.Control = func(_, _ string, socket syscall.RawConn) (err error) {
		failure := socket.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, limit) })
		return errors.Join(failure, err)
	}
	var errs []error
	for _, endpoint := range n.client.Endpoints() {
		conn, err := d.DialTLS(ctx, strings.TrimPrefix(endpoint, "https://"), settings)
		if err == nil && conn.(*tls.Conn).ConnectionState().NegotiatedProtocol == http2Protocol {
			return conn, nil
		}
		if err == nil {
			conn.Close()
			err = fmt.Errorf("%s has no v3 API", endpoint)
		}
		errs = append(errs, err)
	}
	return nil, errors.Join(errs...)
}
