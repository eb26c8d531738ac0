//go:build linux

package node_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/internal/testing/sweep"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/memory"
)

// farCluster has the machines a, b, c, ... on a network with delay, loss and stalls. Its units outlive their node,
// as those of systemd do.
type farCluster struct {
	t       testing.TB
	configs []node.Config
	nodes   []*node.Node

	mu     sync.Mutex
	starts []string // "UNIT on MACHINE", and "UNIT fenced on MACHINE"; guarded by mu

	deadlines map[string]time.Time // by unit; guarded by mu
	closest   time.Duration        // least time that was left at a renewal; guarded by mu
}

func newFarCluster(t testing.TB, machines int, adjust ...func(*node.Config)) *farCluster {
	c := &farCluster{t: t, deadlines: map[string]time.Time{}, closest: time.Hour}
	for i := range machines {
		cfg := config(t, string(rune('a'+i)))
		cfg.Runner = &guardedRunner{Runner: memory.New(), cluster: c, machine: cfg.Self.Name, guards: map[string]*time.Timer{}, fenced: map[string]bool{}}
		cfg.Logger = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})).With("on", cfg.Self.Name)
		for _, f := range adjust {
			f(&cfg)
		}
		var sponsor *node.Node
		if i > 0 {
			sponsor = c.nodes[0]
		}
		c.configs = append(c.configs, cfg)
		c.nodes = append(c.nodes, start(c.on(i), cfg, sponsor))
	}
	return c
}

func (c *farCluster) on(i int) testing.TB { return memnet.On(c.t, c.configs[i].Self.Addr) }

func (c *farCluster) stall(i int, d time.Duration) {
	memnet.NetworkOf(c.t).Stall(c.configs[i].Self.Addr, d)
}

// deploy runs the given number of plain units for each machine, and one with AtMostOnce=.
func (c *farCluster) deploy(perMachine int) {
	files := fstest.MapFS{}
	for i := range (perMachine + 1) * len(c.nodes) {
		name, text := fmt.Sprintf("web%d.service", i), "[Service]\nExecStart=/bin/sleep 600\n"
		if i < len(c.nodes) {
			name, text = fmt.Sprintf("db%d.service", i), text+"[X-Fleet]\nAtMostOnce=yes\nConflicts=db*\n"
		}
		files[name] = &fstest.MapFile{Data: []byte(text)}
	}
	ctx, fleet := limited(c.t), c.nodes[0].Fleet()
	plan := must(deploy.NewPlan(ctx, fleet, must(deploy.Read(files)), deploy.PlanOptions{}))
	check(plan.Apply(ctx, fleet, deploy.WaitOptions{Grace: time.Millisecond}))
	time.Sleep(10 * time.Second)
	c.takeStarts()
}

func (c *farCluster) note(event string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.starts = append(c.starts, event)
}

func (c *farCluster) noteRenewal(name string, deadline time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if last, ok := c.deadlines[name]; ok {
		c.closest = min(c.closest, time.Until(last))
	}
	c.deadlines[name] = deadline
}

func (c *farCluster) takeStarts() (all []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	all, c.starts = c.starts, nil
	return all
}

// awaitGreen returns the first status without a problem.
func (c *farCluster) awaitGreen(i int) (s node.Status) {
	c.t.Helper()
	ctx := limited(c.on(i))
	err := wait.Until(ctx, func() (err error) {
		if s, err = c.nodes[i].Status(ctx); len(s.Problems) > 0 {
			err = errors.New(s.Problems[0].Message())
		}
		return err
	})
	if err != nil {
		c.t.Fatal(err)
	}
	return s
}

// wantCalm runs a callback. No unit may start meanwhile, and no machine and no state may leave the store.
func (c *farCluster) wantCalm(event string, during func()) {
	c.t.Helper()
	ctx := c.t.Context()
	begin := must(c.nodes[0].Store().Get(ctx, recordstore.DefaultPrefix, kv.GetOptions{})).Index
	during()
	c.awaitGreen(0)
	if starts := c.takeStarts(); starts != nil {
		c.t.Errorf("%s: got %q, want no start", event, starts)
	}
	store := c.nodes[0].Store()
	end := must(store.Set(ctx, recordstore.DefaultPrefix+"end", "", kv.SetOptions{})).Node.ModifiedIndex
	for ev, err := range must(store.Watch(ctx, recordstore.DefaultPrefix, kv.WatchOptions{Recursive: true, From: begin + 1})).Events {
		if check(err); ev.Node.ModifiedIndex >= end {
			break
		}
		isVital := strings.Contains(ev.Node.Key, "/states/") || strings.HasSuffix(ev.Node.Key, "/object")
		if isVital && ev.Action != kv.ActionSet && ev.Action != kv.ActionCompareAndSwap {
			c.t.Errorf("%s: got the action %s for %s, want it to stay", event, ev.Action, ev.Node.Key)
		}
	}
}

