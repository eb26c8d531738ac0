package member_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/member"
)

func TestRenewalsWriteNothingAndOutliveTheLeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, ctx := newCluster(t, 3), t.Context()
		leader, follower := c.leader()
		m := c.members[follower]
		// A new cluster writes its level, and the disk and the name of each member.
		waitFor(t, func() bool { return m.Level() >= kv.LeaseLevel && m.KnowsAllDisks() })
		for _, other := range c.members {
			<-other.Ready()
		}
		l, err := m.Grant(ctx, 3*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := m.Set(ctx, "/up", "yes", kv.SetOptions{Lease: l.ID}); err != nil {
			t.Fatal(err)
		}
		renew := func() {
			t.Helper()
			for start := time.Now(); time.Since(start) < l.TTL+time.Second; time.Sleep(5 * time.Millisecond) {
				if got, err := m.KeepAlive(ctx, l.ID); err != nil || got != l {
					t.Fatalf("KeepAlive: got %+v, %v, want %+v", got, err, l)
				}
			}
		}
		before := m.Status()
		renew()
		if after := m.Status(); after.Last-before.Last > after.Term-before.Term { // each election has an entry
			t.Errorf("the renewals have written %d entries", after.Last-before.Last)
		}
		c.net.isolate(leader)
		renew()
		wantValue(t, m, "/up", "yes", kv.GetOptions{Quorum: true})
		w, err := m.Watch(ctx, "/up", kv.WatchOptions{})
		if err != nil {
			t.Fatal(err)
		}
		for ev, err := range w.Events {
			if err != nil || ev.Action != kv.ActionExpire {
				t.Errorf("got %+v, %v, want the expiry", ev, err)
			}
			break
		}
		if _, err := m.KeepAlive(ctx, l.ID); !errors.Is(err, kv.ErrLeaseNotFound) {
			t.Errorf("KeepAlive after the expiry: got %v, want ErrLeaseNotFound", err)
		}
	})
}

func TestAClusterBelowTheLevelHasNoLeases(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTunedCluster(t, 1, func(cfg *member.Config) { cfg.HoldLevel = func() error { return errors.New("held") } })
		if _, err := c.members[0].Grant(t.Context(), time.Second); !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("Grant: got %v, want ErrUnsupported", err)
		}
		if _, err := c.members[0].KeepAlive(t.Context(), 1); !errors.Is(err, kv.ErrLeaseNotFound) {
			t.Errorf("KeepAlive: got %v, want ErrLeaseNotFound", err)
		}
	})
}

// performOnLease executes an op whose Value is the ID of a lease.
func performOnLease(ctx context.Context, s *member.Member, o op) answer {
	n, _ := strconv.ParseInt(o.Value, 10, 64) // empty for a grant
	l, err := kv.Lease{ID: kv.LeaseID(n)}, error(nil)
	switch o.Kind {
	case "grant":
		l, err = s.Grant(ctx, kv.MinLeaseTTL)
	case "attach":
		_, err = s.Set(ctx, o.Key, "held", kv.SetOptions{Lease: l.ID})
	case "renew":
		l, err = s.KeepAlive(ctx, l.ID)
	case "revoke":
		err = s.Revoke(ctx, l.ID)
	}
	switch {
	case errors.Is(err, kv.ErrLeaseNotFound):
		return answer{Outcome: "missing"}
	case err != nil:
		return answer{Outcome: "unknown", Err: err.Error()}
	}
	return answer{Value: fmt.Sprint(int64(l.ID))}
}

// timedOp is an op with the times of its call and its return.
type timedOp struct {
	op
	call, ret time.Duration
}

// leaseState is a lease with one file. It may end at any time from until on, and never returns.
type leaseState struct {
	ended bool
	until time.Duration
}

var leaseModel = porcupine.Model{
	Init: func() any { return leaseState{} },
	Step: func(state, input, output any) (bool, any) {
		s, o, a := state.(leaseState), input.(timedOp), output.(answer)
		switch {
		case a.Outcome == "missing":
			return s.ended || o.ret >= s.until, leaseState{ended: true}
		case o.Kind == "revoke":
			return !s.ended || a.Outcome == "unknown", leaseState{ended: true}
		case o.Kind == "grant", o.Kind == "renew":
			s.until = max(s.until, o.call+kv.MinLeaseTTL)
		}
		return !s.ended, s
	},
}

// leaseRun uses leases on all members of a fleet, and checks the history of each lease.
type leaseRun struct {
	*fleet
	start time.Time

	mu               sync.Mutex
	renewed, expired int
}

