//go:build linux

package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

const (
	// memberPath begins the path of each advertised client URL.
	memberPath = "/member/"
	// anyMember is the host of requests that any member may serve.
	anyMember = "any-member:0"
)

// gatewayURL returns the client URL that a member advertises. Many clients replace their endpoints
// with these URLs. They have no certificate, so each URL leads to the gateway on their own machine.
func (c Config) gatewayURL(member netip.Addr) string {
	return "http://" + c.clientAddr(netip.MustParseAddr("127.0.0.1")) + memberPath + member.String()
}

// ServeGateway serves the etcd v2 and v3 APIs without TLS to the programs of this machine, until ctx ends.
// It forwards the requests to a member. The listener should be at 127.0.0.1 and Config.ClientPort.
//
// A client can change everything, including the list of machines. So the gateway refuses all
// processes except those of the given user IDs.
func (n *Node) ServeGateway(ctx context.Context, l net.Listener, users []uint32) {
	// The first lookup after a boot makes the kernel load two modules. This one finds no socket, but it
	// spares the first client that wait, which on a slow machine can exceed the two seconds of etcdctl.
	_, _ = socketUser(netip.AddrPort{}, netip.AddrPort{})
	transport := n.newTransport()
	transport.DialTLSContext = n.dialMember
	defer transport.CloseIdleConnections()
	proxy := &httputil.ReverseProxy{
		Transport: transport, Rewrite: n.route,
		ErrorLog: slog.NewLogLogger(n.cfg.Logger.Handler(), slog.LevelDebug),
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			refuse(w, http.StatusBadGateway, err)
		},
	}
	n.serve(ctx, l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := checkClient(r, users); err != nil {
			refuse(w, http.StatusForbidden, err)
			return
		}
		if startsHTTP2(r) {
			if err := n.forwardGRPC(ctx, w); err != nil {
				refuse(w, http.StatusBadGateway, err)
			}
			return
		}
		if !n.canServe(r) {
			refuse(w, http.StatusServiceUnavailable, ErrNoQuorum)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
}

// refuse responds with an error in the form that clients of etcd print.
func refuse(w http.ResponseWriter, status int, err error) {
	if errors.Is(err, ErrNoQuorum) {
		err = fmt.Errorf("%w. Bring them back, or see: strake status", err)
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	fmt.Fprintf(w, "{\"message\":%q}\n", err.Error())
}

// canServe lets a request fail before its client gives up, which etcdctl does after two seconds. A plain
// read needs only one member.
func (n *Node) canServe(r *http.Request) bool {
	if !n.cutOff.Load() {
		return true
	}
	if needsQuorum(r) {
		return n.findMember(r.Context(), membersPath, n.scale(time.Second))
	}
	return n.Member() != nil || n.findMember(r.Context(), "/version", n.scale(time.Second))
}

func needsQuorum(r *http.Request) bool {
	quorum, _ := strconv.ParseBool(r.URL.Query().Get("quorum"))
	return quorum || r.Method != http.MethodGet && r.Method != http.MethodHead
}

// route sends a request for keys to any member. Other requests to an advertised URL, such as
// /health, are about this one member.
func (n *Node) route(r *httputil.ProxyRequest) {
	out := r.Out.URL
	out.Scheme, out.Host = "https", anyMember
	if n.cutOff.Load() && n.Member() != nil && !needsQuorum(r.In) {
		// Each dead machine that is tried first would use up most of the client's patience.
		out.Host = n.cfg.clientAddr(n.id.Self().Addr)
	}
	if rest, ok := strings.CutPrefix(out.Path, memberPath); ok {
		host, path, _ := strings.Cut(rest, "/")
		out.Path = "/" + path
		if addr, err := netip.ParseAddr(host); err == nil && (!strings.HasPrefix(path, "v2/") || strings.HasPrefix(path, "v2/stats/")) {
			out.Host = n.cfg.clientAddr(addr)
		}
	}
}

// dialMember connects to a member. For anyMember, it tries the machines in the order of the client.
func (n *Node) dialMember(ctx context.Context, _, address string) (net.Conn, error) {
	d := n.dialer()
	settings := n.id.Client()
	if address != anyMember {
		return d.DialTLS(ctx, address, settings)
	}
	var errs []error
	for _, endpoint := range n.client.Endpoints() {
		conn, err := d.DialTLS(ctx, strings.TrimPrefix(endpoint, "https://"), settings)
		if err == nil {
			return conn, nil
		}
		errs = append(errs, err)
	}
	return nil, fmt.Errorf("%w (%w)", ErrNoQuorum, errors.Join(errs...))
}

// checkClient refuses other users, and the requests that a web site can make a browser send.
func checkClient(r *http.Request, users []uint32) error {
	if host := (&url.URL{Host: r.Host}).Hostname(); r.Header.Get("Origin") != "" || host != "localhost" && net.ParseIP(host) == nil && !startsHTTP2(r) {
		return errors.New("the store refuses requests with an Origin, or with a Host other than localhost or an address")
	}
	client, err := netip.ParseAddrPort(r.RemoteAddr)
	server, isTCP := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	if err != nil || !isTCP || !client.Addr().Is4() {
		return errors.New("the gateway needs TCP over IPv4")
	}
	user, err := socketUser(client, server.AddrPort())
	if err != nil {
		return fmt.Errorf("find the user of the connection: %w", err)
	}
	if !slices.Contains(users, user) {
		return fmt.Errorf("user %d may not use the store", user)
	}
	return nil
}

// socketUser asks the kernel which user owns a TCP socket, see sock_diag(7). netlink.SocketGet is no
// substitute: it compares only the ports, and a user can bind the port of root at another address.
func socketUser(local, remote netip.AddrPort) (uint32, error) {
	type socketID struct {
		LocalPort, RemotePort [2]byte
		Local, Remote         [16]byte
		Interface             uint32
		Cookie                uint64
	}
	id := socketID{Cookie: math.MaxUint64} // any
	binary.BigEndian.PutUint16(id.LocalPort[:], local.Port())
	binary.BigEndian.PutUint16(id.RemotePort[:], remote.Port())
	copy(id.Local[:], local.Addr().Unmap().AsSlice())
	copy(id.Remote[:], remote.Addr().Unmap().AsSlice())
	request, err := binary.Append([]byte{unix.AF_INET, unix.IPPROTO_TCP, 7: 0}, binary.NativeEndian, id) // inet_diag_req_v2
	if err != nil {
		return 0, err
	}
	conn, err := netlink.Dial(unix.NETLINK_SOCK_DIAG, nil)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	replies, err := conn.Execute(netlink.Message{Header: netlink.Header{Type: unix.SOCK_DIAG_BY_FAMILY, Flags: netlink.Request}, Data: request})
	if err != nil {
		return 0, err
	}
	var socket struct { // inet_diag_msg
		_           [4]byte
		ID          socketID
		_           [12]byte
		User, Inode uint32
	}
	if _, err := binary.Decode(replies[0].Data, binary.NativeEndian, &socket); err != nil {
		return 0, err
	}
	// For a closed socket, the kernel reports the user root, or a listener at the same port.
	if socket.Inode == 0 || socket.ID.RemotePort != id.RemotePort {
		return 0, net.ErrClosed
	}
	return socket.User, nil
}
