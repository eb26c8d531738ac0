package recordstore_test

import (
	"errors"
	"testing"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestAnUnreadableUnitWithTheNameOfARunCanBeDestroyed(t *testing.T) {
	const name = "shop-web-run-abcdefgh.container"
	store := openStore(t)
	reg := recordstore.New(store, recordstore.Config{})
	if _, err := store.Set(t.Context(), recordstore.DefaultPrefix+"job/"+name+"/object", "damaged", kv.SetOptions{}); err != nil {
		t.Fatal(err)
	}
	if err := reg.DestroyUnit(t.Context(), name); err != nil {
		t.Fatal(err)
	}
	if _, err := reg.Unit(t.Context(), name); !errors.Is(err, recordstore.ErrUnitNotFound) {
		t.Errorf("got %v, want ErrUnitNotFound", err)
	}
}

func TestALayoutWithAnEndedRunMakesItNoUserAgain(t *testing.T) {
	const run = "shop-web-run-abcdefgh.container"
	ctx, reg := t.Context(), recordstore.New(openStore(t), recordstore.Config{})
	check := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	file, err := unit.Parse([]byte("[Container]\nImage=example.com/app\nVolume=rows:/rows\n[X-Compose]\nService=web\nOneOff=yes\n"))
	check(err, reg.CreateUnit(ctx, run, file, record.Launched), reg.Schedule(ctx, run, "m1"))
	units, err := reg.Units(ctx)
	check(err, reg.RecordVolumes(ctx, layout.New(units, nil, nil), run, "m1"), reg.DestroyUnit(ctx, run))

	dropped, err := reg.Volumes(ctx)
	check(err, reg.RecordVolumes(ctx, layout.New(units, nil, dropped), run, "m1"))
	got, err := reg.Volumes(ctx)
	check(err)
	if len(got) != 1 || got[0].UsedBy(run) {
		t.Errorf("got the records %+v, want one without the run", got)
	}
}
