package ingress_test

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/ingress"
)

func TestProxyRoutesByName(t *testing.T) {
	t.Parallel()
	longest := strings.Repeat(strings.Repeat("a", 61)+".", 4) + "tests"
	blog := []netip.AddrPort{says(t, "blog").addr}
	routes := shop(says(t, "shop").addr)
	routes.Thumbprint = "thumb-print_1"
	routes.Sites = append(routes.Sites,
		ingress.Site{Name: "Blog.Test", Backends: blog},
		ingress.Site{Name: "blog.test", Backends: blog},
		ingress.Site{Name: longest, Backends: blog, Certificate: newBundle(t, longest, nil).all()},
		ingress.Site{Name: "if", Backends: blog},
		ingress.Site{Name: "empty.test"})
	m := serve(t, routes)
	for url, want := range map[string]string{
		"https://shop.test/":        "200 shop",
		"https://SHOP.test:8443/":   "200 shop",
		"https://shop.test./":       "200 shop",
		"https://blog.test/":        "200 blog",
		"https://if/":               "200 blog",
		"https://" + longest:        "200 blog",
		"https://empty.test/":       "503",
		"https://other.test/":       "404 unknown host name",
		"https://www.shop.test/":    "404",
		"http://other.test/":        "404",
		"http://Shop.test:80/a?b=c": "308 https://shop.test/a?b=c",
		"http://shop.test/.well-known/acme-challenge/to-ken_":  "200 to-ken_.thumb-print_1",
		"http://new.test/.well-known/acme-challenge/token":     "200 token.thumb-print_1",
		"http://shop.test/.well-known/acme-challenge/<script>": "308",
	} {
		m.expect(url, want)
	}
	if s := m.Status(); len(s.Sites) > 0 {
		t.Errorf("got the problems %q, want none", s.Sites)
	}
}

func TestProxyListensOnBothProtocolsByDefault(t *testing.T) {
	t.Parallel()
	m := newMachine(t, func(c *ingress.ProxyConfig) { c.Address = netip.Addr{} })
	m.Set(shop(netip.MustParseAddrPort("[::1]:8080"), netip.MustParseAddrPort("[::ffff:127.0.0.1]:8080")))
	m.awaitProblem("HAProxy is not running") // HAProxy has accepted the file; the test does not open the ports
	text, err := os.ReadFile(filepath.Join(m.cfg.Dir, "haproxy.cfg"))
	check(t, err)
	lines := []string{"bind 0.0.0.0:", " [::1]:8080 check", " 127.0.0.1:8080 check"}
	if _, err := os.Stat("/proc/net/if_inet6"); err == nil {
		lines = append(lines, "bind [::]:")
	}
	for _, line := range lines {
		check(t, want(strings.Contains(string(text), line), "got\n%s\nwant %q in it", text, line))
	}
}

func TestClientCannotForgeForwardedHeaders(t *testing.T) {
	t.Parallel()
	routes := shop(newBackend(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Header["X-Forwarded-For"], r.Header["X-Forwarded-Proto"], r.Header["X-Real-Ip"], r.Host, strings.Contains(fmt.Sprint(r.Header), "forged"))
	}).addr)
	m := serve(t, routes)
	clients := map[bool]*http.Client{false: m.client(false), true: m.client(true)}
	for range 2 { // the second requests reach an old worker
		for http2, client := range clients {
			req, err := http.NewRequest("GET", "https://shop.test/", nil)
			check(t, err)
			for _, name := range []string{"X-Forwarded-For", "X_Forwarded_For", "X-FORWARDED-PROTO", "X-Forwarded-Host", "X-Real-IP", "Forwarded"} {
				req.Header[name] = []string{"forged", "forged"}
			}
			resp, err := client.Do(req)
			if got, want := answer(resp, err), "200 [127.0.0.1] [https] [127.0.0.1]shop.testfalse"; got != want {
				t.Fatalf("HTTP/2 %v: got %q, want %q", http2, got, want)
			}
			check(t, want((resp.ProtoMajor == 2) == http2, "got %s, want HTTP/2: %v", resp.Proto, http2))
		}
		routes.Thumbprint = "new"
		m.apply(routes)
	}
}

