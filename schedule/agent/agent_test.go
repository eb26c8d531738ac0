package agent_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/testing/containertest"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	unitmemory "github.com/strakeproject/strake/unit/memory"
)

const (
	ttl       = 12 * time.Second
	secretKey = "a key that only tests may use"
)

// env is an agent with a registry and a fake Runner, in a synctest bubble.
type env struct {
	*testing.T
	store   *unreliableStore      // used by the agent
	reg     *recordstore.Registry // used by the test; always reachable
	runner  *faultyRunner
	secrets string // directory
	agent   *agent.Agent
	stop    context.CancelFunc // cancels the context of Run
	ended   chan error         // receives the result of Run
}

func withAgent(t *testing.T, f func(*env)) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.New()
		t.Cleanup(func() { store.Close() })
		e := &env{T: t, store: &unreliableStore{Store: store}, reg: recordstore.New(store, recordstore.Config{SecretKey: secretKey}), runner: newFaultyRunner(), secrets: t.TempDir()}
		e.startAgent()
		f(e)
		e.stop()
	})
}

func (e *env) startAgent() { e.startAgentWith(e.runner) }

func (e *env) startAgentWith(runner unit.Runner) {
	a, err := agent.New(agent.Config{
		Registry:   registry.New(e.store, registry.Config{SecretKey: secretKey}),
		SecretsDir: e.secrets,
		Runner:     runner,
		Machine:    record.Machine{ID: "m1", Identity: "disk-1"},
		TTL:        ttl,
	})
	if err != nil {
		e.Fatal(err)
	}
	ctx, cancel := context.WithCancel(e.Context())
	ended := make(chan error, 1)
	e.agent, e.stop, e.ended = a, cancel, ended
	go func() { ended <- a.Run(ctx) }()
	synctest.Wait()
}

func (e *env) create(name string, desired record.State, text string) {
	e.Helper()
	f, err := unit.Parse([]byte(text))
	e.ok(err)
	e.ok(e.reg.CreateUnit(e.Context(), name, f, desired))
}

// scheduled creates a unit and schedules it on the machine.
func (e *env) scheduled(name string, desired record.State) {
	e.Helper()
	e.create(name, desired, "[Service]\nExecStart=/bin/true\n")
	e.ok(e.reg.Schedule(e.Context(), name, "m1"))
}

func (e *env) ok(err error) {
	e.Helper()
	if err != nil {
		e.Fatal(err)
	}
}

// want compares the units of the Runner with a list such as "a.service active
// launched; b.service inactive loaded". Each entry has the name, State.Active,
// and the actual state in the registry.
func (e *env) want(when, want string) {
	e.Helper()
	synctest.Wait()
	var got []string
	states, err := e.reg.States(e.Context(), "")
	e.ok(err)
	published := make(map[string]string)
	for _, s := range states {
		if s.Machine == "m1" {
			published[s.Unit] = s.State.Active
		}
	}
	for name, active := range e.runner.active() {
		word := "unpublished"
		if published[name] == active {
			word = "published"
			if u, err := e.reg.Unit(e.Context(), name); err == nil {
				word = string(u.ActualState)
			}
		}
		delete(published, name)
		got = append(got, fmt.Sprintf("%s %s %s", name, active, word))
	}
	for name := range published {
		got = append(got, name+" is published but not loaded")
	}
	slices.Sort(got)
	if s := strings.Join(got, "; "); s != want {
		e.Fatalf("%s:\n got %q\nwant %q", when, s, want)
	}
}

func (e *env) machines() int {
	machines, err := e.reg.Machines(e.Context())
	e.ok(err)
	return len(machines)
}

func TestASecretIsOnTheMachineOnlyWhileAUnitNeedsIt(t *testing.T) {
	withAgent(t, func(e *env) {
		ctx := e.Context()
		wantFile := func(when, want string) {
			time.Sleep(ttl)
			if got, _ := os.ReadFile(filepath.Join(e.secrets, "password")); string(got) != want {
				e.Fatalf("%s: the file contains %q, want %q", when, got, want)
			}
		}
		e.create("db.service", record.Loaded, "[X-Fleet]\nSecrets=password\n")
		e.ok(e.reg.Schedule(ctx, "db.service", "m1"))
		e.scheduled("other.service", record.Launched)
		e.want("without the secret", "db.service is published but not loaded; other.service active launched")
		e.ok(e.reg.SetSecret(ctx, "password", []byte("one")))
		wantFile("after load", "one")
		e.ok(e.reg.SetSecret(ctx, "password", []byte("two")))
		e.ok(e.reg.SetDesiredState(ctx, "db.service", record.Launched))
		wantFile("after start", "two")
		e.ok(e.reg.Reschedule(ctx, "db.service", "m1", "m2"))
		wantFile("after a move", "")
	})
}

