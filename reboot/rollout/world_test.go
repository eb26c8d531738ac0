package rollout_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/rollout"
)

// flaw is the way in which a version is bad.
type flaw string

const (
	panics  flaw = "panics"          // and falls back at once
	crashes flaw = "runs no agent"   // and falls back at the deadline
	offline flaw = "has no network"  // likewise
	sick    flaw = "is sick"         // likewise
	freezes flaw = "freezes"         // until the power is cut
	decays  flaw = "fails after 15m" // so it is blessed
)

// world is a cluster in fake time. Its machines run the real agent and the real reboot coordinator.
type world struct {
	*testing.T
	store    *memory.Store
	machines []*machine
	alone    bool

	mu       sync.Mutex // guards the rest, and the fields of the machines
	rand     *rand.Rand
	cutRate  float64           // chance of a power cut before and after each change of a disk or the store
	channels map[string]string // newest version; "" means that the server is down
	flaws    map[string]flaw
	tries    []string // such as "b:2", for each boot of an armed version
	slots    int
}

type machine struct {
	*world
	id       string
	rank     int
	settings rollout.Settings
	windows  string
	disk     rollout.Versions
	diskErr  error
	isOff    bool
	boots    int
	agent    *rollout.Agent
	cut      context.CancelFunc
}

// simulate runs a test with machines "a", "b" and so on, at version 1. The first one is the best canary.
func simulate(t *testing.T, n int, prepare, test func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t, store: memory.New(), rand: rand.New(rand.NewPCG(0, 0)), channels: map[string]string{"stable": "1"}, flaws: map[string]flaw{}, slots: 1}
		defer w.store.Close()
		for i := range n {
			w.machines = append(w.machines, &machine{
				world: w, id: string(rune('a' + i)), rank: min(i, 1), disk: rollout.Versions{Running: "1"}, settings: rollout.Settings{Server: "server"}, cut: func() {},
			})
		}
		if prepare != nil {
			prepare(w)
		}
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer func() { stop(); running.Wait(); time.Sleep(time.Hour) }()
		for _, m := range w.machines {
			running.Go(func() {
				for pause(ctx, 30*time.Second) {
					m.boot(ctx)
				}
			})
		}
		time.Sleep(10 * time.Minute)
		test(w)
	})
}

func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

func (w *world) locked(do func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	do()
}

// load is the boot loader.
func (m *machine) load() {
	switch d := m.disk; {
	case d.Trial || d.Next != "" && d.Next == d.Previous:
		m.disk = rollout.Versions{Running: d.Previous, Failed: d.Running}
	case d.Next != "":
		m.disk = rollout.Versions{Running: d.Next, Previous: d.Running, Trial: true}
		m.tries = append(m.tries, m.id+":"+d.Next)
	}
	m.boots++
}

// boot returns when the machine has gone down.
func (m *machine) boot(ctx context.Context) {
	ctx, cut := context.WithCancel(ctx)
	defer cut()
	f, began := panics, time.Now()
	m.locked(func() {
		if !m.isOff {
			m.load()
			m.cut, f = cut, m.flaws[m.disk.Running]
		}
	})
	if f == panics {
		return
	}
	defer time.AfterFunc(10*time.Minute, func() {
		m.locked(func() {
			if m.disk.Trial && f != freezes {
				cut()
			}
		})
	}).Stop()
	if f == crashes || f == freezes {
		<-ctx.Done()
		return
	}
	l := &life{machine: m, Store: m.store, power: ctx, isOffline: f == offline}
	if m.alone {
		own := memory.New()
		defer own.Close()
		l.Store = own
	}
	log := slog.New(slog.NewTextHandler(m.Output(), nil)).With("on", m.id)
	agent := must(rollout.NewAgent(rollout.Config{
		Store: l, Alone: m.alone, ID: m.id, Image: l, Logger: log,
		Settings: func() (s rollout.Settings, _ error) { m.locked(func() { s = m.settings }); return s, nil },
		Rank:     func(context.Context) (int, error) { return m.rank, nil },
		Remember: func(context.Context) error {
			if time.Since(began) < time.Minute {
				return errors.New("the daemon has not started yet")
			}
			return nil
		},
		Healthy: func(context.Context) error {
			if f == sick || f == decays && time.Since(began) > 15*time.Minute {
				return errors.New("web.service has failed")
			}
			return nil
		},
	}))
	cfg := reboot.CoordinatorConfig{
		Semaphore: must(reboot.NewSemaphore(reboot.SemaphoreConfig{Store: l})), Source: agent, Rebooter: l, Holder: m.id,
		Drain:     func(ctx context.Context) error { pause(ctx, 20*time.Second); return ctx.Err() },
		Withdrawn: func(context.Context) bool { s, _ := agent.Status(); return s.State != rollout.StateArmed },
	}
	var coordinating sync.WaitGroup
	m.locked(func() {
		if m.agent, cfg.Windows = agent, must(reboot.ParseWindows(m.windows, time.UTC)); !m.settings.Manual {
			coordinating.Go(func() { _ = must(reboot.NewCoordinator(cfg)).Run(ctx) })
		}
	})
	agent.Run(ctx)
	coordinating.Wait()
}

// life is the disk and the network of a machine during one boot.
type life struct {
	*machine
	kv.Store
	power     context.Context
	isOffline bool
}

