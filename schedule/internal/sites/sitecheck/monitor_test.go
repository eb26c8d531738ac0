package sitecheck_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/testing/certtest"
	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/unit"
)

var (
	shop    = unit.Frontend{Host: "*.shop.test", Path: "/api"}
	backend = netip.MustParseAddrPort("127.0.0.2:8080")
)

func serve(t testing.TB, l net.Listener, handler http.HandlerFunc) (stop func()) {
	server := &http.Server{Handler: handler}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(l) })
	stop = func() { server.Close(); serving.Wait() }
	t.Cleanup(stop)
	return stop
}

func listen(t testing.TB, addr netip.AddrPort) net.Listener {
	l, err := sockets.Listen(t.Context(), addr.String())
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// monitor runs a Monitor for shop. Each reading of the proxy gives the result of count.
func monitor(t testing.TB, targets sitecheck.Targets, count func() sitecheck.Visits) *sitecheck.Monitor {
	targets.Sites = []unit.Frontend{shop}
	m := sitecheck.NewMonitor(sitecheck.Config{
		Targets: func(context.Context) sitecheck.Targets { return targets },
		Dialer:  new(sockets.Dialer),
		Count: func(context.Context) (map[string]sitecheck.Visits, error) {
			if count == nil {
				return nil, nil
			}
			return map[string]sitecheck.Visits{shop.String(): count()}, nil
		},
	})
	var running sync.WaitGroup
	running.Go(func() { m.Run(t.Context(), nil) })
	t.Cleanup(running.Wait)
	return m
}

func within(t testing.TB, limit time.Duration, event string, isThere func() bool) {
	t.Helper()
	for begin := time.Now(); !isThere(); time.Sleep(100 * time.Millisecond) {
		if time.Since(begin) > limit {
			t.Fatalf("%s: not seen within %v", event, limit)
		}
	}
}

func hasReason(t testing.TB, m *sitecheck.Monitor, want sitecheck.Reason) func() bool {
	return func() bool {
		return sitecheck.Judge([]sitecheck.SiteReport{m.Report(t.Context()).Sites[shop.String()]}, false).Reason == want
	}
}

func TestRareProbesFindAFaultWithinAMinute(t *testing.T) {
	memnet.Run(t, func(t testing.TB) {
		const hang = 0
		var status, probes atomic.Int64
		status.Store(http.StatusOK)
		serve(t, listen(t, backend), func(w http.ResponseWriter, r *http.Request) {
			if got, want := fmt.Sprint(r.Method, " ", r.Host, r.URL), "GET strake-probe.shop.test/api/"; got != want {
				t.Errorf("got %s, want %s", got, want)
			}
			probes.Add(1)
			if code := status.Load(); code == hang {
				<-r.Context().Done()
			} else {
				w.WriteHeader(int(code))
			}
		})
		m := monitor(t, sitecheck.Targets{Backends: []sitecheck.Backend{{Site: shop, Addr: backend}}}, nil)
		time.Sleep(10*time.Minute + time.Second)
		if got := probes.Load(); got != 21 {
			t.Errorf("got %d probes in ten minutes, want 21", got)
		}
		for _, fault := range []int64{http.StatusBadGateway, hang} {
			status.Store(fault)
			within(t, 55*time.Second, fmt.Sprint("fault ", fault), hasReason(t, m, sitecheck.RootFails))
			time.Sleep(time.Hour)
			status.Store(http.StatusNotFound)
			within(t, 0, fmt.Sprint("end of fault ", fault), hasReason(t, m, sitecheck.Answers))
		}
	})
}

func TestVisitsBecomeAFindingASeriesAndCounters(t *testing.T) {
	memnet.Run(t, func(t testing.TB) {
		var isBroken atomic.Bool
		var requests, errors atomic.Int64
		m := monitor(t, sitecheck.Targets{}, func() sitecheck.Visits {
			requests.Add(10)
			if isBroken.Load() {
				errors.Add(10)
				return sitecheck.Visits{Requests: 10, Errors: 10}
			}
			return sitecheck.Visits{Requests: 10, Answers: 10, Successes: 10}
		})
		time.Sleep(2*time.Hour + time.Second)
		isBroken.Store(true)
		within(t, 40*time.Second, "errors", hasReason(t, m, sitecheck.VisitsFail))
		isBroken.Store(false)
		within(t, 6*time.Second, "answers", hasReason(t, m, sitecheck.Answers))

		const earlier = 10 // the first reading has the time before the monitor
		got := m.Totals(t.Context())[shop.String()]
		if want := (sitecheck.Totals{Requests: requests.Load() - earlier, Errors: errors.Load()}); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
		if age := time.Since(m.CountsSince()); age < time.Hour {
			t.Errorf("got counts of the last %v, want those since the start", age)
		}
		hour := m.Requests(t.Context())[shop.String()]
		if !slices.Equal(hour.Total[:59], slices.Repeat([]int64{120}, 59)) || hour.Errors[59] != errors.Load() {
			t.Errorf("got %v, want 120 requests a minute, and %d errors in the last one", hour, errors.Load())
		}
	})
}

func TestAWayFailsOnlyAfterAWhile(t *testing.T) {
	cert, err := tls.LoadX509KeyPair(certtest.New(t).Issue(t, "other.test", "127.0.0.1"))
	if err != nil {
		t.Fatal(err)
	}
	memnet.Run(t, func(t testing.TB) {
		port := netip.MustParseAddrPort("127.0.0.3:443")
		answer := func(text string) (stop func()) {
			l := tls.NewListener(listen(t, port), &tls.Config{Certificates: []tls.Certificate{cert}})
			return serve(t, l, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, text) })
		}
		m := monitor(t, sitecheck.Targets{Ways: []sitecheck.Way{{Addr: port}}}, nil)
		has := func(want sitecheck.WayFault) func() bool {
			return func() bool { ways := m.Report(t.Context()).Ways; return len(ways) == 1 && ways[0].Fault == want }
		}
		time.Sleep(10 * time.Second)
		if ways := m.Report(t.Context()).Ways; ways != nil {
			t.Errorf("got %+v while the proxy starts, want no result", ways)
		}
		stop := answer("ready") // as an earlier version does
		within(t, 5*time.Second, "a proxy", has(""))
		stop()
		within(t, 30*time.Second, "a closed port", has(sitecheck.NoConnection))
		stop = answer("Welcome")
		within(t, 5*time.Second, "another server", has(sitecheck.OtherServer))
		time.Sleep(time.Second)
		stop()
		answer("not ready")
		within(t, 0, "the first report after a repair", has(""))
	})
}

