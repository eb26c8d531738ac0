//go:build linux

package node_test

import (
	"errors"
	"io"
	"net/netip"
	"testing"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/schedule/node"
)

func TestTheOnlyMemberHandsTheStoreToASpare(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		ctx, first, second := limited(t), config(t, "a"), config(t, "b")
		first.Members = 1
		a := start(t, first, nil)
		deployWeb(t, a, "")
		check(start(t, second, a).Close(ctx))
		other := must(sockets.Listen(ctx, netip.AddrPortFrom(second.Self.Addr, second.Ports.Peer).String()))
		b := start(t, second, nil)
		awaitStatus(t, a, "a up; b up; web.service is working on a; b cannot serve as a member of the store.*")
		wantError(t, a.Leave(ctx), "no spare has taken over")
		other.Close()
		awaitStatus(t, a, "a up; b up; web.service is working on .")
		check(a.Leave(ctx))
		awaitStatus(t, b, "b up; web.service is working on b")
	})
}

// slowClock is a Program on a machine whose clock is 100 days behind.
type slowClock struct{ node.Program }

func (slowClock) Describe(r *node.Report) { r.Time = r.Time.AddDate(0, 0, -100) }

func TestStatusNamesAWrongClock(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		cfg := config(t, "b")
		cfg.Program = slowClock{}
		awaitStatus(t, start(t, cfg, start(t, config(t, "a"), nil)), "a up; b up; the clock of b shows [^;]*")
	})
}

func TestAWitnessVotesAndRunsNothing(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		ctx, first, second, third := limited(t), config(t, "a"), config(t, "b"), config(t, "w")
		third.Self.Witness, first.PageReaders = true, []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
		wantError(t, node.Init(ctx, third), "can only join")
		a := start(t, first, nil)
		w := start(t, third, a)
		wantError(t, a.Leave(ctx), "the last machine")
		b := start(t, second, a)
		deployWeb(t, w, "Prefer=hostname=b")
		awaitStatus(t, w, "a up; w up; b up; web.service is working on b")
		if got := must(w.Fleet().Machines(ctx)); len(got) != 2 {
			t.Errorf("got the agents %v, want a and b", got)
		}
		awaitPage(t, a, first, "<h3>w<.*>up<.*\n.*>(member|learner|spare)<.*>witness<")
		awaitPage(t, a, first, `(?s)<h3>b<.*Memory used: [\d.]+[MGT] of .*<h3>w<`) // fetched from b
		check(reboot.HaltAll(ctx, a.Store(), reboot.Halt{Reason: "bad kernel"}))
		awaitPage(t, a, first, "banner bad.*halted.*bad kernel")
		check(reboot.Resume(ctx, a.Store()))
		check(w.Close(ctx))
		awaitPage(t, a, first, "(?s)w does not respond.*<h3>w</h3> <[^>]*>unreachable<")
		w = start(t, third, nil)

		check(b.Close(ctx))
		awaitStatus(t, a, "a up; w up; b unreachable; web.service is working on a; b does not respond.*")
		start(t, second, nil)
		check(w.Leave(ctx))
		awaitStatus(t, a, "a up; b up; web.service is working on .")
	})
}

func TestSurvivorsGoOnWithoutTheLostMachines(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		ctx, first, second, third := limited(t), config(t, "a"), config(t, "b"), config(t, "c")
		a := start(t, first, nil)
		b, c := start(t, second, a), start(t, third, a)
		spare := start(t, config(t, "d"), a)
		deployWeb(t, a, "Prefer=hostname=b")
		check(errors.Join(a.Close(ctx), b.Close(ctx), c.Close(ctx)))
		_, err := spare.PlanRecovery(ctx)
		wantError(t, err, "no machine in reach has the database")
		for _, err := range []error{spare.Backup(ctx, io.Discard), spare.Leave(ctx)} {
			wantError(t, err, "no quorum")
		}

		a = open(t, first)
		if lost := must(spare.Recover(ctx, must(spare.PlanRecovery(ctx)))); len(lost) != 2 {
			t.Errorf("got %v, want b and c", lost)
		}
		for _, m := range must(spare.Fleet().Machines(ctx)) {
			if m.ID == "b" || m.ID == "c" {
				t.Errorf("%s is still registered, so its units count as working", m.ID)
			}
		}
		b, c = open(t, second), open(t, third)
		awaitStatus(t, b, ".*; this machine was removed from the cluster")
		awaitStatus(t, c, ".*; this machine was removed from the cluster")
		awaitStatus(t, a, "a up; d up; web.service is working on [ad]")
		start(t, config(t, "b"), a)
	})
}
