package ingress_test

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/sites/issuer"
)

// mockCA has renewal information, and refuses all orders. Its clock moves only by cluster.skew.
type mockCA struct {
	*cluster
	begin       time.Time
	directories atomic.Int64 // the requests for the directory
	asked       atomic.Int64 // the requests for renewal information
	answer      atomic.Pointer[func() *http.Response]
}

func respond(status int, retryAfter, body string) *http.Response {
	return &http.Response{StatusCode: status, Header: http.Header{"Retry-After": {retryAfter}}, Body: io.NopCloser(strings.NewReader(body))}
}

// newMockCA stores a certificate for shop.test, which is a day old and lasts 90 days.
func newMockCA(t *testing.T, hasARI bool) *mockCA {
	store := memory.New()
	c := &mockCA{cluster: &cluster{machine: &machine{t: t}, secrets: &secrets{store: store}}, begin: time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)}
	c.issuer = issuer.Config{
		Directory: "https://127.0.0.1/dir", HTTPClient: &http.Client{Transport: c}, Secrets: c.secrets, Store: store, Key: "/orders",
		AccountDelay: time.Millisecond, RetryDelay: 5 * time.Millisecond, Logger: logger(t),
		Now: func() time.Time { return c.begin.Add(time.Duration(c.skew.Load())) },
	}
	c.on("/", func(r *http.Request) (*http.Response, error) {
		switch r.URL.Path {
		case "/dir":
			c.directories.Add(1)
			if hasARI {
				return respond(200, "", `{"renewalInfo": "https://127.0.0.1/ari/"}`), nil
			}
			return respond(200, "", "{}"), nil
		case "/ari/AQL_.AIdlQyE": // the serial number needs a leading zero
			defer c.asked.Add(1)
			return (*c.answer.Load())(), nil
		}
		return nil, errors.New("connection refused")
	})
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	check(t, err)
	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(0x87654321), AuthorityKeyId: []byte{1, 2, 255}, DNSNames: []string{"shop.test"},
		NotBefore: c.begin.Add(-day), NotAfter: c.begin.Add(89 * day),
	}
	cert, err := x509.CreateCertificate(rand.Reader, leaf, leaf, key.Public(), key)
	check(t, err)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	check(t, err)
	check(t, c.secrets.Set(t.Context(), "tls-shop.test", fmt.Appendf(nil, "Ordered by Strake from %s\n%s%s", c.issuer.Directory,
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))))
	return c
}

func window(start, end time.Time) string {
	return fmt.Sprintf(`{"suggestedWindow": {"start": %q, "end": %q}}`, start.Format(time.RFC3339), end.Format(time.RFC3339))
}

func (c *mockCA) answers(status int, retryAfter, body string) {
	c.answer.Store(new(func() *http.Response { return respond(status, retryAfter, body) }))
}

// expectAsked waits for the nth request, and until the issuer has handled the answer and is idle.
func (c *mockCA) expectAsked(requests *atomic.Int64, n int64) {
	c.t.Helper()
	eventually(c.t, func() error { return want(requests.Load() >= n, "got %d requests, want %d", requests.Load(), n) })
	c.expectIdle()
	check(c.t, want(requests.Load() == n, "after %v: got %d requests, want %d", time.Duration(c.skew.Load()), requests.Load(), n))
}

func TestRenewalInformationIsReadAtItsInterval(t *testing.T) {
	t.Parallel()
	later := window(time.Date(2030, 2, 1, 0, 0, 0, 0, time.UTC), time.Date(2030, 2, 2, 0, 0, 0, 0, time.UTC))
	for _, tc := range []struct {
		name, retryAfter, body string
		status                 int
		interval               time.Duration
	}{
		{"default", "", later, 200, 12 * time.Hour},
		{"six hours", "21600", later, 200, 6 * time.Hour},
		{"too short", "1", later, 200, time.Hour},
		{"too long", "9999999", later, 200, day},
		{"outage", "", "", 503, time.Hour},
		{"rate limit", "7200", "", 429, 2 * time.Hour},
		{"no window", "", "{}", 200, time.Hour},
		{"reversed window", "", window(time.Unix(9, 0), time.Unix(1, 0)), 200, time.Hour},
		{"no ARI", "", "", 0, 12 * time.Hour},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			c := newMockCA(t, tc.status != 0)
			c.answers(tc.status, tc.retryAfter, tc.body)
			c.runIssuer("shop.test")
			c.expectAsked(&c.directories, 1)
			c.skew.Store(int64(tc.interval - time.Minute))
			c.expectAsked(&c.directories, 1)
			c.skew.Store(int64(tc.interval))
			c.expectAsked(&c.directories, 2)
			c.await("shop.test", "no order", func(cert ingress.Certificate) bool { return cert.NextTry.IsZero() })
		})
	}
}

