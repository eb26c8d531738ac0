package agent_test

import (
	"context"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// hangingRunner loads units only after release is closed.
type hangingRunner struct {
	unit.Runner
	release chan struct{}
}

func (r hangingRunner) Load(ctx context.Context, units ...unit.Unit) error {
	<-r.release
	return r.Runner.Load(ctx, units...)
}

func TestAnAgentIsStalledOnlyIfItHangsBesideAWorkingRegistry(t *testing.T) {
	withAgent(t, func(e *env) {
		e.ok(e.agent.Shutdown(e.Context()))
		runner := hangingRunner{e.runner, make(chan struct{})}
		a, err := agent.New(agent.Config{Registry: registry.New(e.store, registry.Config{}), Runner: runner, Machine: record.Machine{ID: "m1"}, TTL: ttl})
		e.ok(err)
		go func() { _ = a.Run(e.Context()) }()
		after := func(d time.Duration, what string, want bool) {
			if time.Sleep(d); (a.Stalled() != nil) != want {
				e.Errorf("after %v %s: got %v, want stalled = %v", d, what, a.Stalled(), want)
			}
		}
		after(time.Hour, "without work", false)
		e.scheduled("a.service", record.Launched)
		after(time.Minute, "in one call", false)
		e.store.begin()
		after(time.Hour, "without a registry", false)
		e.store.end()
		after(2*time.Minute, "with a registry", true)
		close(runner.release)
		after(time.Second, "of progress", false)
	})
}
