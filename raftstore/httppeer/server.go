package httppeer

import (
	"context"
	"crypto/tls"
	"crypto/x509"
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

// ServeHTTP serves the requests of peers. The server must speak HTTP/1.1, because
// streams hijack their connections.
//
// A member knows its peers by their id and the id of their disk. It refuses all other
// senders:
//
//	status  sender
//	403     is not a member
//	403     has a certificate for another host
//	409     has another disk than before; it then stops
//	410     was removed from the cluster; it then stops
//	412     is in another cluster, or expects another member at this address
//
// Requests that only read, such as [Discover], may come from a host that is not a
// member yet. With TLS they need a certificate, too.
//
// The log of a member that lags may not contain the newest members yet. Before
// the member refuses an unknown sender, it therefore asks the members it knows for
// the current member list. This takes at most 3 s and happens at most once a
// second. The member never asks a URL that the sender names. If all members it
// knows were replaced while it was away, it needs the URL of a current member in
// Config.Seeds.
func (t *Transport) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	served := t.whileRunning(func() {
		if t.tls != nil {
			if err := t.tls.checkRequest(r.TLS); err != nil {
				t.refuse(w, r, err, http.StatusForbidden)
				return
			}
		}
		if r.URL.Path == clusterPath {
			t.serveCluster(w, r)
			return
		}
		peer, err := t.authorize(r)
		if err != nil {
			t.refuse(w, r, err, refusalStatus(err))
			return
		}
		switch r.URL.Path {
		case streamPath:
			t.serveStream(w, r, peer)
		case snapshotPath:
			t.serveUpgraded(w, r, peer, "", closeOnShutdown(func(conn *timeoutConn) error {
				return t.serveSnapshot(conn, peer.ID)
			}))
		case forwardPath:
			t.serveUpgraded(w, r, peer, forwardKind, t.serveForwards)
		default:
			http.NotFound(w, r)
		}
	})
	if !served {
		http.Error(w, "member is not running", http.StatusServiceUnavailable)
	}
}

// connKey identifies an incoming connection. A peer has at most one stream of each
// kind and one forward connection.
type connKey struct {
	peer uint64
	kind string // controlKind, bulkKind or forwardKind; empty for a snapshot
}

// incomingConn is an upgraded connection that a peer opened.
type incomingConn struct {
	connKey
	shutdown context.CancelFunc // asks the connHandler to finish
}

// connHandler serves an upgraded connection until it breaks. When `shutdown` is canceled, it
// finishes the work in progress and returns.
type connHandler func(shutdown context.Context, conn *timeoutConn) error

// closeOnShutdown returns a connHandler that calls serve and closes the connection on
// shutdown.
func closeOnShutdown(serve func(*timeoutConn) error) connHandler {
	return func(shutdown context.Context, conn *timeoutConn) error {
		defer context.AfterFunc(shutdown, func() { conn.Close() })()
		return serve(conn)
	}
}

// serveUpgraded upgrades a request and serves the connection with handle.
func (t *Transport) serveUpgraded(w http.ResponseWriter, r *http.Request, peer raftstore.Member, kind string, handle connHandler) {
	if r.Method != http.MethodGet || r.Header.Get("Upgrade") != upgradeProtocol {
		w.Header().Set("Upgrade", upgradeProtocol)
		http.Error(w, "want GET with Upgrade: "+upgradeProtocol, http.StatusUpgradeRequired)
		return
	}
	conn, rw, err := http.NewResponseController(w).Hijack()
	if err != nil {
		http.Error(w, err.Error(), http.StatusHTTPVersionNotSupported)
		return
	}
	defer conn.Close()
	shutdown, ok := t.addConn(conn, connKey{peer.ID, kind})
	if !ok {
		return
	}
	defer t.removeConn(conn)
	// Check again: RemovePeer closes only connections that addConn has already stored.
	if t.handler.Contact(peer) != nil {
		return
	}
	if err := t.acceptUpgrade(conn); err != nil {
		return
	}
	err = handle(shutdown, &timeoutConn{Conn: conn, reader: rw.Reader, onTransfer: func(int, int, time.Time) {}})
	if err != nil && t.ctx.Err() == nil && !errors.Is(err, io.EOF) {
		t.log.Debug("httppeer: incoming connection ended", "path", r.URL.Path, "peer", formatID(peer.ID), "err", err)
	}
}

func (t *Transport) acceptUpgrade(conn net.Conn) error {
	if err := conn.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
		return err
	}
	_, err := fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\n%s: %s\r\n\r\n",
		upgradeProtocol, headerStorage, formatID(t.self.Storage))
	return err
}

