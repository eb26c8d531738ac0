package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/host/oschannel"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/reboot"
)

// Image is the operating system on the disk of this machine. Package reboot/host has one. Each method must
// leave a disk that boots, whenever the power fails.
type Image interface {
	// Versions reads the disk.
	Versions(ctx context.Context) (Versions, error)
	// Available returns the newest version at the URL of a channel, and the size of its download or 0.
	Available(ctx context.Context, url string) (version string, size int64, err error)
	// Stage replaces the other version on the disk, and arms the new one for one try. Progress goes from 0 to 1.
	Stage(ctx context.Context, url, version string, progress func(float64)) error
	// Reject arms Versions.Previous.
	Reject(ctx context.Context) error
	// Disarm undoes Stage and Reject, and deletes Versions.Failed.
	Disarm(ctx context.Context) error
	// Bless ends the trial of the running version.
	Bless(ctx context.Context) error
}

// Settings are the choices of the machine's owner.
type Settings struct {
	// Server is the URL of the folder that has the channels. Default: no updates.
	Server string
	// Channel is "stable" by default.
	Channel string
	// Soak is how long the canary must stay healthy after its trial. Negative: none. Default: 30 minutes.
	Soak time.Duration
	// RebootGroup selects the semaphore whose slots limit the number of admitted machines.
	RebootGroup string
	// Manual is true if only a person reboots this machine. It then goes last.
	Manual bool
}

// Config configures an Agent. Store, ID, Image, Settings and Healthy are required.
type Config struct {
	Store kv.Store
	// Alone is for a machine in no cluster, whose Store is empty at each start.
	Alone bool
	// ID is the name of this machine, the same as in the reboot semaphore.
	ID    string
	Image Image
	// PreviousLevel is the kv.MaxLevel of the earlier version on the disk, in case that version has not
	// run with this Store. Default: unknown.
	PreviousLevel int
	// Settings is called at each step. After an error, the agent begins no update.
	Settings func() (Settings, error)
	// Healthy returns nil if the machine works. The agent adds a write to the store.
	Healthy func(context.Context) error
	// Remember saves what works now, for Healthy after the reboot. The agent calls it before it arms a
	// version, and then each minute. Default: nothing.
	Remember func(context.Context) error
	// Rank goes from 0 for the best canary to 5. Default: 0.
	Rank func(context.Context) (int, error)
	// Exists reports whether a machine still belongs to the cluster. Default: all do.
	Exists func(id string) bool
	// Logger receives events and errors. Default: no logging.
	Logger *slog.Logger
}

const (
	firstCheck    = 7 * time.Minute // as in update_engine
	checkInterval = 45 * time.Minute
	retryInterval = 5 * time.Minute
	busyInterval  = 5 * time.Second
	beatInterval  = time.Minute
	// silence is longer than a failed trial with both of its boots.
	silence     = 20 * time.Minute
	rankDelay   = 10 * time.Second
	manualDelay = 2 * time.Minute
)

// Agent updates one machine. Its methods are safe for concurrent use. The goroutine of Run makes all
// decisions. A second one follows the store and wakes it, and a third one downloads.
type Agent struct {
	cfg    Config
	wake   chan struct{} // capacity 1
	resets chan chan error

	mu        sync.Mutex
	status    Status        // guarded by mu
	changed   chan struct{} // guarded by mu; closed and replaced with each new status
	requested bool          // guarded by mu; a call of Check is not answered yet

	// Owned by the goroutine of Run.
	self     Machine
	settings Settings
	loaded   bool // self has the fields that were stored before this start
	stale    bool // the disk may differ from self.Versions
	job      *download
	health   health
	size     int64
	hint     string // the newest version that another machine has seen
	signs    map[string]sign
	queued   sign
	delay    time.Duration

	started, checked, nextCheck, restUntil, lastBeat, remembered time.Time
	settingsErr, checkErr, diskErr                               error
}

// sign is the time at which the agent first saw a key with an index.
type sign struct {
	index uint64
	since time.Time
}

type download struct {
	cancel context.CancelFunc
	done   chan error // capacity 1
	goal   Goal
}

