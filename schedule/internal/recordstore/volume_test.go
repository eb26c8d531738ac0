package recordstore_test

import (
	"errors"
	"testing"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestALayoutWithAnEndedUnitUndoesNoForget(t *testing.T) {
	ctx, store := t.Context(), memory.New()
	defer store.Close()
	reg := recordstore.New(store, recordstore.Config{})
	check := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	const db = "db.container"
	file, err := unit.Parse([]byte("[Container]\nImage=example.com/app\nVolume=rows:/rows"))
	check(err, reg.CreateUnit(ctx, db, file, record.Launched), reg.Schedule(ctx, db, "m1"))
	units, err := reg.Units(ctx)
	check(err, reg.RecordVolumes(ctx, layout.New(units, nil, nil), db, "m1"))
	check(reg.DestroyUnit(ctx, db), reg.ForgetVolume(ctx, "rows", "m1"))

	forgotten, err := reg.Volumes(ctx)
	check(err, reg.RecordVolumes(ctx, layout.New(units, nil, forgotten), db, "m1"))
	got, err := reg.Volumes(ctx)
	check(err)
	if len(got) != 1 || !got[0].Forgotten {
		t.Errorf("got the records %+v, want one that is forgotten", got)
	}
}