func TestUploadContinuesThroughAReload(t *testing.T) {
	t.Parallel()
	var begun atomic.Int64
	m := serve(t, shop(newBackend(t, func(w http.ResponseWriter, r *http.Request) {
		begun.Add(1)
		n, err := io.Copy(io.Discard, r.Body)
		fmt.Fprint(w, n, err)
	}).addr))
	var bodies []*io.PipeWriter
	answers := make(chan string, 2)
	for _, client := range []*http.Client{m.client(false), m.client(true)} {
		r, w := io.Pipe()
		defer w.Close()
		bodies = append(bodies, w)
		go func() { answers <- answer(client.Post("https://shop.test/", "text/plain", r)) }()
		fmt.Fprint(w, strings.Repeat("a", 1e6))
	}
	eventually(t, func() error { return want(begun.Load() == 2, "the uploads have not begun") })
	m.apply(shop())
	for _, w := range bodies {
		fmt.Fprint(w, strings.Repeat("a", 1e6))
		w.Close()
		got := <-answers
		check(t, want(got == "200 2000000 <nil>", "got %q, want the whole upload", got))
	}
}

func TestWebSocketSurvivesAReloadAndDelaysADrain(t *testing.T) {
	t.Parallel()
	echo := newBackend(t, func(w http.ResponseWriter, _ *http.Request) {
		conn, buffered, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer conn.Close()
		fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n")
		_, _ = io.Copy(conn, buffered)
	})
	m := serve(t, shop(echo.addr))
	conn := m.dial("shop.test")
	fmt.Fprint(conn, "GET / HTTP/1.1\r\nHost: shop.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n")
	reader := bufio.NewReader(conn)
	resp, err := http.ReadResponse(reader, nil)
	check(t, err)
	check(t, want(resp.StatusCode == 101, "got %s, want 101", resp.Status))

	m.apply(shop())
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	if err := m.Drain(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Drain with an open WebSocket: got %v, want a timeout", err)
	}
	fmt.Fprintln(conn, "hello")
	line, err := reader.ReadString('\n')
	check(t, want(line == "hello\n", "got %q, %v, want the echo", line, err))
	conn.Close()
	check(t, m.drain())
}

func (m *machine) drain() error {
	ctx, cancel := context.WithTimeout(m.t.Context(), patience)
	defer cancel()
	return m.Drain(ctx)
}

// load sends POSTs on all kinds of connections, until the test calls stop.
func (m *machine) load() (stop func()) {
	var stops []func()
	var sent atomic.Int64
	for i := range 6 {
		client := m.client(i%3 == 0)
		transport := client.Transport.(*http.Transport)
		transport.DisableKeepAlives = i%3 == 1
		transport.IdleConnTimeout = time.Second // a connection that the client has abandoned delays a drain
		stops = append(stops, background(m.t, func(ctx context.Context) error {
			for wait.Sleep(ctx, 10*time.Millisecond) == nil {
				if got := post(client, "https://shop.test/"); !strings.HasPrefix(got, "200 ") {
					return fmt.Errorf("client %d has lost a request: %s", i, got)
				}
				sent.Add(1)
			}
			return nil
		}))
	}
	eventually(m.t, func() error { return want(sent.Load() > 12 || m.t.Failed(), "the clients get no answers") })
	return func() {
		for _, stop := range stops {
			stop()
		}
		m.t.Logf("%d requests", sent.Load())
	}
}

