package httppeer

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/strakeproject/strake/raftstore"
)

const (
	upgradeProtocol = "strake-raft/1"

	headerCluster = "X-Raft-Cluster"
	headerFrom    = "X-Raft-From"
	headerTo      = "X-Raft-To"
	headerName    = "X-Raft-Name"
	headerStorage = "X-Raft-Storage"
)

// dial connects to the peer's next URL and upgrades the connection at path, within
// dialTimeout. It also returns the URL it used.
func (t *Transport) dial(ctx context.Context, p *peer, path, query string) (conn *timeoutConn, tried string, err error) {
	tried, err = p.url()
	if err != nil {
		return nil, "", err
	}
	defer func() {
		if err != nil {
			p.markFailed(tried)
		}
	}()
	u, err := url.Parse(tried)
	if err != nil {
		return nil, tried, err
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	raw, err := t.connect(ctx, u)
	if err != nil {
		return nil, tried, err
	}
	stop := context.AfterFunc(ctx, func() { raw.Close() })
	u = u.JoinPath(path)
	u.RawQuery = query
	r, err := t.requestUpgrade(ctx, raw, u.String(), p)
	if !stop() {
		err = errors.Join(ctx.Err(), err)
	}
	if err != nil {
		raw.Close()
		return nil, tried, err
	}
	return &timeoutConn{Conn: raw, reader: r}, tried, nil
}

func (t *Transport) connect(ctx context.Context, u *url.URL) (net.Conn, error) {
	switch u.Scheme {
	case "http":
		return t.dialPlain(ctx, "tcp", hostPort(u, "80"))
	case "https":
		return t.dialTLS(ctx, "tcp", hostPort(u, "443"))
	case "unix":
		return t.dialPlain(ctx, "unix", u.Host)
	case "unixs":
		return t.dialTLS(ctx, "unix", u.Host)
	}
	return nil, fmt.Errorf("peer URL %s is neither http nor https", u)
}

func hostPort(u *url.URL, port string) string {
	if u.Port() != "" {
		port = u.Port()
	}
	return net.JoinHostPort(u.Hostname(), port)
}

func (t *Transport) dialPlain(ctx context.Context, network, addr string) (net.Conn, error) {
	if t.tls != nil {
		return nil, fmt.Errorf("the URL of peer %s is plain http, and this member talks to its peers over TLS only", addr)
	}
	return t.dialContext(ctx, network, addr)
}

func (t *Transport) dialTLS(ctx context.Context, network, addr string) (net.Conn, error) {
	if t.tls == nil {
		return nil, fmt.Errorf("the URL of peer %s is https, and this member has no certificates for its peers", addr)
	}
	raw, err := t.dialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	config := t.tls.Client()
	config.ServerName, _, _ = net.SplitHostPort(addr)
	conn := tls.Client(raw, config)
	if err := conn.HandshakeContext(ctx); err != nil {
		raw.Close()
		if _, ok := errors.AsType[tls.RecordHeaderError](err); ok {
			err = fmt.Errorf("peer %s does not talk TLS: %w", addr, err)
		}
		return nil, err
	}
	return conn, nil
}

// requestUpgrade upgrades a connection. It returns a reader for what follows the
// response.
func (t *Transport) requestUpgrade(ctx context.Context, conn net.Conn, u string, p *peer) (*bufio.Reader, error) {
	req, err := t.newRequest(ctx, http.MethodGet, u, p.id, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Connection", "Upgrade")
	req.Header.Set("Upgrade", upgradeProtocol)
	if err := req.Write(conn); err != nil {
		return nil, err
	}
	r := bufio.NewReader(conn)
	resp, err := http.ReadResponse(r, req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusSwitchingProtocols {
		return nil, t.refusalError(resp)
	}
	if got := resp.Header.Get("Upgrade"); got != upgradeProtocol {
		return nil, fmt.Errorf("peer talks %q, not %q", got, upgradeProtocol)
	}
	storage, err := strconv.ParseUint(resp.Header.Get(headerStorage), 16, 64)
	if err != nil {
		return nil, fmt.Errorf("peer sent no valid storage id: %w", err)
	}
	// The client checks the server's identity, too: a member that lost its disk must
	// not receive messages.
	return r, t.handler.Contact(raftstore.Member{ID: p.id, Storage: storage})
}

// newRequest returns a request with the headers that identify sender and receiver.
func (t *Transport) newRequest(ctx context.Context, method, u string, to uint64, body io.Reader) (*http.Request, error) {
	req, err := http.NewRequestWithContext(ctx, method, u, body)
	if err != nil {
		return nil, err
	}
	req.Header.Set(headerCluster, formatID(t.clusterID))
	req.Header.Set(headerFrom, formatID(t.self.ID))
	req.Header.Set(headerTo, formatID(to))
	req.Header.Set(headerName, t.self.Name)
	req.Header.Set(headerStorage, formatID(t.self.Storage))
	return req, nil
}

// refusalError converts a peer's HTTP refusal into an error. It also passes a permanent
// refusal, such as "member was removed", to the Handler, which stops this member.
func (t *Transport) refusalError(resp *http.Response) error {
	text, _ := io.ReadAll(io.LimitReader(resp.Body, 512))
	err := fmt.Errorf("%s: %s", resp.Status, bytes.TrimSpace(text))
	switch resp.StatusCode {
	case http.StatusGone:
		err = fmt.Errorf("%w: %w", raftstore.ErrRemoved, err)
		t.handler.Refused(err)
	case http.StatusConflict:
		err = fmt.Errorf("%w: %w", raftstore.ErrOtherStorage, err)
		t.handler.Refused(err)
	case http.StatusPreconditionFailed:
		err = fmt.Errorf("%w: %w", raftstore.ErrMismatch, err)
	case http.StatusServiceUnavailable:
		err = fmt.Errorf("%w: %w", errNotServing, err)
	}
	return err
}

func formatID(id uint64) string { return strconv.FormatUint(id, 16) }

// timeoutConn is a connection whose reads and writes fail when no bytes are
// transferred for some time. A slow transfer does not time out.
type timeoutConn struct {
	net.Conn
	reader      *bufio.Reader // holds bytes received with the upgrade, then reads from Conn
	readTimeout time.Duration // of a read without progress; writes use writeTimeout
	onTransfer  func(read, written int, now time.Time)

	readDeadlineSet, writeDeadlineSet time.Time // when each deadline was last extended
}

// deadlineSlack is the minimum time between two updates of a deadline, because an update per
// message would cost more than reading the message. In return, timeouts are imprecise by up to
// deadlineSlack.
const deadlineSlack = keepaliveInterval / 4

func (c *timeoutConn) Read(b []byte) (int, error) {
	if now := time.Now(); now.Sub(c.readDeadlineSet) >= deadlineSlack {
		c.readDeadlineSet = now
		_ = c.SetReadDeadline(now.Add(c.readTimeout)) // on a closed connection, Read fails
	}
	n, err := c.reader.Read(b)
	c.onTransfer(n, 0, time.Now())
	return n, err
}

func (c *timeoutConn) Write(b []byte) (written int, err error) {
	for len(b) > 0 && err == nil {
		if now := time.Now(); now.Sub(c.writeDeadlineSet) >= deadlineSlack {
			c.writeDeadlineSet = now
			_ = c.SetWriteDeadline(now.Add(writeTimeout + deadlineSlack)) // on a closed connection, Write fails
		}
		var n int
		n, err = c.Conn.Write(b[:min(len(b), writeChunk)])
		written += n
		b = b[n:]
	}
	c.onTransfer(0, written, time.Time{})
	return written, err
}

// writeChunk is the maximum number of bytes that are written between two checks of
// the deadline.
const writeChunk = 512 << 10
