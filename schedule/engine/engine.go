package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/parts/engineparts"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/registry"
)

// version is the engine version of fleet 1.0. An engine does not lead in a cluster of a
// newer version, and takes the lease from an engine of an older version.
const version = 1

// DefaultInterval is the default of Config.Interval.
const DefaultInterval = 2 * time.Second

// leaseIntervals is the TTL of the lease in intervals.
const leaseIntervals = 5

// minInterval gives a lease of one second. Stores count a TTL in seconds.
const minInterval = time.Second / leaseIntervals

// Config configures an Engine.
type Config struct {
	// Registry stores the state of the cluster. Required.
	Registry *registry.Registry
	// MachineID is the ID of this machine. Required.
	MachineID string
	// Schedule holds the options of the scheduler. All engines of a cluster must use
	// the same value. The zero value is right for most clusters.
	Schedule schedule.Options
	// Interval is the time between two renewals of the lease, and the time before a
	// failed request to the store is retried. The lease expires after five intervals.
	// The minimum is 200 ms. Default DefaultInterval.
	Interval time.Duration
	// Journal supplies the log lines that are stored with a failed rollout. Default: no lines
	// are stored.
	Journal JournalSource
	// Host is opaque. Package parts sets it. Default: AutoUpdate=registry has no effect, and the trial of a rollout
	// looks only at units, and not at their sites.
	Host engineparts.Config
	// Logger logs changes of leadership and each scheduled unit. Default: no logging.
	Logger *slog.Logger
}

func (c *Config) records() *recordstore.Registry { return (*recordstore.Registry)(c.Registry) }

// Engine takes part in the election of a leader, and schedules units while it leads.
//
//	Run ── campaign ──> Lease ── lead ──┬─ renewLease: every interval
//	           ^                        ├─ leader.run: Cache.Changed ──> Plan ──> writes
//	           │                        ├─ history.followMachines: record their events
//	           │                        ├─ upkeep: choose standbys, delete old files, update images
//	           │                        ├─ releases.run and chronicle.run: carry out and record releases
//	           │                        └─ rollouts.run: replace unit files
//	           └────── lease lost ────────────┘
//
// All goroutines of lead have ended before the engine campaigns again.
type Engine struct {
	door

	cfg         Config
	log         *slog.Logger
	newInterval atomic.Int64 // see SetInterval; 0 before the first call
	started     atomic.Bool  // Run was called
	store       storeHealth
	counters    counters
	recorder    *recordstore.Recorder

	// The last leader and the last error that were logged, to avoid repeated log lines.
	// Owned by the goroutine of Run.
	loggedLeader, loggedName string // machine ID and name
	loggedError              string
}

type door = friend.Door[plumbing]

// plumbing has the methods that only the packages fleet and enginemetrics call.
type plumbing struct{ *Engine }

// New returns an engine. It does no I/O. If a field of cfg is invalid, the error names the
// field.
func New(cfg Config) (*Engine, error) {
	cfg.Interval = cmp.Or(cfg.Interval, DefaultInterval)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	switch {
	case cfg.Registry == nil:
		return nil, errors.New("engine config: Registry is missing")
	case cfg.MachineID == "":
		return nil, errors.New("engine config: MachineID is missing")
	case cfg.Interval < minInterval:
		return nil, fmt.Errorf("engine config: Interval %v is less than %v", cfg.Interval, minInterval)
	}
	if _, err := schedule.Compute(schedule.Cluster{}, cfg.Schedule); err != nil {
		return nil, fmt.Errorf("engine config: Schedule: %w", err)
	}
	cfg.Schedule.KeepExplanations = true // the engine logs only the first explanation of a unit
	e := &Engine{cfg: cfg, log: cfg.Logger, recorder: recordstore.NewRecorder(cfg.records(), cfg.Logger)}
	e.door = friend.NewDoor(plumbing{e})
	return e, nil
}

