package transition_test

import (
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const oldSnapshot, newSnapshot = "g/snap-e-1-1", "g/snap-e-2-2"

var now = time.Unix(1_800_000_000, 0)

// soundGroup has the data of db on m1, and a current copy on m2.
func soundGroup() record.VolumeGroup {
	return record.VolumeGroup{
		ID:         "g",
		Volumes:    []unit.Volume{{Name: "rows"}},
		GroupRules: record.GroupRules{Units: []string{"db"}},
		Machine:    "m1",
		Epoch:      "e",
		Latest:     oldSnapshot,
		Holders:    []record.Holder{{Machine: "m2", Snapshot: oldSnapshot}},
	}
}

func TestEachChangeTouchesOnlyItsFieldsAndKeepsTheInvariants(t *testing.T) {
	type group = record.VolumeGroup
	switchBy := func(cause record.MoveCause, to string) func(*group) {
		m := record.Move{Cause: cause, From: "m1", To: to, Group: record.GroupMove{Epoch: "f", Snapshot: oldSnapshot, Time: now}}
		return func(g *group) { transition.Switched(g, m, "", now) }
	}
	beginEpoch := func(g *group, machine, covered string) {
		g.Machine = machine
		g.Epoch = "f"
		g.PastEpochs = []string{"e"}
		g.Latest = ""
		g.Covered = []string{"g/live-f", covered}
	}
	for _, c := range []struct {
		name         string
		change, want func(*group)
	}{
		{"the same snapshot", func(g *group) { transition.SnapshotTaken(g, "", oldSnapshot, now) }, func(*group) {}},
		{"a new snapshot", func(g *group) { transition.SnapshotTaken(g, "", newSnapshot, now) }, func(g *group) {
			g.Latest = newSnapshot
			g.Backup.Lacks = now
			g.Holders[0].Lacks = now
		}},
		{"a full pool", func(g *group) { transition.SourceFailed(g, "", "full", false) }, func(g *group) { g.Stuck = "full" }},
		{"missing data", func(g *group) { transition.SourceFailed(g, "", "missing", true) }, func(g *group) { g.Fault = "missing" }},
		{"a lost copy", func(g *group) { transition.CopyLost(g, "m2", "gone") }, func(g *group) {
			g.Holders[0] = record.Holder{Machine: "m2", Filling: true, Behind: true, Error: "gone"}
		}},
		{"a lost copy of a stranger", func(g *group) { transition.CopyLost(g, "m3", "gone") }, func(*group) {}},
		{"rules from a holder", func(g *group) { transition.RulesChanged(g, "m2", record.GroupRules{Copies: 3}) }, func(*group) {}},
		{"a backup that lacks a volume", func(g *group) { transition.Saved(g, transition.SavedSnapshot{Name: oldSnapshot, Time: now}) }, func(*group) {}},
		{"a backup", func(g *group) {
			transition.Saved(g, transition.SavedSnapshot{Name: oldSnapshot, Time: now, Begin: now, Volumes: 1})
		}, func(g *group) { g.Backup = record.Backup{Time: now, Data: now, Snapshot: oldSnapshot} }},
		{"the last volume leaves", func(g *group) { transition.VolumeLeft(g, g.Volumes[0]) }, func(g *group) { *g = group{ID: "g", Machine: "m1"} }},
		{"a move", switchBy(record.MoveVolume, "m2"), func(g *group) {
			beginEpoch(g, "m2", oldSnapshot)
			g.Holders[0] = record.Holder{Machine: "m1", Snapshot: oldSnapshot, Time: now, Lacks: now}
		}},
		{"a fail-over", switchBy(record.MoveFailover, "m2"), func(g *group) {
			beginEpoch(g, "m2", oldSnapshot)
			g.Holders[0] = record.Holder{Machine: "m1", Snapshot: oldSnapshot, Time: now, Lacks: now, Filling: true}
			g.Kept = []record.KeptData{{Name: "e", Machine: "m1", Volumes: []string{"rows"}, Time: now, LostAfter: now}}
		}},
		{"a restore", switchBy(record.MoveRestore, "m1"), func(g *group) {
			beginEpoch(g, "m1", "g/live-e")
			g.Holders[0].Lacks = now
			g.Holders[0].Filling = true
		}},
	} {
		got, want := soundGroup(), soundGroup()
		c.change(&got)
		transition.Tidy(&got)
		c.want(&want)
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%s:\ngot  %+v\nwant %+v", c.name, got, want)
		}
		if err := transition.Check("g", soundGroup(), got); err != nil {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

func TestOnlySnapshotsThatTheLiveDataContinuesAreCovered(t *testing.T) {
	const first, second, earlier = "g/snap-c-5-1", "g/snap-d-7-2", "g/snap-d-6-2"
	for _, c := range []struct {
		cause record.MoveCause
		from  string
		want  []string
	}{
		{record.MoveVolume, oldSnapshot, []string{"g/live-d", first, "g/kept-b-1-1", "g/live-e", second, "g/live-f", oldSnapshot}},
		{record.MoveFailover, second, []string{"g/live-d", first, "g/kept-b-1-1", "g/live-e", "g/live-f", second}},
		{record.MoveFailover, earlier, []string{"g/live-d", first, "g/kept-b-1-1", "g/live-e", "g/live-f", earlier}},
		{record.MoveFailover, "g/snap-c-4-1", []string{"g/live-d", "g/live-c", "g/kept-b-1-1", "g/live-e", "g/live-f", "g/snap-c-4-1"}},
		{record.MoveRestore, "", []string{"g/live-d", "g/live-c", "g/kept-b-1-1", "g/live-e", "g/live-f"}},
	} {
		g := soundGroup()
		g.Covered = []string{"g/live-d", first, "g/kept-b-1-1", "g/live-e", second}
		transition.Switched(&g, record.Move{Cause: c.cause, From: "m1", To: "m2", Group: record.GroupMove{Epoch: "f", Snapshot: c.from}}, "", now)
		if !reflect.DeepEqual(g.Covered, c.want) {
			t.Errorf("%s from %q:\ngot  %q\nwant %q", c.cause, c.from, g.Covered, c.want)
		}
	}
}

func running(name string, application record.ApplicationName, file byte) record.Unit {
	return record.Unit{Name: name, Application: application, Hash: unit.Hash{file}, DesiredState: record.Launched}
}

func TestForgettingLostKeptDataSparesItsCopy(t *testing.T) {
	g := record.VolumeGroup{ID: "g"}
	for _, machine := range []string{"m1", "m2", "m3"} {
		transition.Kept(&g, "e", record.KeptData{Name: "e-7", Machine: machine, Snapshot: "g/kept-e-7-" + machine[1:]})
		transition.Tidy(&g)
	}
	transition.KeptForgotten(&g, "e-7")
	var got []string
	for _, k := range g.Kept {
		got = append(got, k.Name+" on "+k.Machine)
	}
	if want := []string{"e-7-2 on m2", "e-7-3 on m3"}; !slices.Equal(got, want) || len(g.Covered) != 1 {
		t.Errorf("got %q with %q given up, want %q and one snapshot given up", got, g.Covered, want)
	}
}

func TestANewFileOfTheApplicationNeedsAPoint(t *testing.T) {
	g := soundGroup()
	transition.UnitsSeen(&g, []record.Unit{running("db", "shop", 1), running("web@1.service", "shop", 1), running("blog", "blog", 1)}, now)
	rolledBack := running("db", "shop", 2)
	rolledBack.Rollout = &record.Rollout{State: record.RolloutFailed, Old: rolledBack.Hash}
	for _, c := range []struct {
		name string
		unit record.Unit
		want bool
	}{
		{"the same file", running("db", "shop", 1), false},
		{"a new file beside the data", running("db", "shop", 2), true},
		{"a new file in the application", running("web@1.service", "shop", 2), true},
		{"a new unit in the application", running("migrate", "shop", 1), true},
		{"a further instance", running("web@2.service", "shop", 1), false},
		{"another application", running("blog", "blog", 2), false},
		{"a rollback", rolledBack, false},
	} {
		if got := transition.NeedsPoint(g, c.unit); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}

func TestWhichPointsStay(t *testing.T) {
	aged := func(age, measured time.Duration) func(*record.VolumeGroup) {
		return func(g *record.VolumeGroup) {
			transition.PointsAged(g, stored.AgreedTime{Now: now})
			transition.PointsAged(g, stored.AgreedTime{Now: now.Add(age), Measured: measured})
		}
	}
	const life = transition.PointLife
	for _, c := range []struct {
		name    string
		updates byte
		then    func(*record.VolumeGroup)
		want    string
	}{
		{"a hectic hour", 12, func(*record.VolumeGroup) {}, "[p1 p4 p5 p6 p7 p8 p9 p10 p11 p12]"},
		{"a full pool", 3, func(g *record.VolumeGroup) { transition.PoolFilled(g, "m1") }, "[p3]"},
		{"a full pool elsewhere", 3, func(g *record.VolumeGroup) { transition.PoolFilled(g, "m2") }, "[p1 p2 p3]"},
		{"the last moment", 1, aged(life, life), "[p1]"},
		{"too old", 1, aged(life+time.Hour, life+time.Hour), "[]"},
		{"a jump of the clocks", 1, aged(life+time.Hour, time.Hour), "[p1]"},
	} {
		g := soundGroup()
		transition.UnitsSeen(&g, []record.Unit{running("db", "", 0)}, now)
		for i := byte(1); i <= c.updates; i++ {
			point := record.KeptData{Name: fmt.Sprint("p", i), Machine: "m1", Snapshot: oldSnapshot, Time: now}
			transition.UpdateBegan(&g, []record.Unit{running("db", "", i)}, point, transition.Cause{})
		}
		c.then(&g)
		var got []string
		for _, k := range g.Kept {
			got = append(got, k.Name)
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("%s: got %v, want %s", c.name, got, c.want)
		}
	}
}