func TestReloadsLoseNoRequest(t *testing.T) {
	t.Parallel()
	old := says(t, "0")
	m := serve(t, shop(old.addr))
	defer m.load()()
	begin := time.Now()
	const reloads = 3
	for i := range reloads {
		next := says(t, fmt.Sprint(i+1))
		m.apply(shop(next.addr))
		check(t, m.drain())
		old.Close()
		old = next
	}
	if took, least := time.Since(begin), (2*reloads-1)*time.Second; took < least {
		t.Errorf("%d reloads took %v, want at least %v", 2*reloads, took, least)
	}
}

func TestRoutesThatEndWithinThePauseAreNeverLoaded(t *testing.T) {
	t.Parallel()
	routes := shop(says(t, "up").addr)
	m := serve(t, routes)
	check(t, m.DuringPause(t.Context(), func() error {
		m.Set(shop())
		time.Sleep(100 * time.Millisecond) // Run must not read them now
		m.Set(routes)
		return nil
	}))
	m.awaitCurrent()
	count, err := m.Reloads(t.Context())
	check(t, err)
	check(t, want(count == "0", "got %s reloads, want none", count))
}

func TestIdleConnectionReachesTheNewBackend(t *testing.T) {
	t.Parallel()
	old := says(t, "old")
	m := serve(t, shop(old.addr))
	clients := []*http.Client{m.client(false), m.client(true)}
	for _, client := range clients {
		got := post(client, "https://shop.test/")
		check(t, want(got == "200 old", "got %q, want the old backend", got))
	}
	m.apply(shop(old.addr, says(t, "between").addr))
	m.apply(shop(says(t, "new").addr))
	old.Close()
	for i, client := range clients {
		if got := post(client, "https://shop.test/"); got != "200 new" {
			t.Errorf("client %d: got %q, want the new backend", i, got)
		}
	}
}

func TestSoftStopAnswersOpenConnections(t *testing.T) {
	t.Parallel()
	m := serve(t, shop(says(t, "shop").addr))
	client := m.client(false)
	post(client, "https://shop.test/")
	check(t, m.haproxy.Signal(syscall.SIGUSR1))
	eventually(t, func() error {
		conn, err := net.Dial("tcp", m.addr(true))
		if err == nil {
			conn.Close()
		}
		return want(err != nil, "HAProxy still listens")
	})
	got := post(client, "https://shop.test/")
	check(t, want(got == "200 shop", "got %q, want an answer", got))
	m.awaitProblem("HAProxy is not running")
	check(t, m.drain())
}

// cutOff returns an address that drops connection requests, because the queue of its listener is full.
func cutOff(t *testing.T) netip.AddrPort {
	l, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.AddrPortFrom(loopback, 0)))
	check(t, err)
	t.Cleanup(func() { l.Close() })
	raw, err := l.SyscallConn()
	check(t, err)
	check(t, raw.Control(func(fd uintptr) { check(t, syscall.Listen(int(fd), 0)) }))
	conn, err := net.Dial("tcp", l.Addr().String())
	check(t, err)
	t.Cleanup(func() { conn.Close() })
	return netip.MustParseAddrPort(l.Addr().String())
}

func TestDeadBackendsAreRetriedElsewhere(t *testing.T) {
	t.Parallel()
	good := says(t, "good").addr
	m := serve(t, shop(good))
	defer m.load()()
	refusing := netip.AddrPortFrom(loopback, freePort(t))
	// A new worker uses each backend until the first health check fails.
	for _, dead := range []netip.AddrPort{cutOff(t), refusing, cutOff(t)} {
		m.apply(shop(good, dead))
	}
	check(t, m.drain())
}

func TestRequestsFindADeadBackendBeforeItsNextCheck(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	routes := shop(says(t, "good").addr)
	routes.Sites = append(routes.Sites, ingress.Site{Name: "dying.test", Backends: []netip.AddrPort{netip.MustParseAddrPort(listener.Addr().String())}})
	for i := range 200 { // so the checks have a pause of minutes
		routes.Sites = append(routes.Sites, ingress.Site{Name: fmt.Sprint("site", i, ".test"), Backends: routes.Sites[0].Backends})
	}
	m := serve(t, routes)
	time.Sleep(time.Second) // for the first check, which the listener does not see
	listener.Close()
	m.expect("https://dying.test/", "503")
	eventually(t, func() error {
		got := m.Status().Unreachable
		return want(slices.Equal(got, []string{"dying.test"}), "got the unreachable sites %q, want dying.test", got)
	})
}