// step makes a change, unless the power fails first. It may also fail right afterwards.
func (l *life) step(rate float64, change func()) error {
	gamble := func() error {
		if l.power.Err() == nil && l.rand.Float64() < rate*l.cutRate {
			l.cut()
		}
		return l.power.Err()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if gamble() == nil {
		change()
	}
	return gamble()
}

func (l *life) request(key string, rate float64, send func() (kv.Event, error)) (ev kv.Event, err error) {
	if l.isOffline {
		return ev, errors.New("network is unreachable")
	}
	if strings.Contains(key, "/machines/") { // there are many signs of life
		rate /= 30
	}
	lost := l.step(rate, func() { ev, err = send() })
	return ev, cmp.Or(lost, err)
}

func (l *life) Get(ctx context.Context, key string, o kv.GetOptions) (kv.Event, error) {
	return l.request(key, 0, func() (kv.Event, error) { return l.Store.Get(ctx, key, o) })
}

func (l *life) Create(ctx context.Context, key, value string, o kv.CreateOptions) (kv.Event, error) {
	return l.request(key, 1, func() (kv.Event, error) { return l.Store.Create(ctx, key, value, o) })
}

func (l *life) Delete(ctx context.Context, key string, o kv.DeleteOptions) (kv.Event, error) {
	return l.request(key, 1, func() (kv.Event, error) { return l.Store.Delete(ctx, key, o) })
}

func (l *life) CompareAndSwap(ctx context.Context, key, value string, c kv.Condition, o kv.UpdateOptions) (kv.Event, error) {
	return l.request(key, 1, func() (kv.Event, error) { return l.Store.CompareAndSwap(ctx, key, value, c, o) })
}

func (l *life) Reboot(context.Context) error { return l.step(0, func() { l.cut() }) }

func (l *life) Versions(context.Context) (v rollout.Versions, err error) {
	err = l.step(0, func() { v = l.disk })
	return v, err
}

func (l *life) Available(_ context.Context, url string) (version string, _ int64, err error) {
	if l.locked(func() { version = l.channels[path.Base(url)] }); version == "" {
		err = errors.New("connection refused")
	}
	return version, 100, err
}

func (l *life) Stage(ctx context.Context, _, version string, progress func(float64)) (err error) {
	lost := l.step(1, func() {
		if err = l.diskErr; l.disk.Trial || version <= l.disk.Running {
			l.Errorf("%s stages %s with %+v", l.id, version, l.disk)
		}
		l.disk = rollout.Versions{Running: l.disk.Running}
	})
	if progress(0.5); lost != nil || err != nil || !pause(ctx, 2*time.Minute) {
		return cmp.Or(lost, err, ctx.Err())
	}
	return l.step(1, func() { l.arm(version) })
}

func (l *life) arm(version string) {
	l.disk.Next = version
	atRisk := slices.DeleteFunc(slices.Clone(l.machines), func(m *machine) bool { return m.disk.Next == "" && !m.disk.Trial })
	if len(atRisk) > l.slots {
		l.Errorf("%s arms %s: %d machines are armed or on trial", l.id, version, len(atRisk))
	}
}

func (l *life) Reject(context.Context) error { return l.step(1, func() { l.arm(l.disk.Previous) }) }
func (l *life) Disarm(context.Context) error {
	return l.step(1, func() { l.disk.Next, l.disk.Failed = "", "" })
}
func (l *life) Bless(context.Context) error { return l.step(1, func() { l.disk.Trial = false }) }

func (w *world) publish(version string, f flaw) {
	w.locked(func() { w.channels["stable"], w.flaws[version] = version, f })
	if !w.alone {
		check(rollout.RequestCheck(w.Context(), w.store, "stable"))
	}
}

// summary has the phase, what each machine runs and does, the halt, and the tries.
func (w *world) summary() string {
	synctest.Wait() // an agent writes to the store first, and shows its status afterwards
	c := must(rollout.Read(w.Context(), w.store, nil))
	all := []string{string(c.Phase("stable"))}
	for _, m := range c.Machines {
		all = append(all, strings.TrimSpace(fmt.Sprint(m.ID, " ", m.Running, " ", c.Describe(m), " ", m.Err)))
	}
	if h := must(reboot.Halted(w.Context(), w.store)); h != nil {
		all = append(all, h.String())
	}
	w.locked(func() { all = append(all, fmt.Sprint(w.tries)) })
	return strings.Join(all, "; ")
}

// await returns the time until the summary matches.
func (w *world) await(want string) time.Duration {
	w.Helper()
	began, pattern := time.Now(), regexp.MustCompile(want)
	for ; !pattern.MatchString(w.summary()); time.Sleep(10 * time.Second) {
		if time.Since(began) > 30*time.Hour {
			w.Fatalf("got  %s\nwant %s", w.summary(), want)
		}
	}
	return time.Since(began)
}

// settle is like await, and also checks that nothing happens afterwards.
func (w *world) settle(want string) {
	w.Helper()
	w.await(want)
	time.Sleep(2 * time.Hour)
	if got := w.summary(); !regexp.MustCompile(want).MatchString(got) {
		w.Fatalf("after two hours, got %s\nwant %s", got, want)
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func (m *machine) current() (a *rollout.Agent) {
	m.locked(func() { a = m.agent })
	return a
}
