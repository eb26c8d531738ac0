//go:build linux

package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/net/localclient"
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
// processes except those of the given user IDs. It also refuses containers, see Config.CheckCgroup.
func (n *Node) ServeGateway(ctx context.Context, l net.Listener, users []uint32) {
	localclient.Prepare()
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
	var cgroups localclient.Cgroups
	server := n.newServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		isAdmitted := r.Context().Value(admittedKey{}).(*atomic.Bool)
		err := checkRequest(r)
		if err == nil && !isAdmitted.Load() {
			err = n.checkClient(r, users, &cgroups)
			isAdmitted.Store(err == nil)
		}
		if err != nil {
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
	server.ConnContext = func(ctx context.Context, _ net.Conn) context.Context {
		return context.WithValue(ctx, admittedKey{}, new(atomic.Bool))
	}
	n.runServer(ctx, l, server)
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

// admittedKey leads to an *atomic.Bool in the context of a connection. It is true once checkClient has passed.
type admittedKey struct{}

// checkRequest refuses the requests that a web site can make a browser send.
func checkRequest(r *http.Request) error {
	if host := (&url.URL{Host: r.Host}).Hostname(); r.Header.Get("Origin") != "" || host != "localhost" && net.ParseIP(host) == nil && !startsHTTP2(r) {
		return errors.New("the store refuses requests with an Origin, or with a Host other than localhost or an address")
	}
	return nil
}

// checkClient refuses other users, containers, and each client that it cannot identify.
func (n *Node) checkClient(r *http.Request, users []uint32, cgroups *localclient.Cgroups) error {
	socket, err := localclient.SocketOf(r)
	if err != nil {
		return fmt.Errorf("find the user of the connection: %w", err)
	}
	if !slices.Contains(users, socket.User) {
		return fmt.Errorf("user %d may not use the store", socket.User)
	}
	cgroup, err := cgroups.Of(socket)
	switch {
	case err != nil:
		return fmt.Errorf("find the control group of the connection: %w", err)
	case n.cfg.CheckCgroup != nil:
		return n.cfg.CheckCgroup(r.Context(), cgroup)
	}
	return localclient.RefuseContainer(cgroup)
}
