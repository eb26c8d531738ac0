package fleetlock_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/fleetlock"
)

func params(id, group string) string {
	return fmt.Sprintf(`{"client_params":{"id":%q,"group":%q}}`, id, group)
}

// send returns the status, and the kind of a failure.
func send(t *testing.T, s *fleetlock.Server, method, path, header, password, body string) string {
	r, w := httptest.NewRequest(method, "http://locks"+path, strings.NewReader(body)), httptest.NewRecorder()
	r.Header.Set("fleet-lock-protocol", header)
	r.SetBasicAuth("anyone", password)
	if s.ServeHTTP(w, r); w.Code == 200 {
		return "200"
	}
	var f map[string]string
	if err := json.Unmarshal(w.Body.Bytes(), &f); err != nil || f["kind"] == "" || f["value"] == "" {
		t.Errorf("%s %s %s: invalid error body %s", method, path, body, w.Body)
	}
	return fmt.Sprint(w.Code, " ", f["kind"])
}

func TestRequestsAreChecked(t *testing.T) {
	s, _ := fleetlock.New(fleetlock.Config{Store: memory.New(), Token: "secret"})
	valid := params("a", "default")
	for _, c := range []struct{ method, prefix, header, password, body, want string }{
		{"POST", "/v1/", "true", "secret", valid, "200"},
		{"POST", "//v1/", "true", "secret", valid, "200"},
		{"POST", "/v1/", "true", "", valid, "401 unauthorized"},
		{"POST", "/v1/", "true", "secrets", valid, "401 unauthorized"},
		{"POST", "/v2/", "true", "secret", valid, "404 not_found"},
		{"GET", "/v1/", "true", "secret", valid, "405 method_not_allowed"},
		{"POST", "/v1/", "", "secret", valid, "400 missing_header"},
		{"POST", "/v1/", "yes", "secret", valid, "400 missing_header"},
		{"POST", "/v1/", "true", "secret", "", "400 decode_error"},
		{"POST", "/v1/", "true", "secret", params(strings.Repeat("a", 5000), "g"), "400 decode_error"},
		{"POST", "/v1/", "true", "secret", params("", "g"), "400 invalid_client_identity"},
		{"POST", "/v1/", "true", "secret", params("a", ""), "400 invalid_client_identity"},
		{"POST", "/v1/", "true", "secret", params("a", "a/b"), "400 invalid_client_identity"},
		{"POST", "/v1/", "true", "secret", params("a", ".."), "400 unknown_group"},
	} {
		for _, operation := range []string{"pre-reboot", "steady-state"} {
			if got := send(t, s, c.method, c.prefix+operation, c.header, c.password, c.body); got != c.want {
				t.Errorf("%s %+.60v: got %s", operation, c, got)
			}
		}
	}
}

func TestClientsTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, midnight, drained := memory.New(), time.Now(), map[string]bool{}
		night, _ := reboot.ParseWindows("02:00/1h", time.UTC)
		s, _ := fleetlock.New(fleetlock.Config{
			Store: store, TTL: time.Hour, Groups: map[string]reboot.Windows{"default": nil, "db": night},
			Undrain: func(_ context.Context, id string) error { delete(drained, id); return nil },
			Drain: func(_ context.Context, id string) error {
				drained[id] = true
				time.Sleep(map[string]time.Duration{"slow": 2 * time.Minute}[id])
				return map[string]error{"stuck": errors.New("no room")}[id]
			},
		})
		for _, c := range []struct{ at, operation, id, group, want string }{
			{"0h", "steady-state", "a", "default", "200"},
			{"0h", "pre-reboot", "stuck", "default", "503 failed_drain"},
			{"0h", "pre-reboot", "a", "default", "200"},
			{"0h", "pre-reboot", "a", "default", "200"},
			{"0h", "steady-state", "A", "default", "200"},
			{"0h", "pre-reboot", "A", "default", "423 failed_lock_semaphore_full"},
			{"0h", "steady-state", "a", "default", "200"},
			{"0h", "pre-reboot", "dead", "default", "200"},
			{"59m", "pre-reboot", "b", "default", "423 failed_lock_semaphore_full"},
			{"61m", "pre-reboot", "b", "default", "200"},
			{"61m", "pre-reboot", "c", "web", "400 unknown_group"},
			{"61m", "pre-reboot", "c", "db", "423 outside_window"},
			{"2h59m", "pre-reboot", "slow", "db", "423 outside_window"},
			{"26h59m", "pre-reboot", "c", "db", "200"},
			{"27h1m", "pre-reboot", "c", "db", "423 outside_window"},
			{"27h5m", "steady-state", "c", "db", "200"},
		} {
			at, _ := time.ParseDuration(c.at)
			time.Sleep(time.Until(midnight.Add(at)))
			got := send(t, s, "POST", "/v1/"+c.operation, "true", "", params(c.id, c.group))
			if got != c.want || drained[c.id] != (got == "200" && c.operation == "pre-reboot") {
				t.Errorf("%v: got %s, drained %v", c, got, drained[c.id])
			}
		}
		store.Close()
		if got := send(t, s, "POST", "/v1/pre-reboot", "true", "", params("a", "default")); got != "503 failed_lock" {
			t.Errorf("without the store: got %s", got)
		}
	})
}