// SetInterval replaces Config.Interval, but not by less than its minimum. If the value changes, a leader
// releases its lease and campaigns again. No unit moves for that.
func (e plumbing) SetInterval(d time.Duration) { e.newInterval.Store(int64(max(d, minInterval))) }

func (e *Engine) interval() time.Duration {
	return cmp.Or(time.Duration(e.newInterval.Load()), e.cfg.Interval)
}

// term is one leadership of the engine.
type term struct {
	lease    *recordstore.Lease
	acquired time.Time     // when the TTL of the lease began
	interval time.Duration // from which that TTL is derived
}

// Run runs the engine until ctx ends, and then returns nil. Errors of the registry are
// logged and retried. A leader releases its lease before Run returns. A second call of Run
// fails.
func (e *Engine) Run(ctx context.Context) error {
	if e.started.Swap(true) {
		return errors.New("engine: Run called twice")
	}
	e.store.registration = e.registration
	e.store.start()
	var recording sync.WaitGroup
	recordCtx, stopRecording := context.WithCancel(context.WithoutCancel(ctx)) // ends after the leader's last event
	recording.Go(func() { e.recorder.Run(recordCtx) })
	defer recording.Wait()
	defer stopRecording()
	for {
		t := e.campaign(ctx)
		if t.lease == nil {
			return nil
		}
		e.lead(ctx, t)
	}
}

// campaign blocks until the engine has the lease. It returns the zero term when ctx ends.
func (e *Engine) campaign(ctx context.Context) term {
	for ctx.Err() == nil {
		start := time.Now()
		interval := e.interval()
		lease, err := e.acquireLease(ctx, leaseIntervals*interval)
		switch {
		case err == nil:
			e.loggedLeader, e.loggedName, e.loggedError = e.cfg.MachineID, e.cfg.records().MachineName(ctx, e.cfg.MachineID), ""
			e.counters.leadershipAcquired()
			e.log.Info("engine leadership acquired", "machine", e.loggedName)
			return term{lease, start, interval}
		case errors.Is(err, recordstore.ErrLeaseHeld):
			e.loggedError = ""
			if e.waitForNoLeader(ctx) {
				continue
			}
		case ctx.Err() == nil:
			if !errors.Is(err, recordstore.ErrNewerEngine) {
				e.store.recordFailure()
			}
			if e.loggedError != err.Error() {
				e.loggedError = err.Error()
				e.log.Warn("engine cannot acquire the lease, retrying", "err", err)
			}
		}
		_ = wait.Sleep(ctx, e.interval())
	}
	return term{}
}

func (e *Engine) registration() *recordstore.Registration {
	if e.cfg.Host.Registration == nil {
		return nil
	}
	return e.cfg.Host.Registration()
}

// waitForNoLeader waits until there is no leader, but at most for one TTL of the lease, so that the engine
// notices an outage of the store. If the watch fails earlier, it returns false, and the caller must wait
// before it retries.
func (e *Engine) waitForNoLeader(ctx context.Context) bool {
	limit := leaseIntervals * e.interval()
	if reg := e.registration(); reg != nil && reg.Lease().ID != 0 {
		limit = reloadInterval // Registration.Lapsed tells of an outage
	}
	watchCtx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := e.cfg.records().WaitForNoLeader(watchCtx)
	return err == nil || watchCtx.Err() != nil
}

// acquireLease tries once to acquire the lease. It reads the lease first, because a read is
// cheaper than a write that fails.
func (e *Engine) acquireLease(ctx context.Context, ttl time.Duration) (*recordstore.Lease, error) {
	me := recordstore.Leader{Machine: e.cfg.MachineID, Version: version}
	holder, err := e.cfg.records().Leader(ctx)
	if err != nil {
		return nil, err
	}
	if holder.Machine != "" && holder.Machine != me.Machine && holder.Version >= me.Version {
		if e.loggedLeader != holder.Machine {
			name := e.cfg.records().MachineName(ctx, holder.Machine)
			e.log.Info("engine leader is another machine", "machine", name, "before", e.loggedName)
			e.loggedLeader, e.loggedName = holder.Machine, name
		}
		return nil, recordstore.ErrLeaseHeld
	}
	if err := e.cfg.records().EnsureEngineVersion(ctx, version); err != nil {
		return nil, err
	}
	return e.cfg.records().AcquireLease(ctx, me, ttl)
}

