package ingress_test

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/ingress"
)

// send connects from an address, and writes a PROXY header, which may be empty. Then it sends requests on this
// connection, and returns their answers.
func (m *machine) send(from netip.Addr, secure bool, header string, requests ...string) string {
	m.t.Helper()
	dialer := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0))}
	conn, err := dialer.Dial("tcp", m.addr(secure))
	check(m.t, err)
	defer conn.Close()
	check(m.t, conn.SetDeadline(time.Now().Add(patience)))
	_, err = io.WriteString(conn, header)
	check(m.t, err)
	if secure {
		conn = tls.Client(conn, &tls.Config{InsecureSkipVerify: true})
	}
	var answers []string
	reader := bufio.NewReader(conn)
	for _, request := range requests {
		if _, err := io.WriteString(conn, request); err != nil {
			return "no connection"
		}
		answers = append(answers, answer(http.ReadResponse(reader, nil)))
	}
	return strings.Join(answers, " | ")
}

func TestReadyPathAnswersForAnyNameWithoutAReload(t *testing.T) {
	t.Parallel()
	routes := shop(says(t, "shop").addr)
	m := serve(t, routes)
	expect := func(want string) {
		t.Helper()
		for _, site := range []string{"http://shop.test", "https://shop.test", "http://192.0.2.1", "https://other.test"} {
			m.expect(site+ingress.ReadyPath+"?a", want)
		}
		if got := m.send(loopback, false, "", "GET "+ingress.ReadyPath+" HTTP/1.0\r\n\r\n"); !strings.HasPrefix(got, want) {
			t.Errorf("without a name: got %q, want %q", got, want)
		}
		m.expect("https://shop.test/", "200 shop")
	}
	expect("200 ready")
	check(t, m.SetReady(t.Context(), 0))
	expect("503 not ready")
	count, err := m.Reloads(t.Context())
	check(t, want(count == "0", "got %s reloads, %v, want none", count, err))

	m.stopProxy()
	m.runProxy()
	routes.Thumbprint = "new"
	m.apply(routes)
	expect("503 not ready")
	check(t, m.SetReady(t.Context(), time.Hour))
	expect("200 ready")

	check(t, m.SetReady(t.Context(), time.Second))
	eventually(t, func() error {
		got := answer(m.client(false).Get("http://shop.test" + ingress.ReadyPath))
		return want(strings.HasPrefix(got, "503"), "got %q, want the readiness to end", got)
	})
}

func TestPublicPortIsLeftToAnotherProgramUntilItEnds(t *testing.T) {
	t.Parallel()
	routes := shop(says(t, "shop").addr)
	routes.PublicHTTPPort = freePort(t)
	routes.PublicHTTPSPort = freePort(t)
	plain := netip.AddrPortFrom(loopback, routes.PublicHTTPPort)
	secure := netip.AddrPortFrom(loopback, routes.PublicHTTPSPort)
	other, err := net.Listen("tcp", plain.String())
	check(t, err)
	defer other.Close()
	m := serve(t, routes)
	hasPorts := func(public, taken []netip.AddrPort) error {
		s := m.Status()
		return want(slices.Equal(s.Public, public) && slices.Equal(s.Taken, taken), "got %+v, want %v, and %v taken", s, public, taken)
	}
	check(t, hasPorts([]netip.AddrPort{secure}, []netip.AddrPort{plain}))
	m.expect("https://shop.test/", "200 shop")

	stop := m.load()
	other.Close()
	eventually(t, func() error { return hasPorts([]netip.AddrPort{plain, secure}, nil) })
	stop()
	m.stopProxy()
	m.runProxy()
	m.apply(routes)
	check(t, hasPorts([]netip.AddrPort{plain, secure}, nil)) // HAProxy is no other program
	m.cfg.HTTPPort = plain.Port()
	m.cfg.HTTPSPort = secure.Port()
	m.expect("http://shop.test/", "308 https://shop.test/")
	m.expect("https://shop.test/", "200 shop")
}

func TestProxyThatReachesItselfDoesNotRedirect(t *testing.T) {
	t.Parallel()
	own := netip.AddrPortFrom(loopback, freePort(t))
	routes := shop(own)
	routes.PublicHTTPPort = own.Port()
	serve(t, routes).expect("https://shop.test/", "503 the proxy has reached itself")
}

func TestPrivateAddressLimitsTheOwnPorts(t *testing.T) {
	t.Parallel()
	routes := shop()
	routes.PrivateAddress = netip.MustParseAddr("127.0.0.2")
	m := serve(t, routes)
	for addr, isOpen := range map[netip.Addr]bool{routes.PrivateAddress: true, loopback: false} {
		conn, err := net.Dial("tcp", netip.AddrPortFrom(addr, m.cfg.HTTPSPort).String())
		if err == nil {
			conn.Close()
		}
		check(t, want((err == nil) == isOpen, "%s: got %v, want it open: %v", addr, err, isOpen))
	}
}

var (
	balancer = netip.MustParseAddr("127.0.0.9")
	behind   = []netip.Prefix{netip.PrefixFrom(balancer, 32), netip.MustParsePrefix("198.51.100.0/24")}
)