func TestAHoldLeavesNoFailureBehind(t *testing.T) {
	memnet.Run(t, func(t testing.TB) {
		var isHeld atomic.Bool
		serve(t, listen(t, backend), func(w http.ResponseWriter, _ *http.Request) {
			if isHeld.Load() {
				w.WriteHeader(http.StatusBadGateway)
				return
			}
			time.Sleep(time.Second) // longer than a report waits
		})
		m := sitecheck.NewMonitor(sitecheck.Config{
			Targets: func(context.Context) sitecheck.Targets {
				b := sitecheck.Backend{Site: shop, Addr: backend, IsHeld: isHeld.Load()}
				return sitecheck.Targets{Sites: []unit.Frontend{shop}, Backends: []sitecheck.Backend{b}}
			},
			Dialer: new(sockets.Dialer),
			Count:  func(context.Context) (map[string]sitecheck.Visits, error) { return nil, nil },
		})
		changed := make(chan struct{})
		var running sync.WaitGroup
		running.Go(func() { m.Run(t.Context(), changed) })
		t.Cleanup(running.Wait)
		within(t, 2*time.Second, "the first answer", hasReason(t, m, sitecheck.Answers))
		isHeld.Store(true)
		changed <- struct{}{}
		time.Sleep(40 * time.Second)
		within(t, 0, "no result during the hold", hasReason(t, m, sitecheck.Untried))
		isHeld.Store(false)
		changed <- struct{}{}
		within(t, 2*time.Second, "an answer after the hold", hasReason(t, m, sitecheck.Answers))
	})
}