// addConn stores a connection and closes an older one with the same key. The returned
// context ends on Close and RemovePeer. If the Transport has stopped, addConn returns
// false.
func (t *Transport) addConn(conn net.Conn, key connKey) (shutdown context.Context, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.stopped {
		return nil, false
	}
	for old, other := range t.incoming {
		if key.kind != "" && other.connKey == key {
			old.Close()
		}
	}
	shutdown, cancel := context.WithCancel(t.ctx)
	t.incoming[conn] = incomingConn{key, cancel}
	return shutdown, true
}

func (t *Transport) removeConn(conn net.Conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.incoming[conn].shutdown()
	delete(t.incoming, conn)
}

// authorize checks that a request is for this member and comes from a member of its
// cluster.
func (t *Transport) authorize(r *http.Request) (raftstore.Member, error) {
	if got, want := r.Header.Get(headerCluster), formatID(t.clusterID); got != want {
		return raftstore.Member{}, fmt.Errorf("%w: cluster is %s, not %q", raftstore.ErrMismatch, want, got)
	}
	if got, want := r.Header.Get(headerTo), formatID(t.self.ID); got != want {
		return raftstore.Member{}, fmt.Errorf("%w: member is %s, not %q", raftstore.ErrMismatch, want, got)
	}
	peer, err := parseSender(r)
	if err != nil {
		return peer, err
	}
	err = t.checkSender(peer, r.TLS)
	if errors.Is(err, raftstore.ErrUnknownMember) || errors.Is(err, errWrongHost) {
		// This member's log may lag: the sender may have joined or changed its URLs.
		t.refreshMembers(r.Context())
		err = t.checkSender(peer, r.TLS)
	}
	return peer, err
}

var errWrongHost = errors.New("certificate is for none of the hosts in the sender's peer URLs")

// checkSender checks that a sender is a peer. If certificates are required, the
// sender's certificate must be valid for the host of one of the peer's URLs. The
// certificate is checked before Contact, because Contact may record the sender's
// disk id.
func (t *Transport) checkSender(from raftstore.Member, c *tls.ConnectionState) error {
	if t.tls == nil || t.tls.cfg.AllowAnonymous {
		return t.handler.Contact(from)
	}
	p := t.peer(from.ID)
	if p != nil && !t.tls.skipsHost(c.PeerCertificates[0]) {
		if err := p.checkHost(c.PeerCertificates[0]); err != nil {
			return err
		}
	}
	err := t.handler.Contact(from)
	if err == nil && p == nil {
		err = raftstore.ErrUnknownMember // added just now, so its certificate was not checked
	}
	return err
}

// checkHost checks that a certificate is valid for the host of one of the peer's URLs.
func (p *peer) checkHost(leaf *x509.Certificate) error {
	urls := p.allURLs()
	for _, s := range urls {
		if u, err := url.Parse(s); err == nil && leaf.VerifyHostname(u.Hostname()) == nil {
			return nil
		}
	}
	return fmt.Errorf("%w: CN %q, DNS names %q, IP addresses %v, peer URLs %q", errWrongHost, leaf.Subject.CommonName, leaf.DNSNames, leaf.IPAddresses, urls)
}

// parseSender reads the sender's identity from the request headers.
func parseSender(r *http.Request) (raftstore.Member, error) {
	m := raftstore.Member{Name: r.Header.Get(headerName)}
	var err, storageErr error
	m.ID, err = strconv.ParseUint(r.Header.Get(headerFrom), 16, 64)
	m.Storage, storageErr = strconv.ParseUint(r.Header.Get(headerStorage), 16, 64)
	if err != nil || storageErr != nil || m.ID == 0 || m.Storage == 0 {
		return m, fmt.Errorf("%s and %s must identify the sender", headerFrom, headerStorage)
	}
	return m, nil
}

// refusalStatus returns the HTTP status for a refusal. refusalError is its inverse.
func refusalStatus(err error) int {
	switch {
	case errors.Is(err, raftstore.ErrMismatch):
		return http.StatusPreconditionFailed
	case errors.Is(err, raftstore.ErrRemoved):
		return http.StatusGone
	case errors.Is(err, raftstore.ErrOtherStorage):
		return http.StatusConflict
	}
	return http.StatusForbidden
}

// refusal is the last refusal that was logged.
type refusal struct {
	reason string
	time   time.Time
}

// refuse refuses a request. Peers retry all the time, so a repeated refusal is logged
// only once a minute.
func (t *Transport) refuse(w http.ResponseWriter, r *http.Request, err error, status int) {
	host, _, _ := net.SplitHostPort(r.RemoteAddr)
	latest := refusal{fmt.Sprintf("%s: %v", host, err), time.Now()}
	t.mu.Lock()
	repeated := t.lastRefusal.reason == latest.reason && latest.time.Sub(t.lastRefusal.time) < time.Minute
	if !repeated {
		t.lastRefusal = latest
	}
	t.mu.Unlock()
	if !repeated {
		t.log.Warn("httppeer: request refused", "from", r.RemoteAddr, "sender", r.Header.Get(headerFrom), "err", err)
	}
	http.Error(w, err.Error(), status)
}