// guardedRunner notes each start, and stops a unit at the deadline of its lease.
type guardedRunner struct {
	*memory.Runner
	cluster *farCluster
	machine string

	mu     sync.Mutex
	guards map[string]*time.Timer
	fenced map[string]bool
}

func (r *guardedRunner) Simulates() bool     { return false }
func (r *guardedRunner) Guard(string) string { return "guard.target" }

func (r *guardedRunner) Start(ctx context.Context, names ...string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range names {
		r.cluster.note(name + " on " + r.machine)
		delete(r.fenced, name)
	}
	return r.Runner.Start(ctx, names...)
}

func (r *guardedRunner) Permit(ctx context.Context, name string, d time.Duration, renew func(context.Context) error) error {
	deadline := time.Now().Add(d)
	if err := renew(ctx); err != nil {
		return err
	}
	r.cluster.noteRenewal(name, deadline)
	r.setDeadline(name, deadline)
	return nil
}

func (r *guardedRunner) Forbid(name string) error {
	r.setDeadline(name, time.Now())
	return nil
}

func (r *guardedRunner) setDeadline(name string, deadline time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if old := r.guards[name]; old != nil {
		old.Stop()
	}
	r.guards[name] = time.AfterFunc(time.Until(deadline), func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if slices.Contains(r.Running(), name) {
			r.cluster.note(name + " fenced on " + r.machine)
			r.fenced[name] = true
			check(r.Stop(context.Background(), name))
		}
	})
}

func (r *guardedRunner) WasFenced(name string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.fenced[name]
}

func TestTheProposedTimingGrowsWithTheRoundTrip(t *testing.T) {
	for roundTrip, want := range map[time.Duration]time.Duration{
		0:                      node.DefaultTiming,
		5 * time.Millisecond:   node.DefaultTiming,
		40 * time.Millisecond:  20 * time.Second,
		150 * time.Millisecond: 30 * time.Second,
		300 * time.Millisecond: 30 * time.Second,
		time.Hour:              time.Minute,
	} {
		if got := node.ProposeTiming(roundTrip); got != want {
			t.Errorf("ProposeTiming(%v) = %v, want %v", roundTrip, got, want)
		}
	}
}

func TestTenMinutesOfDelayLossAndStallsMoveNoUnit(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		const roundTrip = 150 * time.Millisecond
		c := newFarCluster(t, 3)
		c.deploy(2)
		check(c.nodes[0].SetTiming(limited(t), node.ProposeTiming(roundTrip)))
		c.wantCalm("delay, loss and stalls", func() {
			memnet.NetworkOf(t).SetLinks(roundTrip, 0.02)
			for i, end := 0, time.Now().Add(sweep.Pick(2*time.Minute, 10*time.Minute)); time.Now().Before(end); i++ {
				c.stall(i%3, 5*time.Second)
				time.Sleep(30*time.Second + 370*time.Millisecond) // each stall begins at another point of the heartbeats
			}
			memnet.NetworkOf(t).SetLinks(0, 0)
		})
		c.mu.Lock()
		defer c.mu.Unlock()
		t.Logf("the latest renewal came %v before its deadline", c.closest)
	})
}

func TestAStallMovesUnitsAtTheDefaultTiming(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		c := newFarCluster(t, 3)
		c.deploy(2)
		c.stall(2, 6*time.Second)
		time.Sleep(20 * time.Second)
		if c.takeStarts() == nil {
			t.Error("no unit has moved, so the stalls of this network prove nothing")
		}
	})
}

