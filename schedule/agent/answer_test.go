package agent_test

import (
	"context"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/parts/agentparts"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
)

// slowSite is an agent with one web server, which begins with each connection after a delay.
type slowSite struct {
	*env
	listener net.Listener
	delay    atomic.Int64 // a time.Duration
	clients  atomic.Int64 // the open connections
}

func withSlowSite(t *testing.T, delay time.Duration, f func(*slowSite)) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.New()
		t.Cleanup(func() { store.Close() })
		s := &slowSite{env: &env{T: t, reg: recordstore.New(store, recordstore.Config{}), runner: newFaultyRunner()}}
		s.delay.Store(int64(delay))
		var network memnet.Network
		var err error
		s.listener, err = network.Listen("tcp", "10.0.0.1:8080")
		s.ok(err)
		defer s.listener.Close()
		go s.serve(t.Context())
		a, err := agent.New(agent.Config{
			Registry: (*registry.Registry)(s.reg),
			Runner:   s.runner,
			Machine:  record.Machine{ID: "m1", PublicIP: netip.MustParseAddr("10.0.0.1"), Facts: map[string]string{label.ServicesFact: "yes"}},
			Heal:     true,
			TTL:      ttl,
			Host: agentparts.Config{
				Dial:        network.Dial,
				Connections: func(context.Context, uint16) (int, error) { return int(s.clients.Load()), nil },
			},
		})
		s.ok(err)
		go a.Run(t.Context())
		synctest.Wait()
		s.create("web.service", record.Launched, "[Service]\nExecStart=/web\n[X-Fleet]\nHost=shop.example:8080\n")
		s.ok(s.reg.Schedule(t.Context(), "web.service", "m1"))
		f(s)
	})
}

func (s *slowSite) serve(ctx context.Context) {
	for {
		conn, err := s.listener.Accept()
		if err != nil {
			return
		}
		go func() {
			defer conn.Close()
			if wait.Sleep(ctx, time.Duration(s.delay.Load())) == nil {
				_, _ = io.CopyN(io.Discard, conn, 1)
			}
		}()
	}
}

func (s *slowSite) state() record.UnitState {
	s.Helper()
	synctest.Wait()
	states, err := s.reg.States(s.Context(), "web.service")
	if s.ok(err); len(states) != 1 {
		s.Fatalf("got the states %+v, want one", states)
	}
	return states[0]
}

func (s *slowSite) wantState(when string, isHealthy bool, serving stored.Serving) {
	s.Helper()
	if got := s.state(); (got.Health == record.Healthy) != isHealthy || got.Run.Serving != serving {
		s.Fatalf("%s: got the health %q and serving %q, want healthy: %v, and %q", when, got.Health, got.Run.Serving, isHealthy, serving)
	}
}

func TestABusyServerStaysTheLastResortOfItsSite(t *testing.T) {
	withSlowSite(t, 0, func(s *slowSite) {
		time.Sleep(time.Second)
		s.wantState("started", true, stored.ServingReady)
		s.delay.Store(int64(time.Hour))
		time.Sleep(8 * time.Second)
		s.wantState("silent", false, stored.ServingUnchecked)
		overview, err := s.reg.Overview(s.Context())
		s.ok(err)
		if got := overview.Units[0].Problem; !strings.Contains(got, "it is busy, or hangs") {
			s.Errorf("got the problem %q, want both causes", got)
		}
		s.ok(s.listener.Close())
		time.Sleep(7 * time.Second)
		s.wantState("its port is closed", false, "")
	})
}

func TestABusyServerFinishesItsRequestsBeforeAStop(t *testing.T) {
	for _, busyFor := range []time.Duration{time.Second, 9 * time.Second} { // its check fails after the stop, or before
		withSlowSite(t, 0, func(s *slowSite) {
			time.Sleep(time.Second)
			s.delay.Store(int64(time.Hour))
			s.clients.Store(1)
			time.Sleep(busyFor)
			s.ok(s.reg.SetDesiredState(s.Context(), "web.service", record.Loaded))
			time.Sleep(20 * time.Second)
			s.wantState("with a client", false, stored.ServingWithdrawn)
			s.clients.Store(0)
			time.Sleep(5 * time.Second)
			if got := s.state().State; got.IsActive() {
				s.Errorf("without a client: got %+v, want a stopped unit", got)
			}
		})
	}
}

func TestHealingDoesNotWaitForTheClientsOfAFrozenServer(t *testing.T) {
	withSlowSite(t, 0, func(s *slowSite) {
		time.Sleep(time.Second)
		first := s.state().State.Since
		s.delay.Store(int64(time.Hour))
		s.clients.Store(1)
		time.Sleep(70 * time.Second)
		if got := s.state().State; got.Since.Equal(first) {
			s.Errorf("got %+v, want a restart", got)
		}
	})
}

func TestAServerThatHasNeverAnsweredGetsNoRequests(t *testing.T) {
	withSlowSite(t, time.Hour, func(s *slowSite) {
		time.Sleep(8 * time.Second)
		s.wantState("silent", false, "")
	})
}

func TestOnlyAServerWithoutAnyAnswerIsHealed(t *testing.T) {
	for delay, wantHeal := range map[time.Duration]bool{7 * time.Second: false, 12 * time.Second: false, 55 * time.Second: false, time.Hour: true} {
		withSlowSite(t, 0, func(s *slowSite) {
			time.Sleep(time.Second)
			first := s.state().State.Since
			s.delay.Store(int64(delay))
			isHealed := false
			for range 300 {
				time.Sleep(time.Second)
				now := s.state()
				isHealed = isHealed || !now.State.Since.Equal(first)
				if !isHealed && now.Run.Serving == "" {
					s.Fatalf("answers after %v: got no serving with the health %q", delay, now.Health)
				}
			}
			if isHealed != wantHeal {
				s.Errorf("answers after %v: got a restart: %v, want %v", delay, isHealed, wantHeal)
			}
		})
	}
}