func TestStatusNamesTheSitesWithoutAReachableBackend(t *testing.T) {
	t.Parallel()
	good, dead := says(t, "good").addr, netip.AddrPortFrom(loopback, freePort(t))
	routes := ingress.Routes{Sites: []ingress.Site{
		{Name: "refused.test", Backends: []netip.AddrPort{dead}},
		{Name: "cut.test", Backends: []netip.AddrPort{cutOff(t)}},
		{Name: "half.test", Backends: []netip.AddrPort{dead, good}},
		{Name: "empty.test"},
	}}
	m := serve(t, routes)
	unreachable := func(sites ...string) error {
		got := m.Status().Unreachable
		return want(slices.Equal(got, sites), "got the unreachable sites %q, want %q", got, sites)
	}
	eventually(t, func() error { return unreachable("cut.test", "refused.test") })
	routes.Thumbprint = "new"
	m.apply(routes)
	check(t, unreachable("cut.test", "refused.test")) // the new worker has not checked them yet
	routes.Sites[0].Backends = []netip.AddrPort{good}
	m.apply(routes)
	eventually(t, func() error { return unreachable("cut.test") })
}

func TestStatusReportsAHungHAProxy(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"worker", "all"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := serve(t, shop(says(t, "shop").addr))
			pid := -m.haproxy.Pid
			if name == "worker" {
				_, err := fmt.Sscan(m.children()[0], &pid)
				check(t, err)
			}
			check(t, syscall.Kill(pid, syscall.SIGSTOP))
			begin := time.Now()
			m.awaitProblem("HAProxy hangs: it has not answered for 5s")
			t.Logf("reported after %v", time.Since(begin))
			s := m.Status()
			check(t, want(!s.Running && !s.Current, "got %+v, want it not running", s))
			check(t, syscall.Kill(pid, syscall.SIGCONT))
			m.awaitCurrent()
		})
	}
}

func TestBadSiteLeavesTheOthersAlone(t *testing.T) {
	t.Parallel()
	web := []netip.AddrPort{says(t, "web").addr}
	good, other := newBundle(t, "good.test", nil), newBundle(t, "key.test", nil)
	m := serve(t, ingress.Routes{Sites: []ingress.Site{{Name: "typo.test", Backends: web, Certificate: newBundle(t, "typo.test", nil).all()}}})
	m.stopProxy()
	m.runProxy()
	m.apply(ingress.Routes{Sites: []ingress.Site{
		{Name: "good.test", Backends: web, Certificate: slices.Concat(good.root, good.key, good.leaf, good.middle)},
		{Name: "wild.card.test", Backends: web, Certificate: newBundle(t, "*.card.test", nil).all()},
		{Name: "none.card.test", Backends: web},
		{Name: "typo.test", Backends: web, Certificate: []byte("typo")},
		{Name: "key.test", Backends: web, Certificate: slices.Concat(other.leaf, good.key)},
		{Name: "name.test", Backends: web, Certificate: good.all()},
		{Name: "port.test", Backends: append([]netip.AddrPort{{}, netip.AddrPortFrom(loopback, 0)}, web...)},
		{Name: "bad.test\nbackend b", Backends: web},
	}})
	const selfSigned = "Strake has no certificate for this name"
	problems := m.Status().Sites
	for _, c := range []struct{ name, chain, problem string }{
		{"GOOD.test", "good.test middle root", ""},
		{"wild.card.test", "*.card.test middle root", ""},
		{"none.card.test", selfSigned, ""},
		{"typo.test", "typo.test middle root", "needs both the certificate and its private key"},
		{"key.test", selfSigned, "does not match"},
		{"name.test", selfSigned, "valid for good.test"},
		{"port.test", selfSigned, "not the address of a backend"},
	} {
		m.expect("https://"+c.name, "200 web")
		var chain []string
		for _, cert := range m.chain(c.name) {
			chain = append(chain, cert.Subject.CommonName)
		}
		if got := strings.Join(chain, " "); got != c.chain {
			t.Errorf("%s: got the chain %q, want %q", c.name, got, c.chain)
		}
		if got := problems[strings.ToLower(c.name)]; !strings.Contains(got, c.problem) || (got == "") != (c.problem == "") {
			t.Errorf("%s: got the problem %q, want %q", c.name, got, c.problem)
		}
	}
	check(t, want(problems["bad.test\nbackend b"] != "", "got %q, want a problem for the bad name", problems))

	keys := 0
	check(t, filepath.Walk(m.cfg.Dir, func(path string, info fs.FileInfo, err error) error {
		if err != nil || info.IsDir() {
			return err
		}
		keys += strings.Count(path, ".pem")
		return want(info.Mode().Perm() == 0o600, "%s has the mode %v, want 0600", path, info.Mode())
	}))
	check(t, want(keys == 4, "got %d files with keys, want only the 4 in use", keys))
}

