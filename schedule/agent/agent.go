// Package agent runs the units of one machine. It reads their desired state
// from the registry, starts and stops them, and publishes their actual state in
// the registry.
//
//	a, err := agent.New(agent.Config{
//		Registry: reg,
//		Runner:   runner, // for example a process.Runner
//		Machine:  registry.Machine{ID: "m1"},
//	})
//	if err := a.Run(ctx); err != nil {
//		log.Print(err)
//	}
//
// The agent runs the units that the engine has scheduled to its machine, and the
// global units that the machine admits. If a unit fails to load, start or stop,
// the agent retries it after some seconds. Other units are not affected. A unit
// that went down with a dependency starts again when the dependency is back.
//
// # Stop an agent
//
//   - Cancel the context of [Agent.Run], or kill the program: the units keep
//     running. After the TTL the machine's registration expires, and the engine
//     starts the units on other machines. If a new agent starts before the TTL
//     has passed, it takes over the running units.
//   - Call [Agent.Shutdown]: it stops the units and removes the machine from the
//     registry. The engine starts the units on other machines immediately.
//   - Call [Agent.PreparePowerOff] if the host shuts down, and will boot again.
package agent

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/parts/agentparts"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// DefaultTTL is the default of Config.TTL.
const DefaultTTL = 30 * time.Second

// Config configures an Agent. Registry, Runner and Machine.ID are required.
type Config struct {
	Registry *registry.Registry
	// Runner must be used by this agent only: the agent unloads all units that
	// should not run on the machine.
	Runner unit.Runner
	// Machine describes the machine. Run registers it. A Runner that is a [unit.FactFinder] adds to its Facts.
	Machine record.Machine
	// TTL is the time after which the machine and the states of its units expire
	// in the registry if the agent does not renew them. Default: DefaultTTL.
	// Minimum: 1 s.
	TTL time.Duration
	// SecretsDir gets the secrets of the loaded units. The agent deletes all other files in it.
	// It should be below /run. The Runner must support LoadCredential=, as systemd does since
	// version 247. Default: units with Secrets= fail to load.
	SecretsDir string
	// Heal restarts a service that fails or stays unhealthy, and then asks the engine for another
	// machine. Default: the unit stays as systemd leaves it.
	Heal bool
	// Host is opaque. Package parts sets it. Default: units with Once=yes or Copies= fail to load, no volume moves to
	// this machine, and the agent starts nothing without the store.
	Host agentparts.Config
	// Logger logs each operation on a unit. Default: no logging.
	Logger *slog.Logger
}

func (c *Config) records() *recordstore.Registry { return (*recordstore.Registry)(c.Registry) }

// Agent runs the units of one machine. Its methods are safe for concurrent use.
//
// Run has these goroutines, which end with its context:
//
//	heartbeat ─── renew the registration ──────────────▶ registry
//	earlier ───── renew the lease of the last process ─▶ store
//	leases ────── renew the leases of units ───────────▶ registry, Fencer
//	reconciler ◀─ desired units ──────────────────────── registry
//	    │  ▲
//	    │  └───── states ─────────────────────────────── Runner
//	    ├──────── Load, Unload, Start, Stop ───────────▶ Runner
//	    ▼
//	publisher ─── states ──────────────────────────────▶ registry
type Agent struct {
	door

	containers unit.Containers // the Runner, or nil if it runs no containers

	cfg       Config
	publisher *publisher
	events    *recordstore.Recorder
	progress  progress
	powerOff  *powerOff
	saved     *stateFile
	leases    *leases
	earlier   *earlierLease
	ttl       *machineTTL
	unsteady  atomic.Pointer[time.Time]        // end of the condition KeepsGettingLost
	returned  chan struct{}                    // capacity 1; has an element if the machine may have been lost
	asked     chan struct{}                    // capacity 1; has an element if a caller has seen the conditions
	waiting   atomic.Pointer[[]record.Finding] // see WaitingAlone
	joined    chan struct{}                    // closed when registration is set
	done      chan struct{}                    // closed when Run has returned

	mu           sync.Mutex
	cancel       context.CancelFunc        // ends Run; nil before Run
	shutdown     bool                      // Shutdown was called
	registration *recordstore.Registration // nil until the machine is registered
}

type door = friend.Door[plumbing]

// plumbing has the methods that only the packages fleet and node call.
type plumbing struct{ *Agent }

