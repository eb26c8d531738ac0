package procedure_test

import (
	"cmp"
	"testing"

	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// examples returns a move of each kind, in its first phase with a step.
func examples() map[procedure.Kind]record.Move {
	move := func(cause record.MoveCause, g record.GroupMove) record.Move {
		return record.Move{Cause: cause, Phase: record.MovePreparing, Volumes: []unit.Volume{{Name: "rows"}}, Group: g}
	}
	back := move(record.MoveDrain, record.GroupMove{ID: "g", Back: "it has failed"})
	back.Phase = record.MoveStopping
	return map[procedure.Kind]record.Move{
		procedure.Plain:      {Cause: record.MoveDrain, Phase: record.MovePreparing},
		procedure.StartFirst: {Cause: record.MoveRollout, Phase: record.MovePreparing, StartFirst: true, From: "a", To: "b"},
		procedure.StandIn:    {Cause: record.MoveRollout, Phase: record.MoveOverlapping, StartFirst: true, From: "a", To: "a"},
		procedure.CopyFiles:  move(record.MoveVolume, record.GroupMove{}),
		procedure.CopyPool:   move(record.MoveDrain, record.GroupMove{ID: "g"}),
		procedure.WayBack:    back,
		procedure.Failover:   move(record.MoveFailover, record.GroupMove{ID: "g"}),
		procedure.Restore:    move(record.MoveRestore, record.GroupMove{ID: "g"}),
		procedure.Extract:    move(record.MoveRestore, record.GroupMove{ID: "g", RestoreOptions: record.RestoreOptions{Dir: "/old"}}),
	}
}

func TestEachWayThroughAMoveEndsAndHasItsActors(t *testing.T) {
	var walk func(m record.Move, depth int)
	walk = func(m record.Move, depth int) {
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
		if procedure.Actor(m) != actor {
			t.Errorf("kind %d in %s: got the actor %q, want %q", procedure.KindOf(m), m.Phase, procedure.Actor(m), actor)
		}
		leavesNewData := m.Volumes != nil && m.Phase == record.MoveStarting && step.Failed != record.MoveFailed
		if leavesNewData {
			t.Errorf("kind %d goes back to its old data in %s", procedure.KindOf(m), step.Failed)
		}
		for _, m.Phase = range []record.MovePhase{step.Next, step.Failed} {
			walk(m, depth+1)
		}
	}
	for kind, m := range examples() {
		if got := procedure.KindOf(m); got != kind {
			t.Errorf("%+v: got the kind %d, want %d", m, got, kind)
		}
		m.From = cmp.Or(m.From, "source")
		m.To = cmp.Or(m.To, "target")
		walk(m, 0)
	}
}
