package api_test

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/api"
)

// machine is a server that responds with a status, and counts the writes.
type machine struct {
	*httptest.Server
	status, writes atomic.Int32
}

func startMachine(t *testing.T, status int32) *machine {
	m := &machine{}
	m.status.Store(status)
	m.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			m.writes.Add(1)
		}
		w.Header().Set("Connection", "close")
		w.WriteHeader(int(m.status.Load()))
		fmt.Fprint(w, "{}")
	}))
	t.Cleanup(m.Close)
	return m
}

func clientOf(t *testing.T, endpoints ...string) *api.Client {
	c, err := api.NewClient(api.ClientConfig{Endpoint: strings.Join(endpoints, ",")})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func TestAClientSkipsMachinesThatAreOffHungOrCutOff(t *testing.T) {
	hung, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer hung.Close()
	off, cutOff := startMachine(t, http.StatusOK), startMachine(t, http.StatusServiceUnavailable)
	good, spare := startMachine(t, http.StatusOK), startMachine(t, http.StatusOK)
	off.Close()
	c := clientOf(t, off.URL, "http://"+hung.Addr().String(), cutOff.URL, good.URL)
	start := time.Now()
	if err := c.DestroyUnit(t.Context(), "a.service"); err != nil || good.writes.Load() != 1 || cutOff.writes.Load() != 0 {
		t.Errorf("got %v and %d writes on the good machine, want one write there only", err, good.writes.Load())
	}
	if took := time.Since(start); took > 5*time.Second {
		t.Errorf("the request took %s, want no wait for the hung machine", took)
	}

	c = clientOf(t, good.URL, spare.URL)
	if _, err := c.Units(t.Context()); err != nil {
		t.Fatal(err)
	}
	good.Close()
	if err := c.DestroyUnit(t.Context(), "a.service"); err != nil || spare.writes.Load() != 1 {
		t.Errorf("after the loss of its machine: got %v and %d writes on the spare, want one", err, spare.writes.Load())
	}
}

func TestAClientRepeatsNoWriteThatAMachineHasReceived(t *testing.T) {
	first, second := startMachine(t, http.StatusOK), startMachine(t, http.StatusServiceUnavailable)
	c := clientOf(t, first.URL, second.URL)
	if _, err := c.Units(t.Context()); err != nil {
		t.Fatal(err)
	}
	first.status.Store(http.StatusServiceUnavailable)
	second.status.Store(http.StatusOK)
	if err := c.DestroyUnit(t.Context(), "a.service"); err == nil || second.writes.Load() != 0 {
		t.Errorf("got %v and %d writes on the second machine, want an error and none", err, second.writes.Load())
	}
	if _, err := c.Units(t.Context()); err != nil {
		t.Errorf("the next request: got %v, want the second machine", err)
	}
}

func TestAClientNamesEachEndpointThatFails(t *testing.T) {
	a, b := startMachine(t, http.StatusOK), startMachine(t, http.StatusOK)
	a.Close()
	b.Close()
	_, err := clientOf(t, a.URL, b.URL).Units(t.Context())
	if text := fmt.Sprint(err); !strings.Contains(text, a.URL) || !strings.Contains(text, b.URL) {
		t.Errorf("got %v, want an error with both endpoints", err)
	}
	if _, err := api.NewClient(api.ClientConfig{Endpoint: "https://m1.invalid,http://m2.invalid"}); err == nil {
		t.Error("got no error for a list that would send the token in plain text")
	}
}