// NewAgent returns an Agent. It does nothing until Run is called.
func NewAgent(cfg Config) (*Agent, error) {
	if cfg.Store == nil || cfg.Image == nil || cfg.Settings == nil || cfg.Healthy == nil {
		return nil, errors.New("rollout agent: Store, Image, Settings or Healthy is missing")
	}
	if key := kv.Join(machinesDir, cfg.ID); kv.Base(key) != cfg.ID || kv.Hidden(key) {
		return nil, fmt.Errorf("rollout agent: invalid ID %q", cfg.ID)
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	return &Agent{
		cfg: cfg, wake: make(chan struct{}, 1), resets: make(chan chan error), changed: make(chan struct{}),
		status: Status{State: StateIdle}, self: Machine{ID: cfg.ID}, stale: true,
	}, nil
}

// Run works until ctx ends. It retries after all errors, and shows them in the Status. Call it once.
func (a *Agent) Run(ctx context.Context) {
	var following sync.WaitGroup
	defer following.Wait()
	defer func() { _ = a.stopDownload() }() // the disk holds the result
	following.Go(func() {
		for _, err := range kv.Follow(ctx, a.cfg.Store, root) {
			if err == nil {
				wait.Notify(a.wake)
			}
		}
	})
	a.started, a.nextCheck = time.Now(), time.Now().Add(firstCheck)
	for logged := ""; ctx.Err() == nil; {
		pause, err := a.step(ctx)
		if isConflict(err) {
			continue
		}
		if err != nil && ctx.Err() == nil {
			if pause = busyInterval; err.Error() != logged {
				a.cfg.Logger.Warn("update step failed, retrying", "err", err)
			}
			logged = err.Error()
			a.health.interrupt()
			a.signs = nil // without the store, all machines are silent
			a.showFailure(err)
		}
		select {
		case <-ctx.Done():
		case <-a.wake:
		case <-time.After(pause):
		case reply := <-a.resets:
			reply <- a.reset(ctx)
		}
	}
}

// step reads the machine and the store, and makes at most one change. It returns the time until the next step.
func (a *Agent) step(ctx context.Context) (time.Duration, error) {
	// A record that was read long ago must not end a later halt.
	limited, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	a.readMachine(limited)
	c, err := Read(limited, a.cfg.Store, a.cfg.Exists)
	if err != nil {
		return 0, err
	}
	if wrote, err := a.publish(limited, c); wrote || err != nil {
		return 0, err
	}
	if a.stale {
		return 0, a.diskErr
	}
	v, err := a.look(limited, c)
	if err != nil {
		return 0, err
	}
	if a.isCheckDue(v) {
		a.check(limited, v)
		return 0, nil
	}
	if a.judge(limited, &v) {
		return 0, nil
	}
	r, act := next(v)
	if act != queue && act != disarm {
		a.queued = sign{}
	}
	a.show(v, act)
	switch act {
	case halt:
		return 0, a.halt(limited, c, r)
	case write:
		return 0, swap(limited, a.cfg.Store, c, kv.Join(channelsDir, a.self.Channel), r)
	case resume:
		a.cfg.Logger.Info("ending the halt", "for", r.Goal(a.self))
		return 0, reboot.Resume(limited, a.cfg.Store)
	case disarm:
		return 0, a.disarm(limited)
	case arm:
		a.arm(ctx, r.Target)
	case queue:
		return time.Second, a.queue(limited, c)
	}
	if a.self.Trial || v.admits(a.cfg.ID) {
		return busyInterval, nil
	}
	return beatInterval, nil
}

func (a *Agent) readMachine(ctx context.Context) {
	s, err := a.cfg.Settings()
	s.Channel, s.Soak = cmp.Or(s.Channel, "stable"), max(0, cmp.Or(s.Soak, 30*time.Minute))
	if a.settingsErr = cmp.Or(err, oschannel.CheckChannel(s.Channel)); a.settingsErr == nil {
		if a.loaded && s.url() != a.settings.url() {
			a.self.Available, a.nextCheck = "", time.Now()
		}
		a.settings = s
	}
	if a.job != nil && len(a.job.done) > 0 {
		job := a.job
		a.afterArming(job.goal, a.stopDownload())
	}
	if a.stale {
		versions, err := a.cfg.Image.Versions(ctx)
		if a.stale = err != nil; a.stale {
			a.diskErr = fmt.Errorf("read the versions on the disk: %w", err)
		} else {
			a.self.Versions = versions
		}
	}
}

func (s Settings) url() string { return s.Server + "/" + s.Channel }

// publish completes a.self, and stores it if it has changed.
func (a *Agent) publish(ctx context.Context, c Cluster) (wrote bool, err error) {
	m := &a.self
	stored, _ := c.Machine(m.ID)
	r := c.Rollouts[stored.Channel]
	if !a.loaded {
		versions := m.Versions
		*m = stored
		if m.ID, a.loaded = a.cfg.ID, !a.stale; a.loaded {
			if m.Versions = versions; stored.Running == m.Previous && m.Previous != "" {
				m.PreviousLevel = stored.Level
			}
			m.PreviousLevel = cmp.Or(m.PreviousLevel, a.cfg.PreviousLevel)
			m.Level, m.Available = kv.MaxLevel, cmp.Or(m.Available, m.Next)
			if r.isSoaking(*m) {
				m.Starts++
			}
			if stored.Err != "" { // the error must not seem to be over
				a.checkErr, a.nextCheck = errors.New(stored.Err), time.Now()
			}
		}
	}
	if !r.admits(m.ID) { // an admitted machine first leaves its old channel
		if channel := cmp.Or(a.settings.Channel, m.Channel, "stable"); channel != m.Channel {
			if m.Channel != "" {
				m.Available, a.nextCheck = "", time.Now()
			}
			m.Channel = channel
		}
		if m.Starts = 0; !m.Trial {
			m.Doubt = ""
		}
	}
	if since := time.Since(a.lastBeat); m.Trial && since >= busyInterval || r.admits(m.ID) && since >= beatInterval {
		m.Beats, a.lastBeat = m.Beats+1, time.Now()
	}
	if m.NoServer, m.Manual = a.settings.Server == "" && a.settingsErr == nil, a.settings.Manual; m.NoServer {
		m.Available, a.checkErr = "", nil
	}
	if !a.stale && !m.Trial && m.Next == "" && r.Goal(*m) == (Goal{}) { // the disk has nothing left to do
		a.diskErr = nil
	}
	if m.Err = ""; a.failure() != nil {
		m.Err = brief(a.failure())
	}
	if m.Built = m.Built.UTC(); *m == stored {
		return false, nil
	}
	if a.cfg.Exists != nil && !a.cfg.Exists(m.ID) {
		return false, errors.New("this machine has left the cluster")
	}
	return true, swap(ctx, a.cfg.Store, c, kv.Join(machinesDir, m.ID), *m)
}

func (a *Agent) failure() error { return cmp.Or(a.settingsErr, a.checkErr, a.diskErr) }

// look reads the halt after the record. So a record with a failure and no halt was resumed.
func (a *Agent) look(ctx context.Context, c Cluster) (v view, err error) {
	v = view{
		Rollout: c.Rollouts[a.self.Channel], self: a.self, machines: c.machinesOf(a.self.Channel), alone: a.cfg.Alone, staging: a.job != nil,
		resting: a.settingsErr != nil || a.settings.Channel != a.self.Channel || time.Now().Before(a.restUntil),
	}
	if !a.cfg.Alone {
		v.delay = time.Nanosecond // until queue has asked for the rank
	}
	if !a.queued.since.IsZero() && a.queued.index == c.stored[kv.Join(channelsDir, a.self.Channel)].ModifiedIndex {
		v.waited, v.delay = time.Since(a.queued.since), a.delay
	} else {
		a.queued = sign{}
	}
	signs := map[string]sign{}
	for _, id := range v.Admitted {
		s := sign{c.stored[kv.Join(machinesDir, id)].ModifiedIndex, time.Now()}
		if old, ok := a.signs[id]; ok && old.index == s.index {
			s = old
		}
		if signs[id] = s; time.Since(s.since) >= silence {
			v.silent = id
		}
	}
	a.signs = signs
	if v.halt, err = reboot.Halted(ctx, a.cfg.Store); err != nil {
		return v, err
	}
	semaphore, err := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: a.cfg.Store, Group: a.settings.RebootGroup})
	if err != nil {
		return v, err
	}
	state, err := semaphore.Status(ctx)
	v.slots = max(1, state.Max)
	return v, err
}

