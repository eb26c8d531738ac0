package recordstore_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestDataGoesOnlyToAMachineOnWhichItsOwnerHasTheSameIDs(t *testing.T) {
	ctx, store := t.Context(), memory.New()
	defer store.Close()
	reg := recordstore.New(store, recordstore.Config{})
	check := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	layout := func() *layout.Layout {
		l, err := reg.Layout(ctx)
		check(err)
		return l
	}
	for id, users := range map[string]string{"m1": "ann=1000,bob=1001", "m2": "bob=1000,ann=1001", "m3": "ann=1000,bob=1002"} {
		facts := map[string]string{"hostname": id, "podman": "5.4.2", "btrfs": "yes", "owner-ids": users}
		_, err := reg.Join(ctx, record.Machine{ID: id, Facts: facts}, "1", time.Hour)
		check(err)
	}
	file, err := unit.Parse([]byte("[Container]\nImage=example.com/app\nVolume=rows:/rows\n[X-Fleet]\nOwner=ann"))
	check(err, reg.CreateUnit(ctx, "db.container", file, record.Launched), reg.Schedule(ctx, "db.container", "m1"))
	l := layout()
	check(reg.RecordVolumes(ctx, l, "db.container", "m1"), reg.RecordOwnerIDs(ctx, l, "db.container", "m1"))
	wantRefusal := func(kind string, err error) {
		t.Helper()
		const want = "the user ann has other IDs on m2 (1001) than the files of volume rows (1000)"
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", kind, err, want)
		}
	}

	_, err = layout().PlanVolumeMove("rows", "m1", "m2")
	wantRefusal("a move", err)
	_, err = layout().PlanVolumeMove("rows", "m1", "m3")
	check(err)

	g := record.VolumeGroup{ID: "g", Machine: "m1", Epoch: "e", Volumes: []unit.Volume{{Name: "rows"}}}
	g.Holders = []record.Holder{{Machine: "m2", Snapshot: "g/snap-e-1-1"}, {Machine: "m3", Snapshot: "g/snap-e-1-1"}}
	check(reg.UpdateVolumeGroup(ctx, g.ID, func(stored *record.VolumeGroup) error { *stored = g; return nil }))
	_, err = layout().CheckHolder(g, "m2")
	wantRefusal("a holder", err)
	check(reg.Deregister(ctx, "m1"))
	for _, cause := range []record.MoveCause{record.MoveFailover, record.MoveRestore} {
		_, err = layout().PlanGroupMove(g, cause, "m2")
		wantRefusal(fmt.Sprint(cause), err)
	}
	if m, err := layout().PlanGroupMove(g, record.MoveFailover, ""); err != nil || m.To != "m3" {
		t.Errorf("an automatic fail-over: got %q and %v, want m3", m.To, err)
	}
}
