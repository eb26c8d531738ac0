package api_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// rig is a server with a client in virtual time. Its store and its connections can fail.
type rig struct {
	*testing.T
	kv.Store
	writer *recordstore.Registry // as in another process
	client *api.Client

	noQuorum, watchesHang, linkHangs atomic.Bool
	reads, watches, requests         atomic.Int64
	route                            atomic.Pointer[func(*http.Request)] // may change a request
	conns                            chan net.Conn
	open                             sync.Map // of net.Conn
}

func withRig(t *testing.T, test func(r *rig)) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.New()
		defer store.Close()
		r := &rig{T: t, Store: store, writer: recordstore.New(store, recordstore.Config{}), conns: make(chan net.Conn)}
		s := newServer(t, recordstore.New(r, recordstore.Config{}), api.ServerConfig{})
		web := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			r.requests.Add(1)
			if route := r.route.Load(); route != nil {
				(*route)(req)
			}
			s.ServeHTTP(w, req)
		})}
		go web.Serve(rigListener{r})
		r.client = r.connect()
		test(r)
		r.linkHangs.Store(false)
		r.dropConnections()
		time.Sleep(time.Second)
	})
}

func (r *rig) ok(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *rig) connect() *api.Client {
	c, err := api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		r.open.Store(server, nil)
		r.conns <- rigConn{server, r}
		return client, nil
	}})
	r.ok(err)
	return c
}

func (r *rig) dropConnections() {
	for conn := range r.open.Range {
		conn.(net.Conn).Close()
	}
}

func (r *rig) Get(ctx context.Context, key string, o kv.GetOptions) (kv.Event, error) {
	r.reads.Add(1)
	if r.noQuorum.Load() {
		<-ctx.Done()
		return kv.Event{}, ctx.Err()
	}
	return r.Store.Get(ctx, key, o)
}

func (r *rig) Watch(ctx context.Context, key string, o kv.WatchOptions) (*kv.Watch, error) {
	w, err := r.Store.Watch(ctx, key, o)
	if err != nil {
		return nil, err
	}
	events := w.Events
	w.Events = func(yield func(kv.Event, error) bool) {
		r.watches.Add(1)
		defer r.watches.Add(-1)
		for ev, err := range events {
			if r.watchesHang.Load() {
				<-ctx.Done()
			}
			if !yield(ev, err) {
				return
			}
		}
	}
	return w, nil
}

type rigConn struct {
	net.Conn
	*rig
}

func (c rigConn) Write(p []byte) (int, error) {
	if c.linkHangs.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

type rigListener struct{ *rig }

func (l rigListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.Context().Done():
		return nil, net.ErrClosed
	}
}

func (rigListener) Close() error   { return nil }
func (rigListener) Addr() net.Addr { return &net.UnixAddr{Net: "pipe"} }

func (r *rig) create(name, text string) {
	f, err := unit.Parse([]byte("[Service]\nExecStart=/x\n" + text))
	r.ok(err)
	r.ok(r.writer.CreateUnit(r.Context(), name, f, record.Inactive))
}

// follow returns a function that waits for the next element. It returns the number of units, or the error.
func (r *rig) follow(c *api.Client) (next func() string, stop func()) {
	pull, stop := iter.Pull2(c.FollowStatus(r.Context()))
	return func() string {
		s, err, ok := pull()
		if err != nil || !ok {
			return fmt.Sprint("error: ", err)
		}
		return fmt.Sprint(len(s.Units), " units")
	}, stop
}

// expect requires an element that contains a text, within a time. It skips earlier elements.
func (r *rig) expect(next func() string, want string, within time.Duration) {
	r.Helper()
	begin, got := time.Now(), next()
	for !strings.Contains(got, want) && time.Since(begin) <= within {
		got = next()
	}
	if time.Since(begin) > within {
		r.Fatalf("got %q after %v, want %q within %v", got, time.Since(begin), want, within)
	}
}