// queue begins the delay of this machine.
func (a *Agent) queue(ctx context.Context, c Cluster) (err error) {
	if !a.queued.since.IsZero() {
		return nil
	}
	rank, r := 0, c.Rollouts[a.self.Channel]
	if goal := r.Goal(a.self); a.cfg.Rank != nil && !goal.Back && (!r.Soaked || goal != r.Target) {
		if rank, err = a.cfg.Rank(ctx); err != nil {
			return err
		}
	}
	if a.delay = time.Duration(rank) * rankDelay; a.self.Manual {
		a.delay += manualDelay
	}
	a.queued = sign{c.stored[kv.Join(channelsDir, a.self.Channel)].ModifiedIndex, time.Now()}
	return nil
}

// isCheckDue is also true if another machine has found a newer version, so that the best canary knows it, too.
func (a *Agent) isCheckDue(v view) bool {
	if a.self.Trial {
		return false
	}
	for _, m := range v.machines {
		if oschannel.Compare(m.Available, a.hint) > 0 {
			if a.hint = m.Available; oschannel.Compare(a.hint, a.self.Available) > 0 {
				a.nextCheck = time.Now()
			}
		}
	}
	if a.takeRequest() || v.Checks != a.self.Checks {
		a.nextCheck, a.restUntil, a.diskErr = time.Now(), time.Time{}, nil
	}
	return !time.Now().Before(a.nextCheck)
}

