package issuer

import (
	"context"
	"io"
	"io/fs"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv/memory"
)

// scene has an issuer for shop.test, in virtual time. It is also its secrets, its DNS, and a CA that refuses each order.
type scene struct {
	*testing.T
	cfg     Config
	secrets sync.Map

	mu         sync.Mutex
	orders     []time.Time
	retryAfter string
	slowness   time.Duration // of the CA
	addresses  []string
	lookupErr  error
}

func play(t *testing.T, test func(*scene)) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.New()
		defer store.Close()
		s := &scene{T: t, addresses: []string{"192.0.2.1", "2001:db8::1"}}
		s.cfg = Config{Directory: "https://ca.test/", HTTPClient: &http.Client{Transport: s}, Secrets: s, Store: store, Key: "/orders", LookupHost: s.lookup}
		i := New(s.cfg)
		i.SetNames([]string{"shop.test"})
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()
		running.Go(func() { _ = i.Run(ctx) }) // the Config is valid
		test(s)
	})
}

func (s *scene) Get(_ context.Context, name string) ([]byte, error) {
	if value, ok := s.secrets.Load(name); ok {
		return value.([]byte), nil
	}
	return nil, fs.ErrNotExist
}

func (s *scene) Set(_ context.Context, name string, value []byte) error {
	s.secrets.Store(name, value)
	return nil
}

func (s *scene) RoundTrip(*http.Request) (*http.Response, error) {
	s.mu.Lock()
	s.orders = append(s.orders, time.Now())
	header := http.Header{"Retry-After": {s.retryAfter}}
	slowness := s.slowness
	s.mu.Unlock()
	time.Sleep(slowness)
	return &http.Response{StatusCode: http.StatusForbidden, Header: header, Body: io.NopCloser(strings.NewReader("{}"))}, nil
}

func (s *scene) lookup(context.Context, string) ([]string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.addresses, s.lookupErr
}

func (s *scene) change(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *scene) ask(hosts ...string) {
	s.Helper()
	if err := EndPauses(s.Context(), s.cfg, hosts); err != nil {
		s.Fatal(err)
	}
}

// expect waits, and counts the orders since the last call.
func (s *scene) expect(orders int, within time.Duration, after string) {
	s.Helper()
	time.Sleep(within)
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.orders) != orders {
		s.Errorf("%v after %s: got %d orders, want %d", within, after, len(s.orders), orders)
	}
	s.orders = nil
}

// reachLongPause waits until the next order is 14 hours away.
func (s *scene) reachLongPause() {
	s.Helper()
	s.expect(11, 20*time.Hour, "the start")
}

func TestARequestEndsThePauseOfItsHosts(t *testing.T) {
	play(t, func(s *scene) {
		s.reachLongPause()
		s.ask("blog.test")
		s.expect(0, time.Hour, "a request for another host")
		s.ask("blog.test", "Shop.test")
		s.expect(1, time.Second, "a request for the host")
		s.ask()
		s.expect(1, time.Second, "a request for all hosts")
	})
}

func TestOtherAddressesEndThePause(t *testing.T) {
	play(t, func(s *scene) {
		s.reachLongPause()
		s.change(func() { s.addresses = []string{"2001:db8::1", "192.0.2.1"} })
		s.expect(0, time.Hour, "a change of the order of the addresses")
		s.change(func() { s.lookupErr = &net.DNSError{IsTimeout: true} })
		s.expect(0, time.Hour+30*time.Second, "a failure of DNS") // ends between two lookups
		s.change(func() {
			s.addresses = []string{"192.0.2.1"}
			s.lookupErr = nil
		})
		s.expect(1, time.Minute+time.Second, "the removal of an address")
		s.expect(2, 4*time.Minute, "that order has failed, too")
	})
}

func TestRetryAfterOutlastsARequestAndOtherAddresses(t *testing.T) {
	play(t, func(s *scene) {
		s.reachLongPause()
		s.change(func() {
			s.retryAfter = "7200"
			s.slowness = time.Minute
		})
		s.ask()
		s.expect(1, time.Second, "a request")
		s.ask()
		s.expect(0, time.Hour, "a request during the order")
		s.change(func() {
			s.addresses = []string{"192.0.2.2"}
			s.slowness = 0
		})
		s.ask()
		s.expect(0, time.Hour, "a request during Retry-After")
		s.expect(1, 90*time.Second, "Retry-After")
	})
}

func TestANameThatAlwaysMovesLeavesAnOrderForTheUser(t *testing.T) {
	play(t, func(s *scene) {
		for i := range 120 {
			s.change(func() { s.addresses = []string{net.IPv4(192, 0, 2, byte(i)).String()} })
			time.Sleep(time.Minute)
		}
		s.expect(13, 0, "two hours of changes")
		s.ask()
		s.expect(1, time.Second, "a request")
		s.ask()
		s.expect(0, time.Minute, "a second request")
	})
}

func TestConstantRequestsStayWithinTheLimitsOfLetsEncrypt(t *testing.T) {
	for _, limit := range []struct {
		failures float64
		forgiven time.Duration // the time for one failure
	}{{5, 12 * time.Minute}, {1152, 24 * time.Hour}} {
		begin := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
		b := budget{}.spend(begin, time.Minute)
		for failures := 1.0; b.Last.Before(begin.AddDate(10, 0, 0)); {
			now := b.earliest(maxDebtOfUser, time.Minute)
			failures = max(failures-float64(now.Sub(b.Last))/float64(limit.forgiven), 0) + 1
			if failures > limit.failures {
				t.Fatalf("order %d, after %v: the CA counts %.1f failures, want at most %v", b.Orders+1, now.Sub(begin), failures, limit.failures)
			}
			b = b.spend(now, time.Minute)
		}
	}
}
