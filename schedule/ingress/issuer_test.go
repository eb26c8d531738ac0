package ingress_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/strakeproject/strake/internal/testing/certtest"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/sites/issuer"
)

// secrets keeps secrets in a store, without encryption.
type secrets struct {
	store      kv.Store
	reads      atomic.Int64
	failWrites atomic.Int64 // the number of writes that will fail
}

func (s *secrets) Get(ctx context.Context, name string) ([]byte, error) {
	s.reads.Add(1)
	ev, err := s.store.Get(ctx, "/secrets/"+name, kv.GetOptions{})
	if errors.Is(err, kv.ErrKeyNotFound) {
		return nil, fs.ErrNotExist
	}
	return []byte(ev.Node.Value), err
}

func (s *secrets) Set(ctx context.Context, name string, value []byte) error {
	if s.failWrites.Add(-1) >= 0 {
		return kv.ErrInternal
	}
	_, err := s.store.Set(ctx, "/secrets/"+name, string(value), kv.SetOptions{})
	return err
}

func (s *secrets) List(ctx context.Context, prefix string) (map[string][]byte, error) {
	ev, err := s.store.Get(ctx, "/secrets", kv.GetOptions{})
	if err != nil && !errors.Is(err, kv.ErrKeyNotFound) {
		return nil, err
	}
	all := map[string][]byte{}
	for _, n := range ev.Node.Nodes {
		if name := kv.Base(n.Key); strings.HasPrefix(name, prefix) {
			all[name] = []byte(n.Value)
		}
	}
	return all, nil
}

// cluster is a store, a machine that answers challenges, and the test CA Pebble.
type cluster struct {
	*machine
	issuer  issuer.Config
	secrets *secrets

	transport http.RoundTripper
	skew      atomic.Int64 // added to the issuer's clock
	orders    atomic.Int64 // the requests for a new order

	mu        sync.Mutex
	intercept func(*http.Request) (*http.Response, error) // guarded by mu; two nil results pass the request on
}

const day = 24 * time.Hour

func newCluster(t *testing.T, lifetime time.Duration) *cluster {
	t.Helper()
	need(t, "pebble")
	store := memory.New()
	c := &cluster{machine: newMachine(t), secrets: &secrets{store: store}}
	c.issuer = issuer.Config{
		Email: "admin@shop.test", HTTPClient: &http.Client{Transport: c}, Secrets: c.secrets, Store: store, Key: "/orders",
		AccountDelay: time.Millisecond, RetryDelay: 200 * time.Millisecond, Logger: logger(t),
		Now: func() time.Time { return time.Now().Add(time.Duration(c.skew.Load())) },
	}
	authority := certtest.New(t)
	c.transport = &http.Transport{TLSClientConfig: authority.Client(t, "")}
	cert, key := authority.Issue(t, "pebble", "127.0.0.1")
	addr := netip.AddrPortFrom(loopback, freePort(t))
	file := filepath.Join(t.TempDir(), "pebble.json")
	check(t, os.WriteFile(file, fmt.Appendf(nil,
		`{"pebble": {"listenAddress": %q, "certificate": %q, "privateKey": %q, "httpPort": %d, "certificateValidityPeriod": %d}}`,
		addr, cert, key, c.cfg.HTTPPort, int(lifetime.Seconds())), 0o600))
	start(t, []string{"PEBBLE_VA_NOSLEEP=1", "PEBBLE_AUTHZREUSE=100"}, "pebble", "-config", file, "-dnsserver", nameServer(t))
	c.issuer.Directory = fmt.Sprintf("https://%s/dir", addr)

	// An issuer without names only creates the account's key.
	stop := c.runIssuer()
	var thumbprint string
	eventually(t, func() (err error) {
		thumbprint, err = issuer.Thumbprint(t.Context(), c.secrets)
		return want(thumbprint != "", "no thumbprint: %v", err)
	})
	stop()
	c.Set(ingress.Routes{Thumbprint: thumbprint})
	c.startHAProxy()
	eventually(t, func() error {
		got := answer(c.issuer.HTTPClient.Get(c.issuer.Directory))
		return want(strings.HasPrefix(got, "200"), "Pebble answers %q", got)
	})
	return c
}

// nameServer resolves all names to this machine, except those that begin with "unknown".
func nameServer(t *testing.T) string {
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	check(t, err)
	t.Cleanup(func() { conn.Close() })
	go dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetReply(query)
		reply.Authoritative = true
		if q := query.Question[0]; q.Qtype == dns.TypeA && !strings.HasPrefix(q.Name, "unknown") {
			reply.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: loopback.AsSlice()}}
		}
		_ = w.WriteMsg(reply)
	}))
	return conn.LocalAddr().String()
}