func TestTheStatusCanBeFollowedOverASocketAndInProcess(t *testing.T) {
	reg := recordstore.New(openStore(t), recordstore.Config{})
	local, err := newServer(t, reg, api.ServerConfig{}).Client(api.ClientConfig{})
	if err != nil {
		t.Fatal(err)
	}
	defer local.Close()
	for name, c := range map[string]*api.Client{"socket.service": connect(t, reg, api.ServerConfig{}), "local.service": local} {
		looks := 0
		for s, err := range c.FollowStatus(t.Context()) {
			if _, has := s.Units[name]; has {
				break
			}
			if looks++; looks == 1 {
				err = errors.Join(err, c.PutUnit(t.Context(), hello(name)))
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestFollowersShareOneCacheAndAnIdleServerHasNone(t *testing.T) {
	withRig(t, func(r *rig) {
		var all []func() string
		var stops []func()
		for range 20 {
			next, stop := r.follow(r.connect())
			r.expect(next, "0 units", time.Second)
			all, stops = append(all, next), append(stops, stop)
		}
		time.Sleep(time.Second)
		reads, requests := r.reads.Load(), r.requests.Load()
		r.create("a.service", "")
		for _, next := range all {
			r.expect(next, "1 units", 100*time.Millisecond)
		}
		time.Sleep(10 * time.Second)
		if reads, requests = r.reads.Load()-reads, r.requests.Load()-requests; reads > 12 || requests > 0 || r.watches.Load() != 8 {
			t.Errorf("got %d reads, %d requests and %d watches, want a read a second, no request, and a watch for each of 8 directories", reads, requests, r.watches.Load())
		}
		for _, stop := range stops {
			stop()
		}
		time.Sleep(time.Second)
		reads = r.reads.Load()
		time.Sleep(time.Hour)
		if r.reads.Load() != reads || r.watches.Load() != 0 {
			t.Errorf("without followers: got %d reads and %d watches, want none", r.reads.Load()-reads, r.watches.Load())
		}
	})
}

func TestASlowFollowerGetsTheLatestStatus(t *testing.T) {
	withRig(t, func(r *rig) {
		next, stop := r.follow(r.client)
		defer stop()
		next()
		for i := range 10 {
			r.create(fmt.Sprint(i, ".service"), "")
			time.Sleep(time.Second)
		}
		if got := next(); got != "10 units" {
			t.Errorf("got %s, want 10 units", got)
		}
	})
}

func TestANewFollowerSeesEarlierWritesAlthoughTheCacheLags(t *testing.T) {
	withRig(t, func(r *rig) {
		r.watchesHang.Store(true)
		old, stop := r.follow(r.client)
		defer stop()
		old()
		for i, c := range []*api.Client{r.client, r.connect()} {
			r.create(fmt.Sprint(i, ".service"), "")
			next, stop := r.follow(c)
			if got, want := next(), fmt.Sprint(i+1, " units"); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
			stop()
		}
		time.Sleep(time.Second)
		r.create("late.service", "")
		r.expect(old, "3 units", 30*time.Second)
	})
}

func TestAWaitDoesNotEndWithAnOutdatedStatus(t *testing.T) {
	for name, fault := range map[string]func(*rig){
		"the watch hangs": func(r *rig) { r.watchesHang.Store(true) },
		"no quorum":       func(r *rig) { r.watchesHang.Store(true); r.noQuorum.Store(true) },
		"dead connection": func(r *rig) { r.linkHangs.Store(true) },
	} {
		withRig(t, func(r *rig) {
			time.AfterFunc(time.Second, func() { fault(r); r.create("a.service", "") })
			ctx, cancel := context.WithTimeout(r.Context(), 5*time.Minute)
			defer cancel()
			begin := time.Now()
			err := r.client.WaitForStatus(ctx, time.Minute, func(s api.Status) bool { return len(s.Units) == 0 && time.Since(begin) > 2*time.Second })
			if err == nil || errors.Is(err, context.DeadlineExceeded) != (name == "the watch hangs") {
				t.Errorf("%s: got %v after %v, want the end of the context or of the allowed outage", name, err, time.Since(begin))
			}
		})
	}
}

func TestAFollowerLearnsOfAnOutageAndGoesOn(t *testing.T) {
	withRig(t, func(r *rig) {
		next, stop := r.follow(r.client)
		defer stop()
		next()

		r.noQuorum.Store(true)
		r.expect(next, "error", 7*time.Second)
		r.expect(next, "HTTP status 503", 6*time.Second)
		r.create("a.service", "")
		r.noQuorum.Store(false)
		r.expect(next, "1 units", 6*time.Second)

		r.linkHangs.Store(true)
		r.expect(next, "no answer for 15s", 16*time.Second)
		r.linkHangs.Store(false)
		r.expect(next, "1 units", time.Second)

		r.dropConnections()
		r.expect(next, "error", time.Second)
		r.expect(next, "1 units", time.Second)
	})
}

func TestARefusalEndsTheStream(t *testing.T) {
	c, err := newServer(t, recordstore.New(openStore(t), recordstore.Config{}), api.ServerConfig{Token: "secret"}).Client(api.ClientConfig{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	var got []error
	for _, err := range c.FollowStatus(t.Context()) {
		got = append(got, err)
	}
	got = append(got, c.WaitForStatus(t.Context(), 0, func(api.Status) bool { return true }))
	if len(got) != 2 || strings.Count(fmt.Sprint(got), "HTTP status 401") != 2 {
		t.Errorf("got %v, want one refusal for each call", got)
	}
}

func TestTheStatusOfFleet1IsPolled(t *testing.T) {
	withRig(t, func(r *rig) {
		withoutStatus := func(req *http.Request) { req.URL.Path = strings.Replace(req.URL.Path, "/status", "/unknown", 1) }
		r.route.Store(&withoutStatus)
		ctx, cancel := context.WithTimeout(r.Context(), time.Minute)
		defer cancel()
		isCreated := false
		r.ok(r.client.WaitForStatus(ctx, 0, func(s api.Status) bool {
			if !isCreated {
				r.create("a.service", "")
				isCreated = true
			}
			_, isListed := s.Units["a.service"]
			return isListed
		}))
	})
}

func TestTheStreamAndTheStateGiveTheSameProgressOfADrain(t *testing.T) {
	withRig(t, func(r *rig) {
		ctx, reg := r.Context(), r.writer
		want := func(want string) {
			r.Helper()
			var got string
			limited, cancel := context.WithTimeout(ctx, 3*time.Minute)
			defer cancel()
			for s, err := range r.client.FollowStatus(limited) {
				r.ok(err)
				if got = fmt.Sprint(s.Machines["m1"].Drain, " ", s.Machines["m1"].Reason); got == want {
					break
				}
			}
			m, err := r.client.MachineStatus(ctx, "m1")
			if route := fmt.Sprint(m.Drain, " ", m.Reason); got != want || route != want {
				r.Fatalf("got %q in the stream and %q, %v in the state, want %q", got, route, err, want)
			}
		}
		publish := func(machine, active, result string) {
			u, err := reg.Unit(ctx, "a.service")
			state := unit.State{Hash: u.Hash, Load: "loaded", Active: active, Result: result, Since: time.Now()}
			r.ok(errors.Join(err, reg.PublishState(ctx, record.UnitState{Unit: u.Name, Machine: machine, State: state}, time.Hour)))
		}
		for _, id := range []string{"m1", "m2"} {
			_, err := reg.Join(ctx, record.Machine{ID: id}, "x", time.Hour)
			r.ok(err)
		}
		r.create("a.service", "")
		r.ok(errors.Join(reg.SetDesiredState(ctx, "a.service", record.Loaded), reg.Schedule(ctx, "a.service", "m1")))
		publish("m1", "inactive", "")
		want(" ")
		r.ok(r.client.SetMachineState(ctx, "m1", schedule.Draining))
		want("running waiting for unit a.service to leave")
		r.ok(r.client.SetMachineState(ctx, "m2", schedule.Cordoned))
		want("blocked ")
		r.ok(reg.Reschedule(ctx, "a.service", "m1", "m2"))
		want("running waiting for unit a.service to leave") // m1 still has it
		r.ok(reg.RemoveState(ctx, "a.service", "m1"))
		want("done ")

		move := record.Move{Units: []string{"a.service"}, Keeps: []string{"a.service"}, Cause: record.MoveDrain, From: "m1", To: "m2", Phase: record.MoveComplete}
		r.ok(errors.Join(reg.AddMove(ctx, move), reg.SetDesiredState(ctx, "a.service", record.Launched)))
		publish("m2", "failed", "exit-code")
		want("running waiting for unit a.service, which has failed (exit-code)")
		want("failed unit a.service has failed (exit-code) on m2") // by time alone
		r.ok(r.client.SetMachineState(ctx, "m1", schedule.Draining))
		want("done ") // a new request does not depend on the units of the last one

		move.Phase, move.Message = record.MoveFailed, "no such image"
		r.ok(reg.AddMove(ctx, move))
		want("failed drain of a.service from m1 to m2: failed: no such image")
		move.Phase, move.Message = record.MoveStarting, ""
		r.ok(reg.AddMove(ctx, move))
		want("running waiting for the drain of a.service from m1 to m2: starting")
	})
}

func TestAMachineThatTheClusterHasNeverHadIsNotFound(t *testing.T) {
	withRig(t, func(r *rig) {
		ctx := r.Context()
		_, err := r.writer.Join(ctx, record.Machine{ID: "0123", Facts: map[string]string{"hostname": "a"}}, "x", time.Hour)
		r.ok(err)
		_, err = r.writer.Join(ctx, record.Machine{ID: "nameless"}, "x", time.Second)
		r.ok(err)
		time.Sleep(time.Minute)
		r.ok(r.client.SetMachineState(ctx, "0123", schedule.Cordoned))
		r.ok(r.client.SetMachineState(ctx, "nameless", schedule.Cordoned)) // it is only down
		_, err = r.client.MachineStatus(ctx, "a")
		for i, err := range []error{
			err, r.client.SetMachineState(ctx, "a", schedule.Cordoned), r.client.SetMachineState(ctx, "a", schedule.Open),
			r.client.SetMachineState(ctx, "..", schedule.Open),
		} {
			if !errors.Is(err, record.ErrMachineNotFound) || errors.Is(err, recordstore.ErrUnitNotFound) {
				t.Errorf("error %d: got %v, want only ErrMachineNotFound", i, err)
			}
		}
		if _, err := r.client.Unit(ctx, "a.service"); !errors.Is(err, recordstore.ErrUnitNotFound) || errors.Is(err, record.ErrMachineNotFound) {
			t.Errorf("got %v, want only ErrUnitNotFound", err)
		}
	})
}

func TestExplainRefusesTheOverviewOfAClient(t *testing.T) {
	withRig(t, func(r *rig) {
		file, err := unit.Parse([]byte("[Service]\nExecStart=/a\n"))
		r.ok(err)
		r.ok(r.writer.CreateUnit(r.Context(), "a.service", file, record.Launched))
		o, err := r.client.Overview(r.Context())
		r.ok(err)
		if _, err := api.Explain(o, "a.service"); err == nil || errors.Is(err, recordstore.ErrUnitNotFound) {
			t.Errorf("got %v, want a refusal", err)
		}
	})
}