func TestARestartOnAFarNetworkKeepsAllStates(t *testing.T) {
	t.Parallel()
	for _, timing := range []time.Duration{node.DefaultTiming, 30 * time.Second} {
		memnet.Run(t, func(t testing.TB) {
			c := newFarCluster(t, 4)
			c.deploy(10)
			check(c.nodes[0].SetTiming(limited(t), timing))
			memnet.NetworkOf(t).SetLinks(300*time.Millisecond, 0)
			for _, i := range sweep.Pick([]int{0, 3}, []int{0, 1, 2, 3}) { // 3 is the spare
				c.wantCalm(fmt.Sprint("restart of machine ", i, " at the timing ", timing), func() {
					check(c.nodes[i].Close(limited(t)))
					time.Sleep(time.Second)
					node.DelayAgent(&c.configs[i], 2*time.Second) // as for the subnet
					c.nodes[i] = open(c.on(i), c.configs[i])
					time.Sleep(timing + 20*time.Second)
				})
			}
		})
	}
}

func TestAStatusTakesFewRoundTrips(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		c := newFarCluster(t, 4)
		c.deploy(3)
		check(c.nodes[0].SetTiming(limited(t), 30*time.Second))
		memnet.NetworkOf(t).SetLinks(300*time.Millisecond, 0)
		for i := range sweep.Pick(1, 5) * len(c.nodes) {
			time.Sleep(1130 * time.Millisecond)
			i %= len(c.nodes)
			command := must(node.Connect(c.configs[i])) // it has no connections yet
			begin := time.Now()
			s := must(command.Status(c.on(i).Context()))
			took := time.Since(begin)
			command.Close()
			if t.Logf("%s, a %s: %v", s.Machines[i].Name, s.Machines[i].Role, took); took >= 3*time.Second {
				t.Errorf("the status on %s took %v, want less than 3s", s.Machines[i].Name, took)
			}
			if len(s.Fleet.Units) != 16 || s.Problems != nil {
				t.Errorf("got %d units and the problems %v, want 16 and none", len(s.Fleet.Units), s.Problems)
			}
		}
	})
}

func TestAllMachinesFollowTheTiming(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		c := newFarCluster(t, 4)
		c.deploy(2)
		for _, bad := range []time.Duration{0, -time.Minute, 9 * time.Second, 10500 * time.Millisecond, time.Hour} {
			wantError(t, c.nodes[0].SetTiming(t.Context(), bad), "from 10s to 2m")
		}
		for i, want := range []node.Timers{
			{Timing: 2 * time.Minute, TTL: 2 * time.Minute, DeadAfter: 42 * time.Second, ElectionTimeout: 7500 * time.Millisecond},
			{Timing: 10 * time.Second, TTL: 10 * time.Second, DeadAfter: 3500 * time.Millisecond, ElectionTimeout: 1250 * time.Millisecond},
			{Timing: 80 * time.Second, TTL: 80 * time.Second, DeadAfter: 28 * time.Second, ElectionTimeout: 5 * time.Second},
		} {
			c.wantCalm(fmt.Sprint("change to ", want.Timing), func() {
				check(c.nodes[i].SetTiming(limited(t), want.Timing))
				s := must(c.nodes[3].Status(t.Context()))
				for j, m := range s.Machines {
					if m.Timers != want || s.Fleet.Machines[j].TTL != want.TTL {
						t.Errorf("%s has %+v and is registered for %v, want %+v", m.Name, m.Timers, s.Fleet.Machines[j].TTL, want)
					}
				}
				time.Sleep(130 * time.Second) // the old leases end
			})
		}
		if w := c.awaitGreen(0).Warnings; len(w) != 4 || w[0].Code != code.LeaseTooShort || !strings.Contains(w[0].Advice, "AtMostOnce=23s") {
			t.Errorf("got the warnings %v, want one for each lease", w)
		}

		// A newcomer has the timing before it runs, and a command has it without the store.
		newcomer := config(t, "e")
		newcomer.Join = must(c.nodes[0].Invite(t.Context(), time.Hour))
		check(node.Init(t.Context(), newcomer))
		for _, cfg := range []node.Config{newcomer, c.configs[1]} {
			command := must(node.Connect(cfg))
			defer command.Close()
			if got := command.Timing(); got != 80*time.Second {
				t.Errorf("%s has the timing %v on its disk, want 80s", cfg.Self.Name, got)
			}
		}
	})
}

