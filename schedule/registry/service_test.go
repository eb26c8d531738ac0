package registry_test

import (
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

func TestAnEarlierUnitKeepsIgnoringTheOptionsOfServices(t *testing.T) {
	const name = "a.service"
	ctx, store := t.Context(), openStore(t)
	r := registry.New(store, registry.Config{})
	old, err1 := unit.Parse([]byte("[Service]\nExecStart=/bin/true\n[X-Fleet]\nHost=m1\nAtMostOnce=yes\n"))
	next, err2 := unit.Parse([]byte("[Service]\nExecStart=/bin/true\n[X-Fleet]\nAtMostOnce=yes\n"))
	file, err3 := json.Marshal(map[string]string{"Raw": old.String()})
	object, err4 := json.Marshal(struct {
		Name     string
		UnitHash [20]byte
	}{name, old.Hash()})
	_, err5 := store.Set(ctx, registry.DefaultPrefix+"unit/"+old.Hash().String(), string(file), kv.SetOptions{})
	_, err6 := store.Set(ctx, registry.DefaultPrefix+"job/"+name+"/object", string(object), kv.SetOptions{})
	want := func(f *unit.File, lease time.Duration, err error) {
		t.Helper()
		u, errRead := r.Unit(ctx, name)
		data, errEncode := r.EncodeAssignment(registry.Assignment{name: {Unit: u}}, nil)
		saved, errDecode := r.DecodeAssignment(data)
		for _, u := range []registry.Unit{u, saved[name].Unit} {
			if err := errors.Join(err, errRead, errEncode, errDecode); err != nil || u.Hash != f.Hash() || u.Options.AtMostOnce != lease {
				t.Fatalf("got the file %s with the lease %v, %v, want %s with %v", u.Hash.Short(), u.Options.AtMostOnce, err, f.Hash().Short(), lease)
			}
		}
	}
	want(old, 0, errors.Join(err1, err2, err3, err4, err5, err6))
	want(next, unit.MinLease, errors.Join(r.RollOut(ctx, name, next), r.SwapFile(ctx, name, old.Hash(), next.Hash())))
	want(old, 0, r.SwapFile(ctx, name, next.Hash(), old.Hash()))
}

func TestOnlyOneMachineHasTheLeaseOfAUnit(t *testing.T) {
	ctx, r := t.Context(), registry.New(openStore(t), registry.Config{})
	lease := func(id, identity string) *registry.UnitLease {
		return r.UnitLease("db.service", registry.Machine{ID: id, Identity: identity, Facts: map[string]string{"hostname": id}})
	}
	first, restarted, clone, other := lease("m1", "a"), lease("m1", "a"), lease("m1", "b"), lease("m2", "c")
	keep := func(l *registry.UnitLease, holder string) {
		t.Helper()
		err := l.Keep(ctx, time.Minute)
		if held, _ := errors.AsType[*registry.LeaseHeldError](err); (err == nil) != (holder == "") || err != nil && (held == nil || held.Machine != holder) {
			t.Fatalf("got %v, want the holder %q", err, holder)
		}
	}
	keep(first, "")
	keep(other, "m1")
	keep(clone, "m1")
	keep(restarted, "")
	if err := errors.Join(first.Release(ctx), other.Release(ctx)); err != nil { // neither has it
		t.Fatal(err)
	}
	keep(other, "m1")
	if err := restarted.Release(ctx); err != nil {
		t.Fatal(err)
	}
	keep(other, "")
	keep(restarted, "m2")
}