// New returns an agent. Call Run to start it.
func New(cfg Config) (*Agent, error) {
	cfg.TTL = cmp.Or(cfg.TTL, DefaultTTL)
	switch {
	case cfg.Registry == nil:
		return nil, errors.New("agent config: Registry is missing")
	case cfg.Runner == nil:
		return nil, errors.New("agent config: Runner is missing")
	case cfg.Machine.ID == "":
		return nil, errors.New("agent config: Machine.ID is missing")
	case cfg.TTL < time.Second:
		return nil, fmt.Errorf("agent config: TTL %v is less than a second", cfg.TTL)
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	saved := &stateFile{registry: cfg.records(), path: cfg.Host.StateFile}
	if err := saved.read(); err != nil {
		cfg.Logger.Warn("ignoring the saved units", "file", cfg.Host.StateFile, "err", err)
	}
	if cfg.Host.Dial == nil {
		cfg.Host.Dial = (&net.Dialer{Timeout: checkTimeout}).DialContext
	}
	if cfg.Host.Fencer == nil {
		cfg.Host.Fencer, _ = cfg.Runner.(unit.Fencer)
	}
	containers, _ := cfg.Runner.(unit.Containers)
	ttl := newMachineTTL(cfg.TTL)
	a := &Agent{
		containers: containers,

		ttl:     ttl,
		earlier: newEarlierLease(cfg),
		leases: &leases{
			registry: cfg.records(), fencer: cfg.Host.Fencer, machine: cfg.Machine, log: cfg.Logger,
			wake: make(chan struct{}, 1), changed: make(chan struct{}, 1), byUnit: map[string]*lease{},
		},
		powerOff:  &powerOff{wake: make(chan struct{}, 1), stopped: make(chan struct{})},
		saved:     saved,
		cfg:       cfg,
		publisher: newPublisher(cfg.records(), cfg.Machine.ID, ttl, cfg.Logger),
		events:    recordstore.NewRecorder(cfg.records(), cfg.Logger),
		returned:  make(chan struct{}, 1),
		asked:     make(chan struct{}, 1),
		joined:    make(chan struct{}),
		done:      make(chan struct{}),
	}
	a.door = friend.NewDoor(plumbing{a})
	return a, nil
}

// Joined returns a channel that is closed when the machine is registered.
func (a *Agent) Joined() <-chan struct{} { return a.joined }

// Registration returns the registration of the machine, or nil before Joined.
func (a plumbing) Registration() *recordstore.Registration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.registration
}

// Run registers the machine and runs its units until ctx ends. Then it returns
// nil, and the units keep running. Run can be called once.
//
// While the registry is unreachable, the units keep running and Run retries. The
// only error during operation is [registry.ErrSuperseded]: another agent has
// registered the same machine.
func (a *Agent) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	a.mu.Lock()
	if a.cancel != nil || a.shutdown {
		a.mu.Unlock()
		return errors.New("agent: Run called twice or after Shutdown")
	}
	a.cancel = func() { cancel(nil) }
	a.mu.Unlock()
	defer close(a.done)

	var goroutines sync.WaitGroup
	defer goroutines.Wait()
	a.resumeLeases(ctx)
	goroutines.Go(func() { a.leases.run(ctx) })
	goroutines.Go(func() { a.earlier.keep(ctx, a.publisher.isCaughtUp) })

	machine := a.describe(ctx)
	stopAlone := a.startAlone(ctx)
	defer stopAlone()
	reg, err := a.join(ctx, machine)
	if err != nil {
		return nil // ctx has ended
	}
	goroutines.Go(func() {
		if err := a.heartbeat(ctx, reg); err != nil {
			cancel(err)
		}
	})
	goroutines.Go(func() { a.keepDescribing(ctx, reg, machine) })
	goroutines.Go(func() { a.events.Run(ctx) })
	goroutines.Go(func() { a.publisher.run(ctx, reg) })
	a.reconcile(ctx, machine, stopAlone)
	if err := context.Cause(ctx); errors.Is(err, recordstore.ErrSuperseded) {
		return err
	}
	return nil
}