func TestTheStoreFollowsTheTiming(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		c := newFarCluster(t, 3)
		// outage stalls each machine in turn, and returns the longest time without a write.
		outage := func(timing time.Duration) (longest time.Duration) {
			check(c.nodes[0].SetTiming(limited(t), timing))
			for i := range c.nodes {
				time.Sleep(2 * time.Minute)
				c.stall(i, 40*time.Second)
				begin, other := time.Now(), (i+1)%3
				check(wait.Until(limited(t), func() error {
					ctx, cancel := context.WithTimeout(c.on(other).Context(), time.Second)
					defer cancel()
					_, err := c.nodes[other].Store().Set(ctx, "/color", "red", kv.SetOptions{})
					return err
				}))
				longest = max(longest, time.Since(begin))
			}
			time.Sleep(2 * time.Minute)
			return longest
		}
		if got := outage(node.MaxTiming); got < 6*time.Second {
			t.Errorf("an election has ended after %v, want an election timeout of 7.5s", got)
		}
		if got := outage(node.DefaultTiming); got > 6*time.Second {
			t.Errorf("an election has ended after %v, want an election timeout of 1.25s again", got)
		}
	})
}

func TestTheSettingsOfAMachineWinOverTheTiming(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		c := newFarCluster(t, 3, func(cfg *node.Config) {
			switch cfg.Self.Name {
			case "a":
				cfg.TTL = time.Minute
			case "b":
				cfg.TTL, cfg.DeadAfter = 10*time.Second, 4*time.Second
			case "c":
				cfg.ElectionTimeout = 5 * time.Second
			}
		})
		check(c.nodes[0].SetTiming(limited(t), 20*time.Second))
		s := c.awaitGreen(0)
		var got []string
		for _, m := range s.Machines {
			got = append(got, fmt.Sprint(m.Timers))
		}
		if want := []string{"{20s 1m0s 1m0s 1.25s}", "{20s 10s 4s 1.25s}", "{20s 40s 40s 5s}"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		if w := s.Warnings; len(w) != 1 || w[0].Code != code.TimingOverridden || !strings.HasSuffix(w[0].Message(), ": machine.ttl, machine.dead-after") {
			t.Errorf("got the warnings %v, want one about two keys of b", w)
		}
	})
}

func TestAChangeOfTheTimingWhileAMachineIsCutOffRunsNoUnitTwice(t *testing.T) {
	t.Parallel()
	for _, timings := range [][2]time.Duration{{2 * time.Minute, node.DefaultTiming}, {node.DefaultTiming, 2 * time.Minute}} {
		memnet.Run(t, func(t testing.TB) {
			c := newFarCluster(t, 4)
			check(c.nodes[0].SetTiming(limited(t), timings[0]))
			reg := recordstore.New(c.nodes[0].Store(), recordstore.Config{})
			for _, id := range []string{"a", "b", "c"} {
				check(reg.SetMachineState(t.Context(), id, schedule.Cordoned))
			}
			deployWeb(t, c.nodes[0], "AtMostOnce=yes")
			check(reg.SetMachineState(t.Context(), "b", schedule.Open))

			c.stall(3, 3*time.Minute)
			check(c.nodes[0].SetTiming(limited(c.on(0)), timings[1]))
			time.Sleep(6 * time.Minute)
			if got, want := c.takeStarts(), []string{"web.service on d", "web.service fenced on d", "web.service on b"}; !slices.Equal(got, want) {
				t.Errorf("from %v to %v: got %q, want %q", timings[0], timings[1], got, want)
			}
			if got := c.awaitGreen(0).Machines[3].Timers.TTL; got != timings[1] {
				t.Errorf("d has returned with the TTL %v, want %v", got, timings[1])
			}
		})
	}
}

// blindRunner cannot list its units.
type blindRunner struct{ unit.Runner }

func (blindRunner) States(context.Context) ([]unit.State, error) { return nil, errors.New("no list") }

func TestTheStatesOfTheLastProcessPassNoTrial(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		c := newFarCluster(t, 1)
		c.deploy(1)
		check(c.nodes[0].SetTiming(limited(t), time.Minute))
		before := must(c.nodes[0].Baseline(t.Context()))
		check(c.nodes[0].Trial(limited(t), before))

		check(c.nodes[0].Close(limited(t)))
		cfg := c.configs[0]
		cfg.Runner = blindRunner{cfg.Runner}
		wantError(t, start(t, cfg, nil).Trial(limited(t), before), "has not reported the current states")
	})
}