func TestCertificateThatOnlyHAProxyRefuses(t *testing.T) {
	t.Parallel()
	short, err := rsa.GenerateKey(rand.Reader, 1024)
	check(t, err)
	routes := shop(says(t, "shop").addr)
	routes.Sites[0].Certificate = newBundle(t, "shop.test", nil).all()
	routes.Sites = append(routes.Sites, ingress.Site{Name: "short.test", Certificate: newBundle(t, "short.test", short).all()})
	m := serve(t, routes)
	if got := m.Status().Sites; len(got) != 1 || !strings.Contains(got["short.test"], "bad certificate") {
		t.Errorf("got the problems %q, want one for short.test", got)
	}
	check(t, m.chain("shop.test")[0].VerifyHostname("shop.test"))
}

func TestFailuresKeepTheLastGoodConfiguration(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	t.Cleanup(func() { taken.Close() })
	for problem, change := range map[string]func(*ingress.ProxyConfig){
		"install the package haproxy": func(c *ingress.ProxyConfig) { c.Program = filepath.Join(c.Dir, "missing") },
		"refused the configuration":   func(c *ingress.ProxyConfig) { c.User = "no-such-user" },
		"failed to reload":            func(c *ingress.ProxyConfig) { c.HTTPPort = uint16(taken.Addr().(*net.TCPAddr).Port) },
	} {
		t.Run(problem, func(t *testing.T) {
			t.Parallel()
			m := serve(t, shop(says(t, "old").addr))
			good, routes := m.cfg, shop(says(t, "new").addr)
			m.stopProxy()
			change(&m.cfg)
			m.runProxy()
			m.Set(routes)
			m.awaitProblem(problem)
			s := m.Status()
			check(t, want(s.Running && !s.Current, "got %+v, want it running and not current", s))
			eventually(t, func() error { // HAProxy pauses its listeners while it tries to bind a port again
				got := post(m.client(false), "https://shop.test/")
				return want(got == "200 old", "got %q, want the old backend", got)
			})

			m.stopProxy()
			m.cfg = good
			m.runProxy()
			m.apply(routes)
			m.expect("https://shop.test/", "200 new")
		})
	}
}

// script writes a program into a new directory. The test must not be parallel: a concurrent fork could
// hold the file open for writing.
func script(t *testing.T, name, text string) string {
	path := filepath.Join(t.TempDir(), name)
	check(t, os.WriteFile(path, []byte("#!/bin/sh\n"+text+"\n"), 0o700))
	return path
}