// lead schedules units until ctx ends or the lease is lost. If ctx ends or the interval changes, it releases the
// lease.
func (e *Engine) lead(ctx context.Context, t term) {
	leadCtx, stop := context.WithCancelCause(ctx)
	renewed := make(chan error, 1)
	go func() {
		err := e.renewLease(leadCtx, t)
		stop(err)
		renewed <- err
	}()
	l := newLeader(e)
	var running sync.WaitGroup
	running.Go(func() { e.onDemand(leadCtx, "rollouts", l.rollouts.wake, l.rollouts.follow) })
	running.Go(func() { e.onDemand(leadCtx, "releases", l.releases.wake, l.releases.follow) })
	running.Go(func() { l.chronicle.run(leadCtx) })
	running.Go(func() { l.upkeep.run(leadCtx) })
	running.Go(func() { l.history.followMachines(leadCtx, e.interval()) })
	running.Go(func() { // the next renewal may not ask the store
		if e.cfg.Host.Registration != nil && e.cfg.records().WaitForNoLeader(leadCtx) == nil {
			stop(recordstore.ErrLeaseLost)
		}
	})
	l.run(leadCtx, t.lease.Wait)
	stop(nil)
	running.Wait()
	err := <-renewed
	if cause := context.Cause(leadCtx); errors.Is(cause, recordstore.ErrLeaseLost) {
		err = cause
	}
	e.counters.leadershipEnded(err != nil)
	if err != nil {
		e.log.Warn("engine leadership lost", "err", err)
		return
	}
	// ctx may have ended, so Release needs a new context. The registry adds a timeout to it.
	if err := t.lease.Release(context.WithoutCancel(ctx)); err != nil {
		e.log.Warn("engine cannot release the lease, it will expire", "after", leaseIntervals*t.interval, "err", err)
		return
	}
	e.log.Info("engine leadership released", "machine", e.loggedName)
}

// renewLease renews the lease until ctx ends or the interval changes, and then returns nil. It returns an error if
// the lease is lost. If renewals fail, it stops one interval before the lease expires,
// because the clocks of the machines can differ in speed.
func (e *Engine) renewLease(ctx context.Context, t term) error {
	next := wait.Beat(t.interval)
	valid := (leaseIntervals - 1) * t.interval
	deadline := t.acquired.Add(valid)
	for e.interval() == t.interval {
		select {
		case <-next:
			next = wait.Beat(t.interval)
		case <-ctx.Done():
			return nil
		}
		start := time.Now()
		renewCtx, cancel := context.WithDeadline(ctx, deadline)
		err := t.lease.Renew(renewCtx, e.registration())
		cancel()
		switch {
		case err == nil:
			deadline = start.Add(valid)
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, recordstore.ErrLeaseLost) || !time.Now().Before(deadline):
			e.store.recordFailure()
			return err
		default:
			e.store.recordFailure()
			e.log.Warn("engine cannot renew the lease, retrying", "err", err)
		}
	}
	return nil
}

// onDemand calls follow after each element of wake, and retries it after an error. It returns when ctx ends.
func (e *Engine) onDemand(ctx context.Context, what string, wake <-chan struct{}, follow func(context.Context) error) {
	pause := e.interval()
	for {
		select {
		case <-ctx.Done():
			return
		case <-wake:
		}
		for ctx.Err() == nil {
			err := follow(ctx)
			if err == nil {
				break
			}
			if ctx.Err() == nil {
				e.log.Warn(what+" cannot read the registry, retrying", "err", err)
			}
			_ = wait.Sleep(ctx, pause)
		}
	}
}