func TestFailureOfAnAdvisedRenewalOutlivesTheIssuer(t *testing.T) {
	t.Parallel()
	c := newMockCA(t, true)
	c.answers(200, "", window(c.begin.Add(time.Hour), c.begin.Add(2*time.Hour)))
	stop := c.runIssuer("shop.test")
	c.expectAsked(&c.asked, 1)
	c.skew.Store(int64(2 * time.Hour))
	failed := c.awaitFailure("shop.test", "register at the CA")
	stop()
	c.answers(503, "", "")
	c.runIssuer("shop.test")
	c.expectAsked(&c.asked, 2)
	c.await("shop.test", "the same failure", func(cert ingress.Certificate) bool { return cert.Failure == failed.Failure && cert.Problem == "" })
}

func TestLateAdviceDoesNotDelayTheRenewal(t *testing.T) {
	t.Parallel()
	c := newMockCA(t, true)
	c.answers(200, "", window(c.begin.Add(80*day), c.begin.Add(81*day)))
	c.runIssuer("shop.test")
	c.expectAsked(&c.asked, 1)
	c.skew.Store(int64(59 * day))
	c.awaitFailure("shop.test", "register at the CA")
}

func TestBackoffEndsAtADayOnlyWithoutAValidCertificate(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name       string
		age, delay time.Duration
	}{{"new.test", 0, day}, {"shop.test", 60 * day, 256 * time.Minute}, {"shop.test", 90 * day, day}} {
		c := newMockCA(t, false)
		c.issuer.RetryDelay = time.Minute
		c.skew.Store(int64(tc.age))
		_, err := c.issuer.Store.Create(t.Context(), "/orders/"+tc.name, `{"account": "`+c.issuer.Directory+` ", "count": 99}`, kv.CreateOptions{})
		check(t, err)
		c.runIssuer(tc.name)
		got := c.awaitFailure(tc.name, "register at the CA").NextTry.Sub(c.issuer.Now())
		check(t, want(got == tc.delay, "%s after %v: got the next try in %v, want %v", tc.name, tc.age, got, tc.delay))
	}
}

func TestRevokedCertificateIsReplacedOnce(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 90*day)
	c.on("/", func(r *http.Request) (*http.Response, error) {
		switch {
		case strings.HasPrefix(r.URL.Path, "/ari/"): // for each certificate, also the next one
			return respond(200, "", window(time.Unix(1, 0), time.Unix(2, 0))), nil
		case strings.HasPrefix(r.URL.Path, "/finalize-order"):
			c.skew.Store(0) // Pebble dates certificates by the real clock
		case r.URL.Path == "/dir":
			resp, err := c.transport.RoundTrip(r)
			if err != nil {
				return nil, err
			}
			defer resp.Body.Close()
			directory := map[string]any{}
			err = json.NewDecoder(resp.Body).Decode(&directory)
			directory["renewalInfo"] = "https://127.0.0.1/ari"
			text, _ := json.Marshal(directory)
			return respond(200, "", string(text)), err
		}
		return nil, nil
	})
	c.runIssuer("shop.test")
	c.awaitIssued("shop.test")
	first := c.secret("shop.test")
	c.skew.Store(int64(day))
	c.await("shop.test", "a new certificate", func(ingress.Certificate) bool { return !bytes.Equal(c.secret("shop.test"), first) })
	c.awaitIssued("shop.test")
	c.expectIdle()
}
