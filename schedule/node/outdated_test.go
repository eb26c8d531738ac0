//go:build linux

package node_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit/memory"
)

// slowBoot lists its units only after ready is closed.
type slowBoot struct{ lateRunner }

func (r slowBoot) Start(ctx context.Context, names ...string) error {
	return r.Runner.Start(ctx, names...)
}

// wantNoGreen fails if a list or a wait takes web.service for working, although the store says so.
func wantNoGreen(t testing.TB, n *node.Node, reason string) {
	t.Helper()
	ctx := limited(t)
	c := n.Fleet()
	want := record.Verdict{Kind: record.Unknown, Cause: record.CauseOutdated, Reason: reason, Machine: "c"}
	if got := must(c.Status(ctx)).Units["web.service"].Verdict; got != want {
		t.Errorf("the API has the verdict %#v, want %#v", got, want)
	}
	if got := must(n.Status(ctx)).Fleet.Units[0].Verdict; got != want {
		t.Errorf("the status has the verdict %#v, want %#v", got, want)
	}
	for _, name := range []string{"", "web.service"} {
		if got := must(c.States(ctx, name)); len(got) != 1 || got[0].SystemdActiveState != "unknown" {
			t.Errorf("got the states %+v, want an unknown one", got)
		}
	}
	for name, wait := range map[string]func(context.Context) error{
		"Wait": func(ctx context.Context) error {
			return deploy.Wait(ctx, c, []string{"web.service"}, deploy.WaitOptions{Grace: time.Millisecond})
		},
		"WaitForState": func(ctx context.Context) error {
			_, err := deploy.WaitForState(ctx, c, "web.service", record.Launched)
			return err
		},
	} {
		short, cancel := context.WithTimeout(ctx, 4*time.Second)
		if err := wait(short); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s: got %v, want a timeout", name, err)
		}
		cancel()
	}
	if stored := must(recordstore.New(n.Store(), recordstore.Config{}).States(ctx, "")); !stored[0].State.IsActive() {
		t.Errorf("the store has %+v, want the state from before the outage", stored)
	}
}

func TestNothingIsGreenAfterAnOutageUntilTheMachineConfirmsIt(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		configs := []node.Config{config(t, "a"), config(t, "b"), config(t, "c")}
		configs[2].TTL = 5 * time.Minute
		a := start(t, configs[0], nil)
		all := []*node.Node{a, start(t, configs[1], a), start(t, configs[2], a)}
		deployWeb(t, a, "MachineID=c\n")
		for _, n := range all {
			check(n.Close(limited(t)))
		}

		open(t, configs[1])
		a = start(t, configs[0], nil)
		wantNoGreen(t, a, "is out of reach")

		booted := make(chan struct{})
		configs[2].Runner = slowBoot{lateRunner{memory.New(), booted}}
		c := start(t, configs[2], nil)
		wantNoGreen(t, a, "has no current state")
		wantNoGreen(t, c, "has no current state")

		time.AfterFunc(3*time.Second, func() { close(booted) })
		check(deploy.Wait(limited(t), a.Fleet(), []string{"web.service"}, deploy.WaitOptions{Timeout: 10 * time.Second}))
	})
}

func TestAStopFailsIfTheMachineOfALoadedUnitIsSilent(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a := start(t, config(t, "a"), nil)
		start(t, config(t, "b"), a)
		c := start(t, config(t, "c"), a)
		deployWeb(t, a, "MachineID=c\n")
		names := []string{"web.service"}
		check(must(deploy.Stop(limited(t), a.Fleet(), names)).Wait(limited(t), a.Fleet(), names[0]))
		check(c.Close(limited(t)))
		_, err := deploy.Stop(limited(t), a.Fleet(), names)
		wantError(t, err, "cannot tell whether unit web.service runs")
	})
}