func TestOnlyTrustedProxiesNameTheClient(t *testing.T) {
	t.Parallel()
	routes := shop(newBackend(t, func(w http.ResponseWriter, r *http.Request) {
		h := r.Header
		fmt.Fprint(w, h["X-Forwarded-For"], h["X-Real-Ip"], h["X-Forwarded-Proto"], h["X-Forwarded-Host"], h["X_forwarded_for"], h["Forwarded"])
	}).addr)
	routes.Behind = behind
	routes.Thumbprint = "thumb"
	m := serve(t, routes)
	get := func(headers ...string) string {
		return "GET / HTTP/1.1\r\n" + strings.Join(append(headers, "Host: shop.test"), "\r\n") + "\r\n\r\n"
	}
	served := func(client string) string { return fmt.Sprintf("200 [%[1]s] [%[1]s] [https] [] [] []", client) }
	const (
		redirected = "308 https://shop.test/"
		endsTLS    = "X-Forwarded-Proto: https"
		forClient  = "X-Forwarded-For: 192.0.2.7"
		version1   = "PROXY TCP6 2001:db8::7 2001:db8::1 4000 80\r\n"
		fromTLS    = "PROXY TCP4 192.0.2.8 192.0.2.1 4000 443\r\n"
		fromCDN    = "PROXY TCP4 198.51.100.1 192.0.2.1 4000 443\r\n"
		signature  = "\r\n\r\n\x00\r\nQUIT\n"
		version2   = signature + "\x21\x11\x00\x0c" + "\xc0\x00\x02\x09" + "\xc0\x00\x02\x01" + "\x0f\xa0\x01\xbb"
		ownCheck   = signature + "\x20\x00\x00\x00"
	)
	for _, c := range []struct {
		name            string
		from            netip.Addr
		secure          bool
		header, request string
		want            string
	}{
		{"a stranger's headers", loopback, true, "", get(forClient, "X-Forwarded-Host: a"), served("127.0.0.1")},
		{"a stranger claims TLS", loopback, false, "", get(endsTLS), redirected},
		{"a stranger's PROXY header", loopback, false, fromTLS, get(), "400"},
		{"a stranger's PROXY header before TLS", loopback, true, version2, get(), "no connection"},
		{"no header", balancer, true, "", get(), served("127.0.0.9")},
		{"headers", balancer, true, "", get(forClient, "X_Forwarded_For: a", "Forwarded: a", "X-Real-IP: a"), served("192.0.2.7")},
		{"other headers pass", balancer, true, "", get("X-Forwarded-Host: a"), "200 [127.0.0.9] [127.0.0.9] [https] [a]"},
		{"the client's own claim", balancer, true, "", get("X-Forwarded-For: 192.0.2.66, 2001:db8::7"), served("2001:db8::7")},
		{"a chain", balancer, true, "", get("X-Forwarded-For: 192.0.2.66, 192.0.2.7", "X-Forwarded-For: 198.51.100.1"), served("192.0.2.7")},
		{"no address", balancer, true, "", get("X-Forwarded-For: 192.0.2.66, unknown"), served("127.0.0.9")},
		{"the balancer ends TLS", balancer, false, "", get(forClient, endsTLS), served("192.0.2.7")},
		{"its client has no TLS", balancer, false, "", get(forClient, "X-Forwarded-Proto: http"), redirected},
		{"only the balancer has TLS", balancer, true, "", get(forClient, "X-Forwarded-Proto: http"), redirected},
		{"version 1", balancer, true, version1, get(forClient), served("2001:db8::7")},
		{"version 2", balancer, true, version2, get(forClient), served("192.0.2.9")},
		{"port 80 in the header", balancer, false, version1, get(endsTLS), redirected},
		{"port 443 in the header", balancer, false, fromTLS, get(), served("192.0.2.8")},
		{"a CDN before the balancer", balancer, true, fromCDN, get(forClient), served("192.0.2.7")},
		{"the balancer's check", balancer, false, ownCheck, "GET " + ingress.ReadyPath + " HTTP/1.0\r\n\r\n", "200 ready"},
		{"a challenge over TLS", balancer, true, "", "GET /.well-known/acme-challenge/a HTTP/1.0\r\n\r\n", "200 a.thumb"},
	} {
		if got := m.send(c.from, c.secure, c.header, c.request); !strings.HasPrefix(got, c.want) {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
	got := m.send(balancer, true, "", get(forClient), get("X-Forwarded-For: 192.0.2.8"), get())
	all := strings.Join([]string{served("192.0.2.7"), served("192.0.2.8"), served("127.0.0.9")}, " | ")
	check(t, want(got == all, "three clients on one connection: got %q, want %q", got, all))
}

func TestChangesOfTheTrustedProxiesLoseNoRequest(t *testing.T) {
	t.Parallel()
	routes := shop(says(t, "shop").addr)
	m := serve(t, routes)
	defer m.load()()
	for _, routes.Behind = range [][]netip.Prefix{behind, {netip.PrefixFrom(loopback, 32)}, nil} {
		m.apply(routes)
		check(t, m.drain())
	}
}

func TestInvalidTrustedProxiesAreRefused(t *testing.T) {
	t.Parallel()
	for text, problem := range map[string]string{"0.0.0.0/0": "each client", "192.0.2.7/24": "ambiguous", "::ffff:192.0.2.0/120": "not a network"} {
		m := newMachine(t)
		m.Set(ingress.Routes{Behind: []netip.Prefix{netip.MustParsePrefix(text)}})
		m.awaitProblem(problem)
	}
}