func TestAgentFollowsTheDesiredState(t *testing.T) {
	withAgent(t, func(e *env) {
		ctx := e.Context()
		e.scheduled("a.service", record.Launched)
		e.scheduled("b.service", record.Loaded)
		e.create("g.service", record.Launched, "[X-Fleet]\nGlobal=yes\n")
		e.create("x.service", record.Launched, "[Service]\nExecStart=/bin/true\n")
		e.want("scheduled", "a.service active launched; b.service inactive loaded; g.service active ")

		e.ok(e.reg.SetDesiredState(ctx, "a.service", record.Loaded))
		e.ok(e.reg.SetDesiredState(ctx, "b.service", record.Launched))
		e.want("states swapped", "a.service inactive loaded; b.service active launched; g.service active ")

		e.ok(e.reg.Unschedule(ctx, "a.service", "m1"))
		e.ok(e.reg.DestroyUnit(ctx, "b.service"))
		e.ok(e.reg.SetDesiredState(ctx, "g.service", record.Inactive))
		e.want("gone", "")
	})
}

func TestAgentReloadsAUnitWithAChangedFile(t *testing.T) {
	withAgent(t, func(e *env) {
		e.scheduled("a.service", record.Launched)
		e.want("first", "a.service active launched")
		e.runner.log = nil
		f, err := unit.Parse([]byte("[Service]\nExecStart=/bin/false\n"))
		e.ok(err)
		e.ok(e.reg.ReplaceUnit(e.Context(), "a.service", f, record.Launched))
		e.want("second", "a.service active launched")
		if got, want := strings.Join(e.runner.log, ", "), "unload a.service, load a.service, start a.service"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

func TestMetadataSelectsGlobalUnits(t *testing.T) {
	withAgent(t, func(e *env) {
		e.create("g.service", record.Launched, "[X-Fleet]\nGlobal=yes\nMachineMetadata=role=db\n")
		e.want("without metadata", "")
		e.ok(e.reg.SetMetadata(e.Context(), "m1", "role", "db"))
		e.want("with metadata", "g.service active ")
		e.ok(e.reg.SetMetadata(e.Context(), "m1", "role", ""))
		e.want("metadata removed", "")
	})
}

func TestFailedUnitDoesNotAffectOthers(t *testing.T) {
	withAgent(t, func(e *env) {
		e.runner.refuse("load", "bad.service", true)
		e.scheduled("bad.service", record.Launched)
		e.scheduled("good.service", record.Launched)
		e.want("refused", "bad.service is published but not loaded; good.service active launched")
		e.runner.refuse("load", "bad.service", false)
		time.Sleep(6 * time.Second)
		e.want("tried again", "bad.service active launched; good.service active launched")

		e.runner.refuse("unload", "bad.service", true)
		e.ok(e.reg.DestroyUnit(e.Context(), "bad.service"))
		time.Sleep(time.Minute)
		e.want("unload refused", "bad.service active published; good.service active launched")
		e.runner.refuse("unload", "bad.service", false)
		time.Sleep(6 * time.Second)
		e.want("unloaded", "good.service active launched")

		e.runner.refuse("load", "worse.service", true)
		e.scheduled("worse.service", record.Launched)
		e.want("another", "good.service active launched; worse.service is published but not loaded")
		e.ok(e.reg.DestroyUnit(e.Context(), "worse.service"))
		e.runner.log = nil
		time.Sleep(time.Minute)
		if len(e.runner.log) != 0 {
			t.Errorf("a destroyed unit is retried: %v", e.runner.log)
		}
	})
}

func TestAgentPublishesLoadErrors(t *testing.T) {
	withAgent(t, func(e *env) {
		published := func() string {
			synctest.Wait()
			states, err := e.reg.States(e.Context(), "a.service")
			e.ok(err)
			var b strings.Builder
			for _, s := range states {
				u, err := e.reg.Unit(e.Context(), "a.service")
				e.ok(err)
				fmt.Fprintf(&b, "%s %s %s %q, new file: %t", s.State.Load, s.State.Active, s.State.Sub, s.State.Error, s.State.Hash == u.Hash)
			}
			return b.String()
		}
		e.runner.refuse("load", "a.service", true)
		e.scheduled("a.service", record.Launched)
		if got, want := published(), `error inactive dead "refused", new file: true`; got != want {
			t.Errorf("refused: got %s, want %s", got, want)
		}
		time.Sleep(5 * time.Minute)
		if got, want := published(), `error inactive dead "refused", new file: true`; got != want {
			t.Errorf("refused again: got %s, want %s", got, want)
		}

		// A new file is loaded at once.
		e.runner.refuse("load", "a.service", false)
		f, err := unit.Parse([]byte("[Service]\nExecStart=/bin/false\n"))
		e.ok(err)
		e.ok(e.reg.ReplaceUnit(e.Context(), "a.service", f, record.Launched))
		if got, want := published(), `loaded active running "", new file: true`; got != want {
			t.Errorf("new file: got %s, want %s", got, want)
		}
	})
}

func TestAgentPublishesTheHealthOfActiveUnits(t *testing.T) {
	withAgent(t, func(e *env) {
		want := func(when, want string) {
			e.Helper()
			synctest.Wait()
			states, err := e.reg.States(e.Context(), "a.service")
			e.ok(err)
			if len(states) != 1 || states[0].Health != want {
				e.Errorf("%s: got %+v, want health %q", when, states, want)
			}
		}
		file := filepath.Join(e.TempDir(), "healthy")
		e.create("a.service", record.Launched, "[Service]\nExecStart=/bin/true\n[X-Fleet]\nHealthCheck=test -e "+file+"\n")
		e.ok(e.reg.Schedule(e.Context(), "a.service", "m1"))
		want("started", "health check failed: exit status 1")
		e.ok(os.WriteFile(file, nil, 0o600))
		time.Sleep(time.Second)
		want("the file exists", "healthy")
		e.ok(os.Remove(file))
		time.Sleep(10 * time.Second)
		want("the file is gone", "health check failed: exit status 1")
		e.runner.set("a.service", "failed")
		want("the unit has failed", "")
	})
}

// waitingCheck is a Runner whose health check passes once for each value in the channel.
type waitingCheck struct {
	unit.Runner
	containertest.Base
	passes chan struct{}
}

var _ unit.Containers = waitingCheck{}

func (w waitingCheck) HealthCheck(string) func(context.Context) error {
	return func(ctx context.Context) error {
		select {
		case <-w.passes:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func TestANewAgentKeepsTheHealthOfAProcessUntilItsFirstCheck(t *testing.T) {
	withAgent(t, func(e *env) {
		check := waitingCheck{Runner: e.runner, passes: make(chan struct{}, 1)}
		restart := func(meanwhile func(), want string) {
			e.Helper()
			e.stop()
			e.ok(<-e.ended)
			meanwhile()
			e.startAgentWith(check)
			states, err := e.reg.States(e.Context(), "a.service")
			if e.ok(err); len(states) != 1 || states[0].Health != want {
				e.Errorf("got %+v, want health %q", states, want)
			}
		}
		e.scheduled("a.service", record.Launched)
		restart(func() { check.passes <- struct{}{} }, record.Healthy)
		restart(func() {}, record.Healthy)
		restart(func() { // another process
			time.Sleep(time.Second)
			e.ok(e.runner.Stop(e.Context(), "a.service"))
			e.ok(e.runner.Start(e.Context(), "a.service"))
		}, "")
	})
}

func TestSlowStopDoesNotBlockOtherUnits(t *testing.T) {
	withAgent(t, func(e *env) {
		e.scheduled("slow.service", record.Launched)
		e.want("running", "slow.service active launched")
		e.runner.stopSlowly("slow.service", time.Minute, "active")
		e.ok(e.reg.Unschedule(e.Context(), "slow.service", "m1"))
		e.scheduled("next.service", record.Launched)
		time.Sleep(6 * time.Second)
		e.want("stopping", "next.service active launched; slow.service active inactive")
		time.Sleep(time.Minute)
		e.want("stopped", "next.service active launched")
	})
}

func TestAgentWaitsForTheStopBeforeItReloadsAUnit(t *testing.T) {
	withAgent(t, func(e *env) {
		e.runner.stopSlowly("a.service", time.Minute, "deactivating")
		e.scheduled("a.service", record.Launched)
		e.want("running", "a.service active launched")
		e.runner.log = nil
		f, err := unit.Parse([]byte("[Service]\nExecStart=/bin/false\n"))
		e.ok(err)
		e.ok(e.reg.ReplaceUnit(e.Context(), "a.service", f, record.Launched))
		time.Sleep(30 * time.Second)
		e.want("stopping", "a.service deactivating launched")
		time.Sleep(31 * time.Second)
		e.want("gone and back", "a.service active launched")
		if got, want := strings.Join(e.runner.log, ", "), "unload a.service, load a.service, start a.service"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
		begin := time.Now()
		e.ok(e.agent.Shutdown(e.Context()))
		if d := time.Since(begin).Round(time.Second); d != time.Minute {
			t.Errorf("shutdown took %v, want the minute that the unit needs to stop", d)
		}
		e.want("shut down", "")
	})
}

func TestUnitsSurviveACrashAndANewAgentAdoptsThem(t *testing.T) {
	withAgent(t, func(e *env) {
		e.scheduled("a.service", record.Launched)
		e.scheduled("b.service", record.Launched)
		e.want("running", "a.service active launched; b.service active launched")
		e.stop()
		e.ok(<-e.ended)
		e.want("crashed", "a.service active launched; b.service active launched")
		if e.machines() != 1 {
			t.Fatal("crashed: the machine expired before the TTL")
		}
		e.ok(e.reg.DestroyUnit(e.Context(), "b.service"))

		e.runner.log = nil
		e.startAgent()
		e.want("taken over", "a.service active launched")
		if got, want := strings.Join(e.runner.log, ", "), "unload b.service"; got != want {
			t.Errorf("taken over: the runner was told to %q, want %q", got, want)
		}
		time.Sleep(2 * ttl)
		e.want("later", "a.service active launched")

		e.stop()
		e.ok(<-e.ended)
		time.Sleep(ttl)
		if e.machines() != 0 {
			t.Error("the machine did not expire after a crash")
		}
		e.want("expired", "a.service active unpublished")
	})
}

func TestAfterABootNoStateFromBeforeItCountsAsCurrent(t *testing.T) {
	withAgent(t, func(e *env) {
		e.scheduled("a.service", record.Launched)
		e.want("running", "a.service active launched")
		e.stop()
		e.ok(<-e.ended)

		e.runner = newFaultyRunner()
		e.ok(e.reg.BeginBatch(e.Context(), []string{"a.service"})) // stands for a slow check before the load
		e.startAgent()
		e.want("booted", "")
		e.ok(e.reg.EndBatch(e.Context(), []string{"a.service"}))
		e.want("loaded", "a.service active launched")
	})
}

func TestNewAgentDoesNotRepeatAFinishedJob(t *testing.T) {
	withAgent(t, func(e *env) {
		e.scheduled("job.service", record.Launched)
		e.want("running", "job.service active launched")
		e.runner.set("job.service", "inactive")
		e.stop()
		e.ok(<-e.ended)
		e.runner.log = nil
		e.startAgent()
		e.want("new agent", "job.service inactive launched")
		if e.runner.log != nil {
			t.Errorf("the runner was told to %s, want nothing", e.runner.log)
		}
	})
}

func TestShutdownRemovesUnitsAndMachine(t *testing.T) {
	withAgent(t, func(e *env) {
		e.scheduled("a.service", record.Launched)
		e.create("g.service", record.Launched, "[X-Fleet]\nGlobal=yes\n")
		elsewhere := record.UnitState{Unit: "g.service", Machine: "m2", State: unit.State{Name: "g.service", Hash: unit.Hash{1}}}
		e.ok(e.reg.PublishState(e.Context(), elsewhere, time.Hour))
		e.want("running", "a.service active launched; g.service active ")
		e.ok(e.agent.Shutdown(e.Context()))
		e.ok(<-e.ended)
		e.want("shut down", "")
		if e.machines() != 0 {
			t.Error("the machine is still registered")
		}
		states, err := e.reg.States(e.Context(), "")
		e.ok(err)
		if len(states) != 1 || states[0].Machine != "m2" {
			t.Errorf("got states %v, want only the state of m2", states)
		}
	})
}

func TestUnitsSurviveAnOutageOfTheRegistry(t *testing.T) {
	withAgent(t, func(e *env) {
		e.scheduled("a.service", record.Launched)
		e.want("running", "a.service active launched")
		e.runner.log = nil
		e.store.begin()
		e.runner.set("a.service", "failed")
		time.Sleep(time.Hour)
		e.want("outage", "a.service failed unpublished")
		if e.machines() != 0 {
			t.Fatal("outage: the machine is still registered")
		}
		e.store.end()
		time.Sleep(8 * time.Second)
		e.want("afterwards", "a.service failed launched")
		if e.machines() != 1 {
			t.Error("afterwards: the machine is not registered")
		}
		if e.runner.log != nil {
			t.Errorf("the runner was told to %s, want nothing", e.runner.log)
		}
	})
}

func TestStatesAreOutdatedUntilAFailedWriteIsRepeated(t *testing.T) {
	withAgent(t, func(e *env) {
		want := func(when string, outdated bool) {
			if age := time.Since(friend.Of(e.agent).LastOutdated()); (age == 0) != outdated {
				t.Errorf("%s: the states are current for %v, want outdated=%t", when, age, outdated)
			}
		}
		time.Sleep(time.Second)
		want("without units", false)
		e.scheduled("a.service", record.Launched)
		e.want("running", "a.service active launched")
		want("after a change", false)
		e.store.begin()
		e.runner.set("a.service", "failed")
		synctest.Wait()
		e.store.end()
		want("at the end of the outage", true)
		time.Sleep(8 * time.Second)
		want("afterwards", false)
	})
}

// After a cut link, the store can apply a write that has timed out after the writes that followed it.
func TestALateWriteLeavesNoOldState(t *testing.T) {
	for then, want := range map[string]string{"active": "a.service active launched", "unloaded": ""} {
		withAgent(t, func(e *env) {
			e.scheduled("a.service", record.Launched)
			e.want("running", "a.service active launched")
			e.store.delayNextState(10 * time.Second)
			e.runner.set("a.service", "deactivating")
			synctest.Wait()
			if e.runner.set("a.service", "active"); then == "unloaded" {
				e.ok(e.reg.Unschedule(e.Context(), "a.service", "m1"))
			}
			time.Sleep(12 * time.Second)
			e.want(then, want)
		})
	}
}

func TestAgentWaitsUntilTheMachineIDIsFree(t *testing.T) {
	withAgent(t, func(e *env) {
		e.stop()
		e.ok(<-e.ended)
		time.Sleep(ttl)
		clone, err := e.reg.Join(e.Context(), record.Machine{ID: "m1", Identity: "disk-2"}, "x", ttl)
		e.ok(err)
		e.scheduled("a.service", record.Launched)
		e.startAgent()
		select {
		case <-e.agent.Joined():
			t.Fatal("joined while another machine has the same ID")
		default:
		}
		e.ok(clone.Leave(e.Context()))
		<-e.agent.Joined()
		e.want("clone left", "a.service active launched")
	})
}

func TestOldAgentEndsWhenANewOneRegisters(t *testing.T) {
	withAgent(t, func(e *env) {
		earlier := e.ended
		stop := e.stop
		defer stop()
		e.startAgent()
		time.Sleep(ttl)
		select {
		case err := <-earlier:
			if !errors.Is(err, recordstore.ErrSuperseded) {
				t.Errorf("got %v, want ErrSuperseded", err)
			}
		default:
			t.Error("the old agent is still running")
		}
	})
}

// unreliableStore is a store with outages. An outage lasts from begin to end.
type unreliableStore struct {
	kv.Store
	mu      sync.Mutex
	down    bool
	watches []context.CancelFunc
	delay   atomic.Int64
}

// delayNextState lets the next write of a unit's state time out, and applies it later.
func (o *unreliableStore) delayNextState(d time.Duration) { o.delay.Store(int64(d)) }

func (o *unreliableStore) begin() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.down = true
	for _, cancel := range o.watches {
		cancel()
	}
}

func (o *unreliableStore) end() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.down = false
}

func (o *unreliableStore) err() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.down {
		return errors.New("registry is unreachable")
	}
	return nil
}

func (o *unreliableStore) Get(ctx context.Context, key string, opts kv.GetOptions) (kv.Event, error) {
	if err := o.err(); err != nil {
		return kv.Event{}, err
	}
	return o.Store.Get(ctx, key, opts)
}

func (o *unreliableStore) Set(ctx context.Context, key, value string, opts kv.SetOptions) (kv.Event, error) {
	if err := o.err(); err != nil {
		return kv.Event{}, err
	}
	if strings.Contains(key, "/states/") && o.delay.Load() > 0 {
		time.AfterFunc(time.Duration(o.delay.Swap(0)), func() { _, _ = o.Store.Set(context.WithoutCancel(ctx), key, value, opts) })
		return kv.Event{}, kv.ErrOutcomeUnknown
	}
	return o.Store.Set(ctx, key, value, opts)
}

func (o *unreliableStore) Create(ctx context.Context, key, value string, opts kv.CreateOptions) (kv.Event, error) {
	if err := o.err(); err != nil {
		return kv.Event{}, err
	}
	return o.Store.Create(ctx, key, value, opts)
}

func (o *unreliableStore) CompareAndSwap(ctx context.Context, key, value string, cond kv.Condition, opts kv.UpdateOptions) (kv.Event, error) {
	if err := o.err(); err != nil {
		return kv.Event{}, err
	}
	return o.Store.CompareAndSwap(ctx, key, value, cond, opts)
}

func (o *unreliableStore) Watch(ctx context.Context, key string, opts kv.WatchOptions) (*kv.Watch, error) {
	if err := o.err(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	o.mu.Lock()
	o.watches = append(o.watches, cancel)
	o.mu.Unlock()
	return o.Store.Watch(ctx, key, opts)
}

// faultyRunner notes the calls of a Runner in memory. It can refuse them, and delay a stop.
type faultyRunner struct {
	*unitmemory.Runner
	mu      sync.Mutex
	refused map[string]bool // key: for example "load a.service"
	stops   map[string]slowStop
	log     []string // all calls, for example "load a.service"
}

func newFaultyRunner() *faultyRunner {
	return &faultyRunner{Runner: unitmemory.New(), refused: map[string]bool{}, stops: map[string]slowStop{}}
}

func (r *faultyRunner) refuse(verb, name string, yes bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.refused[verb+" "+name] = yes
}

// slowStop describes a unit that stops slowly: the time between Unload and the
// end of the unit, and its Active state in this time.
type slowStop struct {
	time   time.Duration
	active string
}

func (r *faultyRunner) stopSlowly(name string, d time.Duration, active string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stops[name] = slowStop{d, active}
}

// change edits the state of a loaded unit.
func (r *faultyRunner) change(name string, edit func(*unit.State)) {
	states, _ := r.States(context.Background())
	s := states[slices.IndexFunc(states, func(s unit.State) bool { return s.Name == name })]
	edit(&s)
	if err := r.SetStates(s); err != nil {
		panic(err)
	}
}

// set changes the Active state of a unit, as if its process had exited.
func (r *faultyRunner) set(name, active string) {
	r.change(name, func(s *unit.State) { s.Active = active })
}

func (r *faultyRunner) active() map[string]string {
	states, _ := r.States(context.Background())
	m := make(map[string]string)
	for _, s := range states {
		m[s.Name] = s.Active
	}
	return m
}

// each calls the function f for all units. For a unit that refuse has marked,
// it returns an error instead.
func (r *faultyRunner) each(verb string, names []string, f func(name string) error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	var errs []error
	for _, name := range names {
		r.log = append(r.log, verb+" "+name)
		if r.refused[verb+" "+name] {
			errs = append(errs, &unit.RunError{Op: verb, Unit: name, Err: errors.New("refused")})
			continue
		}
		errs = append(errs, f(name))
	}
	return errors.Join(errs...)
}

func (r *faultyRunner) Load(ctx context.Context, units ...unit.Unit) (err error) {
	for _, u := range units {
		err = errors.Join(err, r.each("load", []string{u.Name}, func(string) error { return r.Runner.Load(ctx, u) }))
	}
	return err
}

func (r *faultyRunner) Unload(ctx context.Context, names ...string) error {
	return r.each("unload", names, func(name string) error {
		stop, slow := r.stops[name]
		if !slow {
			return r.Runner.Unload(ctx, name)
		}
		r.change(name, func(s *unit.State) {
			s.Active = stop.active
			s.Started = false
		})
		time.AfterFunc(stop.time, func() { _ = r.Runner.Unload(ctx, name) })
		return nil
	})
}

func (r *faultyRunner) Start(ctx context.Context, names ...string) error {
	return r.each("start", names, func(name string) error { return r.Runner.Start(ctx, name) })
}

func (r *faultyRunner) Stop(ctx context.Context, names ...string) error {
	return r.each("stop", names, func(name string) error { return r.Runner.Stop(ctx, name) })
}

// Simulates keeps the health checks and the files of secrets real.
func (*faultyRunner) Simulates() bool { return false }
