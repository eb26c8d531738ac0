package recordstore_test

import (
	"errors"
	"testing"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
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