// hold renews a lease at random times, some of them too late. Readers ask for its file until it is gone.
func (r *leaseRun) hold(ctx context.Context, key string, random *rand.Rand) {
	var mu sync.Mutex
	var history []porcupine.Operation
	do := func(member int, o op) answer {
		call := time.Since(r.start)
		a := r.do(ctx, member, o)
		ret := time.Since(r.start)
		if a.Outcome == "unknown" && o.Kind == "revoke" {
			ret = math.MaxInt64
		} else if a.Outcome != "" && a.Outcome != "missing" {
			return a // a failed renewal promises nothing
		}
		mu.Lock()
		defer mu.Unlock()
		history = append(history, porcupine.Operation{Input: timedOp{o, call, ret}, Call: int64(call), Output: a, Return: int64(ret)})
		return a
	}
	granted := do(random.IntN(3), op{Kind: "grant"})
	if granted.Outcome != "" || do(random.IntN(3), op{Kind: "attach", Key: key, Value: granted.Value}).Outcome != "" {
		time.Sleep(50 * time.Millisecond)
		return
	}
	var clients sync.WaitGroup
	for member := range 3 {
		clients.Go(func() {
			for do(member, op{Kind: "get", Key: key}).Outcome != "missing" && r.t.Context().Err() == nil {
				time.Sleep(40 * time.Millisecond)
			}
		})
	}
	for n := random.IntN(8); n > 0 && ctx.Err() == nil; n-- {
		time.Sleep(time.Duration(random.IntN(1100)) * time.Millisecond)
		member := random.IntN(3)
		clients.Go(func() { do(member, op{Kind: "renew", Value: granted.Value}) })
	}
	isRevoked := random.IntN(4) == 0
	if isRevoked {
		do(random.IntN(3), op{Kind: "revoke", Value: granted.Value})
	}
	clients.Wait()

	r.mu.Lock()
	defer r.mu.Unlock()
	for _, h := range history {
		if h.Input.(timedOp).Kind == "renew" && h.Output.(answer).Outcome == "" {
			r.renewed++
		}
	}
	if !isRevoked {
		r.expired++
	}
	if result := porcupine.CheckOperationsTimeout(leaseModel, history, time.Minute); result != porcupine.Ok {
		r.t.Errorf("a lease has ended early or has returned (%s):\n%s", result, transcript(history))
	}
}

func TestLeasesNeverEndEarly(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("starts processes")
	}
	r := &leaseRun{fleet: newFleet(t, 3), start: time.Now()}
	for i := range r.procs {
		r.fleet.start(i)
	}
	r.ask(0, 1, op{Kind: "grant"}) // waits for the level
	ctx, stop := context.WithCancel(t.Context())
	var holders sync.WaitGroup
	for h := range 12 {
		holders.Go(func() {
			for n, random := 0, rand.New(rand.NewPCG(uint64(h), 1)); ctx.Err() == nil; n++ {
				r.hold(ctx, fmt.Sprintf("/held/%d-%d", h, n), random)
			}
		})
	}
	tell := func(o op) {
		for i := range r.procs {
			r.ask(i, i, o)
		}
	}
	for round := range 8 {
		time.Sleep(700 * time.Millisecond)
		leader := int(r.ask(0, 1, op{Kind: "leader"}).Index)
		switch p := r.procs[leader].cmd.Process; round % 4 {
		case 0:
			tell(op{Kind: "isolate", Value: fmt.Sprint(leader)})
			time.Sleep(1200 * time.Millisecond)
			tell(op{Kind: "heal"})
		case 1:
			err := p.Signal(syscall.SIGSTOP)
			time.Sleep(1200 * time.Millisecond)
			if err = errors.Join(err, p.Signal(syscall.SIGCONT)); err != nil {
				t.Error(err)
			}
		case 2:
			r.ask(leader, leader, op{Kind: "jump", Value: fmt.Sprint(4-round, "h")})
		case 3:
			r.kill(leader)
			r.fleet.start(leader)
		}
	}
	stop()
	holders.Wait()
	if t.Logf("%d renewals, %d expiries", r.renewed, r.expired); r.renewed == 0 || r.expired == 0 {
		t.Error("the run has no renewal or no expiry")
	}
}

func TestTheCheckerSeesALeaseThatEndsEarly(t *testing.T) {
	at := func(kind string, ms int, outcome string) porcupine.Operation {
		d := time.Duration(ms) * time.Millisecond
		return porcupine.Operation{Input: timedOp{op{Kind: kind}, d, d + 1}, Call: int64(d), Output: answer{Outcome: outcome}, Return: int64(d) + 1}
	}
	for gone, want := range map[int]bool{1400: false, 1600: true} {
		history := []porcupine.Operation{at("grant", 0, ""), at("renew", 500, ""), at("get", gone, "missing")}
		if got := porcupine.CheckOperations(leaseModel, history); got != want {
			t.Errorf("a lease of 1 s, renewed at 500 ms and gone at %d ms: got %v, want %v", gone, got, want)
		}
	}
}
