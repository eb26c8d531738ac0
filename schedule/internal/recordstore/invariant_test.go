package recordstore_test

import (
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func soundGroup() record.VolumeGroup {
	return record.VolumeGroup{
		ID:      "g",
		Volumes: []unit.Volume{{Name: "rows"}},
		Machine: "m1",
		Epoch:   "e",
		Latest:  "g/snap-e-2-2",
		Holders: []record.Holder{{Machine: "m2", Snapshot: "g/snap-e-1-1"}},
		Kept:    []record.KeptData{{Name: "d-1", Machine: "m1", Snapshot: "g/kept-d-1-1"}},
	}
}

func TestAChangeThatBreaksAnInvariantIsNotWritten(t *testing.T) {
	for want, change := range map[string]func(*record.VolumeGroup){
		`has the ID "other"`:          func(g *record.VolumeGroup) { g.ID = "other" },
		"rows has no source":          func(g *record.VolumeGroup) { g.Machine = "" },
		"rows has no epoch":           func(g *record.VolumeGroup) { g.Epoch = "" },
		"rows is listed twice":        func(g *record.VolumeGroup) { g.Volumes = append(g.Volumes, g.Volumes[0]) },
		"is of another epoch":         func(g *record.VolumeGroup) { g.Epoch = "f" },
		"is of another group":         func(g *record.VolumeGroup) { g.Holders[0].Snapshot = "h/snap-e-1-1" },
		"source m1 is a holder":       func(g *record.VolumeGroup) { g.Holders[0].Machine = "m1" },
		"m2 is listed twice":          func(g *record.VolumeGroup) { g.Holders = append(g.Holders, g.Holders[0]) },
		"counts without a snapshot":   func(g *record.VolumeGroup) { g.Holders[0].Snapshot = "" },
		"counts with a damaged copy":  func(g *record.VolumeGroup) { g.Holders[0].Damaged = true },
		"d-1 has no machine":          func(g *record.VolumeGroup) { g.Kept[0].Machine = "" },
		"changes without a new epoch": func(g *record.VolumeGroup) { g.Machine = "m3" },
		"d-1 loses its record":        func(g *record.VolumeGroup) { g.Kept = nil },
	} {
		reg := recordstore.New(memory.New(), recordstore.Config{})
		if err := reg.UpdateVolumeGroup(t.Context(), "g", func(g *record.VolumeGroup) error { *g = soundGroup(); return nil }); err != nil {
			t.Fatal(err)
		}
		err := reg.UpdateVolumeGroup(t.Context(), "g", func(g *record.VolumeGroup) error { change(g); return nil })
		if !errors.As(err, new(*record.InvalidError)) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an InvalidError with %q", err, want)
		}
		if all, err := reg.VolumeGroups(t.Context()); err != nil || !reflect.DeepEqual(all[0], soundGroup()) {
			t.Errorf("%s: got %+v and %v, want the old record", want, all, err)
		}
	}
}

func TestAStoredFaultBlocksNoOtherChange(t *testing.T) {
	store := memory.New()
	const faulty = `{"id":"g","volumes":[{"name":"rows"}],"machineID":"m1","epoch":"e","holders":[{"machineID":"m2"}]}`
	if _, err := store.Set(t.Context(), recordstore.DefaultPrefix+"/groups/g", faulty, kv.SetOptions{}); err != nil {
		t.Fatal(err)
	}
	err := recordstore.New(store, recordstore.Config{}).UpdateVolumeGroup(t.Context(), "g", func(g *record.VolumeGroup) error {
		g.Fault = "the pool lacks its data"
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}