func (c *cluster) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Hostname() != loopback.String() {
		return nil, fmt.Errorf("the test does not connect to %q", r.URL)
	}
	if r.URL.Path == "/order-plz" {
		c.orders.Add(1)
	}
	c.mu.Lock()
	intercept := c.intercept
	c.mu.Unlock()
	if intercept != nil {
		if resp, err := intercept(r); resp != nil || err != nil {
			return resp, err
		}
	}
	resp, err := c.transport.RoundTrip(r)
	if err == nil && r.URL.Path == "/order-plz" && hasBadNonce(resp) { // Pebble refuses some at random, and the client repeats them
		c.orders.Add(-1)
	}
	return resp, err
}

func hasBadNonce(resp *http.Response) bool {
	dump, _ := httputil.DumpResponse(resp, true) // the client sees the error, too
	return bytes.Contains(dump, []byte("acme:error:badNonce"))
}

// on handles the requests to the CA whose path has the prefix. It replaces the previous handler.
func (c *cluster) on(prefix string, f func(*http.Request) (*http.Response, error)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.intercept = func(r *http.Request) (*http.Response, error) {
		if f == nil || !strings.HasPrefix(r.URL.Path, prefix) {
			return nil, nil
		}
		return f(r)
	}
}

func (c *cluster) runIssuer(names ...string) (stop func()) {
	issuer := issuer.New(c.issuer)
	issuer.SetNames(names)
	return background(c.t, issuer.Run)
}

func (c *cluster) await(name, what string, ok func(ingress.Certificate) bool) (cert ingress.Certificate) {
	c.t.Helper()
	eventually(c.t, func() error {
		all, err := issuer.Certificates(c.t.Context(), c.issuer, []string{name})
		check(c.t, err)
		cert = all[0]
		return want(ok(cert), "got %+v, want %s", cert, what)
	})
	return cert
}

func (c *cluster) awaitIssued(name string) ingress.Certificate {
	c.t.Helper()
	return c.await(name, "a certificate from Pebble", func(cert ingress.Certificate) bool {
		return strings.Contains(cert.Issuer, "Pebble") && !cert.Own && cert.Failure == "" && cert.NextTry.IsZero()
	})
}

func (c *cluster) awaitFailure(name, text string) ingress.Certificate {
	c.t.Helper()
	return c.await(name, "the failure "+text, func(cert ingress.Certificate) bool { return strings.Contains(cert.Failure, text) })
}

func (c *cluster) secret(host string) []byte {
	c.t.Helper()
	value, err := c.secrets.Get(c.t.Context(), ingress.SecretName(host))
	check(c.t, err)
	return value
}

// expectIdle lets the issuer check its names a few times, and fails if it writes or orders.
func (c *cluster) expectIdle() {
	c.t.Helper()
	state := func() string {
		ev, err := c.issuer.Store.Get(c.t.Context(), "/", kv.GetOptions{})
		check(c.t, err)
		return fmt.Sprintf("index %d, %d orders", ev.Index, c.orders.Load())
	}
	before, reads := state(), c.secrets.reads.Load()
	eventually(c.t, func() error { return want(c.secrets.reads.Load() > reads+8, "the issuer does not read the secrets") })
	check(c.t, want(state() == before, "got %s, want still %s", state(), before))
}

func TestCertificateIsIssuedServedAndRenewed(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 90*day)
	c.secrets.failWrites.Store(2)
	stop := c.runIssuer("Shop.test", "shop.test", "not a name")
	cert := c.awaitIssued("shop.test")
	check(t, want(cert.Expires.Sub(cert.Renews).Round(time.Hour) == 30*day, "got %+v, want the renewal 30 days before the expiry", cert))
	first := c.secret("shop.test")

	other := serve(t, ingress.Routes{Sites: []ingress.Site{{Name: "shop.test", Certificate: first}}})
	chain := other.chain("shop.test")
	check(t, errors.Join(chain[0].VerifyHostname("shop.test"), chain[0].CheckSignatureFrom(chain[1])))

	c.skew.Store(int64(59 * day))
	c.expectIdle()
	stop()

	// The clock returns during the order, because Pebble dates certificates by the real one.
	c.skew.Store(int64(61 * day))
	c.on("/finalize-order", func(*http.Request) (*http.Response, error) { c.skew.Store(0); return nil, nil })
	c.runIssuer("shop.test")
	c.await("shop.test", "a new certificate", func(ingress.Certificate) bool { return !bytes.Equal(c.secret("shop.test"), first) })
	c.awaitIssued("shop.test")
	c.expectIdle()
}

