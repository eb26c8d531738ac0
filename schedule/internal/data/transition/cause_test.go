package transition_test

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// releaseOn lets a release give db a new file, after a pause. The point has the name of the release before.
func releaseOn(g *record.VolumeGroup, number int, pause time.Duration, isBack bool) {
	point := record.KeptData{Name: fmt.Sprint(number - 1), Machine: "m1", Snapshot: oldSnapshot, Time: g.LastUpdate.Add(pause)}
	cause := transition.Cause{Application: "shop", Release: number - 1, By: number, IsBack: isBack}
	cause.Files = map[string]string{"db": unit.Hash{byte(number - 1)}.String()}
	transition.UpdateBegan(g, []record.Unit{running("db", "shop", byte(number))}, point, cause)
}

func shopGroup() record.VolumeGroup {
	g := soundGroup()
	g.LastUpdate = now
	transition.UnitsSeen(&g, []record.Unit{running("db", "shop", 1)}, now)
	return g
}

func namesOf(g record.VolumeGroup) string {
	var names []string
	for _, k := range g.Kept {
		names = append(names, k.Name)
	}
	return fmt.Sprint(names)
}

func TestTheLastTenReleasesKeepTheirPoints(t *testing.T) {
	g := shopGroup()
	for number := 2; number <= 15; number++ {
		releaseOn(&g, number, time.Hour/time.Duration(number), false)
	}
	if got, want := namesOf(g), "[1 6 7 8 9 10 11 12 13 14]"; got != want {
		t.Errorf("got the points %s, want %s", got, want)
	}
}

func TestAPointFromBeforeARollbackIsNoDefaultAndGoesFirst(t *testing.T) {
	g := shopGroup()
	for number := 2; number <= 12; number++ {
		releaseOn(&g, number, time.Hour, number == 8 || number == 12)
	}
	advised, _ := g.UndoPoint()
	if got, want := namesOf(g)+" "+advised.Name, "[1 2 3 4 5 6 8 9 10 11] 10"; got != want {
		t.Errorf("got the points and the default %s, want %s", got, want)
	}
}

func TestAPointLacksTheJobOfAFailedRelease(t *testing.T) {
	g := shopGroup()
	units := []record.Unit{running("db", "shop", 1), running("migrate", "shop", 1)}
	transition.UpdateBegan(&g, units, record.KeptData{Time: now}, transition.Cause{})
	transition.UnitsSeen(&g, units[:1], now)
	transition.UnitsSeen(&g, units, now)
	if !transition.NeedsPoint(g, units[1]) {
		t.Error("a job that returns after its destruction needs no point")
	}
	releaseOn(&g, 2, time.Minute, false)
	if before := g.Kept[0].Update.Before; len(before) != 1 || before[0].Unit != "db" {
		t.Errorf("got the units %v, want only db", before)
	}
}

func TestARetryOfVersion040IsAPointLikeAnyOther(t *testing.T) {
	const stored = `{"id":"g","volumes":[{"Name":"rows"}],"machineID":"m1","kept":[
		{"name":"first","machineID":"m1","update":{"before":[{"name":"db","hash":"1"}],"after":[{"name":"db","hash":"2"}]}},
		{"name":"second","machineID":"m1","update":{"before":[{"name":"db","hash":"1"}],"after":[{"name":"db","hash":"3"}],"retryOf":"first"}}]}`
	var g record.VolumeGroup
	err := json.Unmarshal([]byte(stored), &g)
	if p, _ := g.UndoPoint(); err != nil || p.Name != "second" || !p.IsAdvisable() {
		t.Errorf("got %+v and %v, want the second point", p, err)
	}
}
