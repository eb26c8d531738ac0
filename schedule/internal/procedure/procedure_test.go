package procedure_test

import (
	"testing"

	"github.com/strakeproject/strake/schedule/internal/procedure"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// examples returns a move of each kind, in its first phase with a step.
func examples() map[procedure.Kind]registry.Move {
	move := func(cause registry.MoveCause, g registry.GroupMove) registry.Move {
		return registry.Move{Cause: cause, Phase: registry.MovePreparing, Volumes: []unit.Volume{{Name: "rows"}}, Group: g}
	}
	back := move(registry.MoveDrain, registry.GroupMove{ID: "g", Back: "it has failed"})
	back.Phase = registry.MoveStopping
	return map[procedure.Kind]registry.Move{
		procedure.Plain:      {Cause: registry.MoveDrain, Phase: registry.MovePreparing},
		procedure.StartFirst: {Cause: registry.MoveRollout, Phase: registry.MovePreparing, StartFirst: true},
		procedure.CopyFiles:  move(registry.MoveVolume, registry.GroupMove{}),
		procedure.CopyPool:   move(registry.MoveDrain, registry.GroupMove{ID: "g"}),
		procedure.WayBack:    back,
		procedure.Failover:   move(registry.MoveFailover, registry.GroupMove{ID: "g"}),
		procedure.Restore:    move(registry.MoveRestore, registry.GroupMove{ID: "g"}),
		procedure.Extract:    move(registry.MoveRestore, registry.GroupMove{ID: "g", RestoreOptions: registry.RestoreOptions{Dir: "/old"}}),
	}
}

func TestEachWayThroughAMoveEndsAndHasItsActors(t *testing.T) {
	var walk func(m registry.Move, depth int)
	walk = func(m registry.Move, depth int) {
		if m.Finished() {
			return
		}
		step := procedure.StepOf(m)
		if step.Next == "" || depth > 10 {
			t.Fatalf("kind %d does not end after %s", procedure.KindOf(m), m.Phase)
		}
		actor := m.To
		switch step.Task {
		case procedure.None:
			actor = ""
		case procedure.StopSource:
			actor = m.From
		}
		if m.Actor() != actor {
			t.Errorf("kind %d in %s: got the actor %q, want %q", procedure.KindOf(m), m.Phase, m.Actor(), actor)
		}
		leavesNewData := m.Volumes != nil && m.Phase == registry.MoveStarting && step.Failed != registry.MoveFailed
		if leavesNewData {
			t.Errorf("kind %d goes back to its old data in %s", procedure.KindOf(m), step.Failed)
		}
		for _, m.Phase = range []registry.MovePhase{step.Next, step.Failed} {
			walk(m, depth+1)
		}
	}
	for kind, m := range examples() {
		if got := procedure.KindOf(m); got != kind {
			t.Errorf("%+v: got the kind %d, want %d", m, got, kind)
		}
		m.From = "source"
		m.To = "target"
		walk(m, 0)
	}
}