func TestCoveredNameIsOrderedOnlyAfterThatCertificateHasExpired(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 90*day)
	wildcard := newBundleUntil(t, "*.shop.test", nil, time.Now().Add(day))
	check(t, c.secrets.Set(t.Context(), "tls-any", wildcard.all()))
	c.runIssuer("a.shop.test", "*.shop.test", "shop.test")
	c.awaitIssued("shop.test")
	c.expectIdle()
	check(t, want(c.orders.Load() == 1, "got %d orders, want one for shop.test", c.orders.Load()))
	for _, name := range []string{"a.shop.test", "*.shop.test"} {
		c.await(name, "the certificate in tls-any", func(cert ingress.Certificate) bool { return cert.Secret == "tls-any" && cert.Own })
	}

	c.skew.Store(int64(2 * day))
	c.awaitIssued("a.shop.test")
	c.await("*.shop.test", "an expired certificate", func(cert ingress.Certificate) bool { return strings.Contains(cert.Problem, "expired") })
}

func TestWrongClockDoesNotOrderWithoutEnd(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 90*day)
	c.skew.Store(int64(365 * day))
	c.runIssuer("shop.test")
	cert := c.awaitFailure("shop.test", "check the clock")
	check(t, want(!cert.NextTry.IsZero() && strings.Contains(cert.Problem, "expired"), "got %+v, want a back-off and an expired certificate", cert))
}

func TestOutageOfTheCAKeepsTheCertificate(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 90*day)
	c.runIssuer("shop.test")
	c.awaitIssued("shop.test")
	first := c.secret("shop.test")
	c.on("/", func(*http.Request) (*http.Response, error) { return nil, errors.New("connection refused") })
	c.skew.Store(int64(61 * day))
	cert := c.awaitFailure("shop.test", "connection refused")
	check(t, want(cert.Problem == "" && bytes.Equal(c.secret("shop.test"), first), "got %+v, want the old certificate", cert))
	c.on("/finalize-order", func(*http.Request) (*http.Response, error) { c.skew.Store(0); return nil, nil })
	c.awaitIssued("shop.test")
	check(t, want(!bytes.Equal(c.secret("shop.test"), first), "the certificate is not renewed"))
}

func TestRetryAfterSurvivesARestart(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 90*day)
	c.on("/order-plz", func(*http.Request) (*http.Response, error) {
		body := `{"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many\ncertificates"}`
		return &http.Response{StatusCode: 429, Header: http.Header{"Retry-After": {"7200"}}, Body: io.NopCloser(strings.NewReader(body))}, nil
	})
	stop := c.runIssuer("shop.test")
	cert := c.awaitFailure("shop.test", "too many certificates")
	check(t, want(time.Until(cert.NextTry).Round(time.Hour) == 2*time.Hour, "got %+v, want the next try in 2 hours", cert))
	stop()
	c.on("/", nil)
	stop = c.runIssuer() // the name is gone for a while
	c.expectIdle()
	stop()
	c.runIssuer("shop.test")
	c.expectIdle()
	c.skew.Store(int64(2 * time.Hour))
	c.awaitIssued("shop.test")
}

func TestBackoffDoublesAndEndsWithANewEmail(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 90*day)
	c.issuer.Email, c.issuer.RetryDelay = "no address", time.Hour
	for _, delay := range []time.Duration{time.Hour, 2 * time.Hour, 4 * time.Hour} {
		stop := c.runIssuer("shop.test")
		c.await("shop.test", fmt.Sprint("a failure, and the next try in ", delay), func(cert ingress.Certificate) bool {
			return strings.Contains(cert.Failure, "invalidContact") && cert.NextTry.Sub(c.issuer.Now()).Round(time.Hour) == delay
		})
		stop()
		c.skew.Add(int64(delay))
	}
	c.skew.Store(0)
	c.issuer.Email = "admin@shop.test"
	c.runIssuer("shop.test")
	c.awaitIssued("shop.test")
}

func TestNewDirectoryReplacesTheCertificate(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 90*day)
	stop := c.runIssuer("shop.test")
	c.awaitIssued("shop.test")
	first := c.secret("shop.test")
	stop()
	var updated atomic.Bool
	c.on("/my-account", func(*http.Request) (*http.Response, error) { updated.Store(true); return nil, nil })
	c.issuer.Directory += "?production"
	c.issuer.Email = "other@shop.test"
	c.runIssuer("shop.test")
	c.await("shop.test", "a new certificate", func(ingress.Certificate) bool { return !bytes.Equal(c.secret("shop.test"), first) })
	check(t, want(updated.Load(), "the CA has not got the new e-mail address"))
}