func (a *Agent) check(ctx context.Context, v view) {
	a.self.Checks, a.nextCheck, a.stale = v.Checks, time.Now().Add(checkInterval), a.job == nil
	if a.settings.Server == "" || a.settingsErr != nil {
		return
	}
	a.showCheck()
	version, size, err := a.cfg.Image.Available(ctx, a.settings.url())
	if a.checked, a.checkErr = time.Now(), nil; err != nil {
		a.checkErr, a.nextCheck = fmt.Errorf("check for an update: %w", err), time.Now().Add(retryInterval)
		a.cfg.Logger.Warn("update check failed", "err", err)
		return
	}
	a.self.Available, a.size = version, size
}

func (a *Agent) arm(ctx context.Context, goal Goal) {
	hasBegun := a.job != nil || a.self.Next != ""
	limited, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if a.cfg.Remember != nil && (!hasBegun || time.Since(a.remembered) >= beatInterval) {
		a.remembered = time.Now()
		if err := a.cfg.Remember(limited); err != nil && !hasBegun { // later, the last result stays valid
			if time.Since(a.started) >= retryInterval { // after a boot, the machine needs time to answer
				a.afterArming(goal, fmt.Errorf("record what works now: %w", err))
			}
			return
		}
	}
	switch {
	case hasBegun:
	case goal.Back:
		a.afterArming(goal, a.cfg.Image.Reject(limited))
	default:
		a.cfg.Logger.Info("downloading", "version", goal.Version)
		job, url := &download{done: make(chan error, 1), goal: goal}, a.settings.url()
		ctx, job.cancel = context.WithCancel(ctx)
		a.job, a.self.Previous = job, ""
		go func() {
			job.done <- a.cfg.Image.Stage(ctx, url, goal.Version, a.showProgress)
			wait.Notify(a.wake)
		}()
	}
}

// afterArming lets other machines go first after an error.
func (a *Agent) afterArming(goal Goal, err error) {
	defer wait.Notify(a.wake)
	if a.stale, a.diskErr, a.self.Unfit = true, nil, ""; err == nil {
		a.cfg.Logger.Info("ready for the reboot", "version", goal.Version, "back", goal.Back)
		return
	}
	a.diskErr, a.self.Unfit = fmt.Errorf("%s: %w", goal, err), goal.Version
	a.restUntil = time.Now().Add(retryInterval)
	a.nextCheck = a.restUntil
	a.cfg.Logger.Error("update failed, retrying", "err", a.diskErr, "in", retryInterval)
}

// stopDownload ends the download, and returns its result.
func (a *Agent) stopDownload() error {
	job := a.job
	if job == nil {
		return nil
	}
	a.job, a.stale = nil, true
	job.cancel()
	return <-job.done
}

func (a *Agent) disarm(ctx context.Context) error {
	_ = a.stopDownload() // Disarm removes its result
	a.cfg.Logger.Info("disarming")
	a.stale = true
	if err := a.cfg.Image.Disarm(ctx); err != nil {
		a.diskErr = fmt.Errorf("disarm: %w", err)
		return a.diskErr
	}
	return nil
}

func (a *Agent) reset(ctx context.Context) error {
	if a.self.Trial {
		return ErrTrial
	}
	// In a cluster, a failed version is the evidence for the halt.
	if a.cfg.Alone || a.self.Failed == "" {
		if err := a.disarm(ctx); err != nil {
			return err
		}
	}
	a.self.Available, a.checkErr, a.diskErr = "", nil, nil
	a.update(func(s *Status) { *s = Status{State: StateIdle, Checked: s.Checked} })
	return nil
}

func (a *Agent) halt(ctx context.Context, c Cluster, r Rollout) error {
	h := reboot.Halt{Holder: r.Failure.Machine, Reason: r.Target.haltPrefix() + r.Failure.Reason, Time: time.Now().UTC()}
	a.cfg.Logger.Error("halting all reboots", "machine", h.Holder, "reason", h.Reason)
	if err := reboot.HaltAll(ctx, a.cfg.Store, h); err != nil {
		return err
	}
	return swap(ctx, a.cfg.Store, c, kv.Join(channelsDir, a.self.Channel), r)
}
