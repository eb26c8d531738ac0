package agent_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/internal/parts/agentparts"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

func TestABarrierHoldsAUnitAndItsTimerUntilItEnds(t *testing.T) {
	withAgent(t, func(e *env) {
		e.stop()
		e.ok(<-e.ended)
		var isOver atomic.Bool
		a, err := agent.New(agent.Config{
			Registry: (*registry.Registry)(e.reg), Runner: e.runner, Machine: record.Machine{ID: "m1", Identity: "disk-1"}, TTL: ttl, Heal: true,
			Host: agentparts.Config{Barrier: func(u unit.Unit) string {
				if isOver.Load() || u.Name == "free.service" || u.Name == "job.timer" {
					return ""
				}
				return "it is risky"
			}},
		})
		e.ok(err)
		go a.Run(e.Context())
		e.scheduled("free.service", record.Launched)
		e.scheduled("held.service", record.Launched)
		e.scheduled("job.service", record.Loaded)
		e.create("job.timer", record.Launched, "[Timer]\nOnCalendar=daily\n")
		e.ok(e.reg.Schedule(e.Context(), "job.timer", "m1"))

		time.Sleep(time.Hour)
		e.want("with the barrier", "free.service active launched; held.service inactive loaded; job.service inactive loaded; job.timer inactive loaded")
		for name, want := range map[string]string{"held.service": "it is risky", "job.timer": "job.service: it is risky"} {
			states, err := e.reg.States(e.Context(), name)
			e.ok(err)
			if s := states[0]; s.State.Error != want || s.Run.BlockedBy != "unit-unconfined" || s.Run.Heals > 0 {
				e.Errorf("%s: got %+v, want %q and no healing", name, s, want)
			}
		}

		isOver.Store(true)
		time.Sleep(time.Minute)
		e.want("without it", "free.service active launched; held.service active launched; job.service inactive loaded; job.timer active launched")
	})
}