// join registers the machine. It fails only if ctx ends.
func (a *Agent) join(ctx context.Context, m record.Machine) (reg *recordstore.Registration, err error) {
	incarnation := rand.Text()
	err = a.retry(ctx, "machine registration failed", func() error {
		hasReturned, err := a.cfg.records().HasSeen(ctx, m.ID)
		if hasReturned {
			wait.Notify(a.returned)
		}
		if err == nil {
			ttl := a.ttl.wanted()
			a.ttl.setRegistered(ttl)
			reg, err = a.cfg.records().Join(ctx, m, incarnation, ttl)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.registration = reg
	close(a.joined)
	a.cfg.Logger.Info("machine registered", "machine", a.cfg.Machine.ID)
	return reg, nil
}

// heartbeat renews the registration until ctx ends. It returns an error if
// another agent has registered the machine.
func (a *Agent) heartbeat(ctx context.Context, reg *recordstore.Registration) error {
	for delay, last := a.ttl.untilHeartbeat(), time.Now(); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-a.ttl.changing:
			delay = min(delay, a.ttl.untilHeartbeat())
			continue
		case <-time.After(delay):
		}
		lease := reg.Lease()
		switch err := reg.Heartbeat(ctx); {
		case err == nil:
			if reg.Lease() != lease {
				wait.Notify(a.publisher.changed)
			}
			if reg.Lease() != lease || time.Since(last) > a.ttl.registered() {
				wait.Notify(a.returned)
			}
			a.progress.heartbeat(delay)
			last = time.Now()
			delay = a.ttl.untilHeartbeat()
			if a.publisher.isCaughtUp() {
				a.earlier.save(reg.Lease().ID)
			}
		case errors.Is(err, recordstore.ErrSuperseded):
			return err
		default:
			a.cfg.Logger.Warn("heartbeat failed, retrying", "err", err)
			delay = a.ttl.retryDelay()
		}
	}
}

// describe returns the machine with the facts of the Runner and those of the Config, which take precedence.
func (a *Agent) describe(ctx context.Context) record.Machine {
	m, facts := a.cfg.Machine, a.cfg.Machine.Facts
	if a.cfg.Host.Facts != nil {
		facts = a.cfg.Host.Facts(ctx)
	}
	m.Facts, m.Moves, m.Conditions = map[string]string{}, true, a.conditions(ctx)
	m.Supplies = a.containers != nil
	if finder, ok := a.cfg.Runner.(unit.FactFinder); ok {
		found, err := finder.Facts(ctx)
		if err != nil && ctx.Err() == nil {
			a.cfg.Logger.Warn("failed to read the facts of the machine", "err", err)
		}
		maps.Copy(m.Facts, found)
	}
	if isSimulated(a.cfg.Runner) {
		addSimulatedFacts(m.Facts)
	}
	maps.Copy(m.Facts, facts)
	return m
}

// retry calls the function f until it succeeds. It returns an error only if ctx
// ends.
func (a *Agent) retry(ctx context.Context, failure string, f func() error) error {
	for {
		err := f()
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		a.cfg.Logger.Warn(failure+", retrying", "err", err)
		if err := wait.Sleep(ctx, a.ttl.retryDelay()); err != nil {
			return err
		}
	}
}

// Shutdown ends Run, stops and unloads all units, and removes their states and
// the machine from the registry. If a step fails, Shutdown continues with the
// next one and returns the error. Entries that remain in the registry expire
// after the TTL. Shutdown can also be called after Run has returned.
func (a *Agent) Shutdown(ctx context.Context) error {
	a.mu.Lock()
	a.shutdown = true
	cancel := a.cancel
	a.mu.Unlock()
	if cancel != nil {
		cancel()
		<-a.done
	}
	var renewals sync.WaitGroup // a slow stop must not be killed
	renewing, endRenewals := context.WithCancel(ctx)
	if friend.Of(a).Registration() != nil {
		renewals.Go(func() { a.leases.run(renewing) })
	}
	names, err := a.unloadAll(ctx)
	endRenewals()
	if renewals.Wait(); err == nil {
		a.leases.releaseAll(ctx)
	}
	err = errors.Join(err, os.RemoveAll(a.cfg.SecretsDir), a.saved.clear(), a.earlier.forget())
	reg := friend.Of(a).Registration()
	if reg == nil {
		return err
	}
	return errors.Join(err, a.publisher.removeAll(ctx, names), reg.Leave(ctx))
}

// unloadAll unloads all units, waits until they have stopped, and returns their
// names.
func (a *Agent) unloadAll(ctx context.Context) ([]string, error) {
	names, err := a.loadedUnits(ctx)
	if err != nil || len(names) == 0 {
		return nil, err
	}
	err = a.cfg.Runner.Unload(ctx, names...)
	failed := errorsByUnit(names, err)
	for {
		loaded, listErr := a.loadedUnits(ctx)
		loaded = slices.DeleteFunc(loaded, func(name string) bool { return failed[name] != nil })
		if len(loaded) == 0 {
			return names, errors.Join(err, listErr)
		}
		if wait.Sleep(ctx, 100*time.Millisecond) != nil {
			return names, fmt.Errorf("units have not stopped: %s: %w", strings.Join(loaded, " "), ctx.Err())
		}
	}
}

func (a *Agent) loadedUnits(ctx context.Context) ([]string, error) {
	states, err := a.cfg.Runner.States(ctx)
	if err != nil {
		return nil, fmt.Errorf("list units: %w", err)
	}
	names := make([]string, 0, len(states))
	for _, s := range states {
		names = append(names, s.Name)
	}
	return names, nil
}