func TestOldHAProxyIsRefusedByName(t *testing.T) {
	for version, problem := range map[string]string{
		"HAProxy version 2.4.24-0ubuntu0.22.04.1": "HAProxy 2.4 is too old: install version 2.6 or later",
		"HA-Proxy version 2.2.9-2+deb11u6":        "HAProxy 2.2 is too old",
		"HAProxy version 2.10.1":                  "refused the configuration: unknown keyword",
	} {
		program := script(t, "haproxy", `[ $1 = -v ] && exec echo `+version+`; echo "[ALERT] (1) : unknown keyword" >&2; exit 1`)
		m := newMachine(t, func(c *ingress.ProxyConfig) { c.Program = program })
		m.Set(shop())
		m.awaitProblem(problem)
	}
}

func TestProxyLabelsItsFilesAndChecksTheBooleanOfSELinux(t *testing.T) {
	chcon := script(t, "chcon", `echo "$@" >"$0.log"`)
	t.Setenv("PATH", filepath.Dir(chcon)+":"+os.Getenv("PATH"))
	for _, c := range []struct {
		enforce, boolean, problem string
		labels                    bool
	}{
		{"0", "0 0", "HAProxy is not running", true},
		{"1", "", "HAProxy is not running", false},
		{"1", "1 1", "HAProxy is not running", true},
		{"1", "0 1", "setsebool -P haproxy_connect_any on", true},
	} {
		files, dir := fstest.MapFS{"enforce": {Data: []byte(c.enforce)}}, t.TempDir()
		if c.boolean != "" {
			files["booleans/haproxy_connect_any"] = &fstest.MapFile{Data: []byte(c.boolean)}
		}
		check(t, errors.Join(os.CopyFS(dir, files), os.RemoveAll(chcon+".log")))
		m := newMachine(t)
		m.stopProxy()
		m.SetSELinuxFS(dir)
		m.Set(shop())
		stop := background(t, m.Run)
		m.awaitProblem(c.problem)
		stop()
		got, _ := os.ReadFile(chcon + ".log")
		labels := string(got) == "-R system_u:object_r:haproxy_var_lib_t:s0 "+m.cfg.Dir+"\n"
		check(t, want(labels == c.labels, "%+v: chcon got %q", c, got))
	}
}

// children returns the workers.
func (m *machine) children() (pids []string) {
	all, err := filepath.Glob("/proc/[0-9]*/status")
	check(m.t, err)
	for _, path := range all {
		if text, _ := os.ReadFile(path); strings.Contains(string(text), fmt.Sprintf("\nPPid:\t%d\n", m.haproxy.Pid)) {
			pids = append(pids, filepath.Base(filepath.Dir(path)))
			check(m.t, want(!strings.Contains(string(text), "\nUid:\t0\t"), "a worker runs as root"))
		}
	}
	return pids
}

func TestRestartWithoutAChangeDoesNotReload(t *testing.T) {
	t.Parallel()
	a, b := says(t, "shop").addr, says(t, "shop").addr
	m := serve(t, shop(a, b))
	before := m.children()
	m.stopProxy()
	m.expect("https://shop.test/", "200 shop")
	m.runProxy()
	eventually(t, func() error { return want(m.Status().Running, "the proxy does not find HAProxy") })
	m.expect("https://shop.test/", "200 shop")
	m.apply(shop(b, a, b))
	if after := m.children(); len(after) != 1 || !slices.Equal(after, before) {
		t.Errorf("got the workers %v, want %v", after, before)
	}
}

func TestRunRefusesAnInvalidConfig(t *testing.T) {
	for _, cfg := range []ingress.ProxyConfig{
		{},
		{Dir: "/run/a b"},
		{Dir: "/run/a,mode,666"},
		{Dir: "/run/" + strings.Repeat("a", 100)},
		{Dir: "/run/a", User: "a\nb"},
		{Dir: "/run/a", HTTPPort: 10443},
	} {
		if err := ingress.NewProxy(cfg).Run(t.Context()); err == nil {
			t.Errorf("Run with %+v: got no error", cfg)
		}
	}
}