func TestFailingNamesDoNotDelayOthers(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 90*day)
	hanging := make(chan struct{}, 1)
	var once atomic.Bool
	c.on("/order-plz", func(r *http.Request) (*http.Response, error) {
		if once.Swap(true) {
			return nil, nil
		}
		hanging <- struct{}{}
		<-r.Context().Done()
		return nil, r.Context().Err()
	})
	issuer := issuer.New(c.issuer)
	issuer.SetNames([]string{"hanging.test"})
	background(t, issuer.Run)
	eventually(t, func() error { return want(len(hanging) > 0, "no order") })
	issuer.SetNames([]string{"hanging.test", "unknown.test", "www.test"})
	c.awaitIssued("www.test")
	c.awaitFailure("unknown.test", "could not resolve")

	issuer.SetNames([]string{"www.test"})
	c.skew.Store(int64(day))
	c.await("unknown.test", "no record", func(cert ingress.Certificate) bool { return cert.NextTry.IsZero() })
}

func TestSecondIssuerContinues(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 90*day)
	c.issuer.RetryDelay = time.Hour
	var reached atomic.Bool
	c.on("/finalize-order", func(r *http.Request) (*http.Response, error) {
		reached.Store(true)
		<-r.Context().Done()
		return nil, r.Context().Err()
	})
	stop := c.runIssuer("shop.test")
	eventually(t, func() error { return want(reached.Load(), "no order") })
	stop()

	var finalized atomic.Int64
	c.on("/certZ", func(r *http.Request) (*http.Response, error) {
		resp, err := c.transport.RoundTrip(r)
		if err == nil && resp.StatusCode == http.StatusOK {
			finalized.Add(1)
		}
		return resp, err
	})
	c.skew.Store(int64(time.Hour))
	stops := []func(){c.runIssuer("shop.test"), c.runIssuer("shop.test")}
	c.awaitIssued("shop.test")
	for _, stop := range stops {
		stop()
	}
	check(t, want(finalized.Load() == 1, "two issuers got %d certificates, want 1", finalized.Load()))
}

func TestOwnCertificatesStay(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 90*day)
	own := map[string][]byte{"own.test": newBundle(t, "own.test", nil).all(), "typo.test": []byte("typo")}
	for name, value := range own {
		check(t, c.secrets.Set(t.Context(), ingress.SecretName(name), value))
	}
	own["late.test"] = newBundle(t, "late.test", nil).all()
	c.on("/finalize-order", func(r *http.Request) (*http.Response, error) {
		return nil, c.secrets.Set(r.Context(), "tls-late.test", own["late.test"])
	})
	c.skew.Store(int64(100 * 365 * day))
	c.runIssuer("own.test", "typo.test", "late.test")
	for name := range own {
		c.await(name, "the user's own, with a problem", func(cert ingress.Certificate) bool { return cert.Own && cert.Problem != "" })
	}
	eventually(t, func() error {
		dir, err := c.issuer.Store.Get(t.Context(), c.issuer.Key, kv.GetOptions{})
		return want(len(dir.Node.Nodes) == 0, "got the orders %v, %v, want none", dir.Node.Nodes, err)
	})
	c.expectIdle()
	for name, value := range own {
		check(t, want(slices.Equal(c.secret(name), value), "the issuer has replaced the secret of %s", name))
	}
}

func TestFirstOrderWaitsForTheProxies(t *testing.T) {
	t.Parallel()
	store := memory.New()
	c := &cluster{}
	var first atomic.Pointer[time.Time]
	c.on("/", func(*http.Request) (*http.Response, error) {
		first.CompareAndSwap(nil, new(time.Now()))
		return nil, errors.New("connection refused")
	})
	const delay = time.Second
	issuer := issuer.New(issuer.Config{
		Directory: "https://127.0.0.1/dir", HTTPClient: &http.Client{Transport: c},
		Secrets: &secrets{store: store}, Store: store, Key: "/orders", AccountDelay: delay,
	})
	begin := time.Now()
	background(t, issuer.Run)
	check(t, wait.Sleep(t.Context(), delay/4))
	issuer.SetNames([]string{"shop.test"})
	eventually(t, func() error { return want(first.Load() != nil, "no order") })
	check(t, want(first.Load().Sub(begin) >= delay, "the first order came after %v, want %v", first.Load().Sub(begin), delay))
}