func TestAnAbandonedRequestDoesNotReleaseTheSlotOfItsRetry(t *testing.T) {
	ctx, disconnect := context.WithCancel(t.Context())
	defer disconnect()
	var s *fleetlock.Server
	lock := func(id string) string { return send(t, s, "POST", "/v1/pre-reboot", "true", "", params(id, "g")) }
	var retry string
	s, _ = fleetlock.New(fleetlock.Config{Store: memory.New(), Drain: func(request context.Context, _ string) error {
		if ctx.Err() == nil {
			disconnect()
			retry = lock("a")
		}
		return request.Err()
	}})
	r := httptest.NewRequestWithContext(ctx, "POST", "/v1/pre-reboot", strings.NewReader(params("a", "g")))
	r.Header.Set("fleet-lock-protocol", "true")
	s.ServeHTTP(httptest.NewRecorder(), r)
	if other := lock("b"); retry != "200" || other == "200" {
		t.Errorf("the retry got %s, and another client %s", retry, other)
	}
}

func FuzzRequest(f *testing.F) {
	f.Add(params("../semaphore", "a.b"))
	f.Fuzz(func(t *testing.T, body string) {
		s, _ := fleetlock.New(fleetlock.Config{Store: memory.New()})
		for _, path := range []string{"/v1/pre-reboot", "/v1/steady-state"} {
			if got := send(t, s, "POST", path, "true", "", body); got != "200" && got[:3] != "400" {
				t.Errorf("%s %s: got %s", path, body, got)
			}
		}
	})
}

func ExampleZincatiID() {
	fmt.Println(fleetlock.ZincatiID("0123456789abcdef0123456789abcdef"))
	// Output: 583627a932274834a8ebd99f4ed41c0d
}

// slowReads delays the result of each read, so that concurrent requests see the same state.
type slowReads struct{ kv.Store }

func (s slowReads) Get(ctx context.Context, key string, opts kv.GetOptions) (kv.Event, error) {
	defer time.Sleep(time.Millisecond)
	return s.Store.Get(ctx, key, opts)
}

func TestConcurrentRequestsOfOneMachineSucceed(t *testing.T) {
	for _, ttl := range []time.Duration{0, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			store := memory.New()
			defer store.Close()
			s, _ := fleetlock.New(fleetlock.Config{Store: slowReads{store}, TTL: ttl})
			semaphore, _ := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store})
			for i, c := range []struct{ operation, want string }{
				{"pre-reboot", "0 [a]"}, {"pre-reboot", "0 [a]"}, {"steady-state", "1 []"}, {"pre-reboot", "0 [a]"},
			} {
				time.Sleep(2 * ttl) // the slot expires
				var requests sync.WaitGroup
				for range 10 {
					requests.Go(func() {
						if got := send(t, s, "POST", "/v1/"+c.operation, "true", "", params("a", "default")); got != "200" {
							t.Errorf("TTL %v, step %d, %s: got %s, want 200", ttl, i, c.operation, got)
						}
					})
				}
				requests.Wait()
				st, err := semaphore.Status(t.Context())
				if got := fmt.Sprint(st.Free, st.Holders); err != nil || got != c.want {
					t.Errorf("TTL %v, step %d: got free slots and holders %s, %v, want %s", ttl, i, got, err, c.want)
				}
			}
		})
	}
}

// workload cannot spare the client "vital", and breaks with the reboot of the client "bad".
type workload struct{}

func (workload) Baseline(context.Context) (string, error) { return "bad", nil }
func (workload) IsHarm(error) bool                        { return false }

func (workload) Admit(_ context.Context, id string, _ []string) error {
	return map[string]error{"vital": errors.New("last instance")}[id]
}

func (workload) Verify(ctx context.Context, id, baseline string) error {
	if id == baseline {
		<-ctx.Done()
	}
	return ctx.Err()
}

func TestAClientThatFailsOrStaysAwayHaltsAllGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.New()
		defer store.Close()
		s, _ := fleetlock.New(fleetlock.Config{Store: store, TTL: time.Hour, HaltOnFailure: true, Workload: workload{}})
		ask := func(operation, id, want string) {
			t.Helper()
			if got := send(t, s, "POST", "/v1/"+operation, "true", "", params(id, id)); got != want {
				t.Errorf("%s of %s: got %s, want %s", operation, id, got, want)
			}
		}
		ask("pre-reboot", "vital", "423 not_admitted")
		ask("pre-reboot", "bad", "200")
		ask("steady-state", "bad", "503 failed_health_check")
		ask("pre-reboot", "dead", "423 reboots_halted")
		if err := reboot.Resume(t.Context(), store); err != nil {
			t.Fatal(err)
		}
		ask("steady-state", "bad", "200")
		ask("pre-reboot", "dead", "200")
		time.Sleep(2 * time.Hour)
		ask("pre-reboot", "next", "423 reboots_halted")
	})
}
