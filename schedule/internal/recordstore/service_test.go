package recordstore_test

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestAnEarlierUnitKeepsIgnoringTheOptionsOfServices(t *testing.T) {
	const name = "a.service"
	ctx, store := t.Context(), openStore(t)
	r := recordstore.New(store, recordstore.Config{})
	old, err1 := unit.Parse([]byte("[Service]\nExecStart=/bin/true\n[X-Fleet]\nHost=m1\nAtMostOnce=yes\nCopies=many\n"))
	next, err2 := unit.Parse([]byte("[Service]\nExecStart=/bin/true\n[X-Fleet]\nAtMostOnce=yes\n"))
	file, err3 := json.Marshal(map[string]string{"Raw": old.String()})
	object, err4 := json.Marshal(struct {
		Name     string
		UnitHash [20]byte
	}{name, old.Hash()})
	_, err5 := store.Set(ctx, recordstore.DefaultPrefix+"unit/"+old.Hash().String(), string(file), kv.SetOptions{})
	_, err6 := store.Set(ctx, recordstore.DefaultPrefix+"job/"+name+"/object", string(object), kv.SetOptions{})
	want := func(f *unit.File, lease time.Duration, err error) {
		t.Helper()
		u, errRead := r.Unit(ctx, name)
		data, errEncode := r.EncodeAssignment(recordstore.Assignment{name: {Unit: u}}, nil)
		saved, errDecode := r.DecodeAssignment(data)
		for _, u := range []record.Unit{u, saved[name].Unit} {
			if err := errors.Join(err, errRead, errEncode, errDecode); err != nil || u.Hash != f.Hash() || u.Options.AtMostOnce != lease {
				t.Fatalf("got the file %s with the lease %v, %v, want %s with %v", u.Hash.Short(), u.Options.AtMostOnce, err, f.Hash().Short(), lease)
			}
		}
	}
	want(old, 0, errors.Join(err1, err2, err3, err4, err5, err6))
	want(next, unit.MinLease, errors.Join(r.RollOut(ctx, name, next), r.SwapFile(ctx, name, old.Hash(), next.Hash())))
	want(old, 0, r.SwapFile(ctx, name, next.Hash(), old.Hash()))
}

func fleetFile(t *testing.T, options string) *unit.File {
	f, err := unit.Parse([]byte("[Service]\nExecStart=/bin/true\n[X-Fleet]\n" + options))
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func TestOnlyAStoredUnitMayHaveAnInvalidAllowFrom(t *testing.T) {
	for options, want := range map[string]string{
		"AllowFrom=office\nExpose=80:8080": `line 4: AllowFrom "office" is neither`,
		"Allowfrom=::1\nExpose=80:8080":    `line 4: unrecognized requirement in [X-Fleet] section: "Allowfrom", did you mean "AllowFrom"?`,
		"AllowFrom=all\nAtMostOnce=yes":    "line 4: AllowFrom needs Expose=",
		"AllowFrom=all":                    "line 4: AllowFrom needs Expose=",
	} {
		ctx, store, f := t.Context(), openStore(t), fleetFile(t, options)
		r := recordstore.New(store, recordstore.Config{})
		_, err := r.Admit(ctx, "new.service", f, record.Launched, "")
		if _, ok := errors.AsType[*record.InvalidError](err); !ok || !strings.Contains(err.Error(), want) {
			t.Errorf("a new unit with %q: got %v, want %s", options, err, want)
		}

		file, err1 := json.Marshal(map[string]string{"Raw": f.String()})
		object, err2 := json.Marshal(map[string]any{"Name": "old.service", "UnitHash": [20]byte(f.Hash()), "Services": true})
		_, err3 := store.Set(ctx, recordstore.DefaultPrefix+"unit/"+f.Hash().String(), string(file), kv.SetOptions{})
		_, err4 := store.Set(ctx, recordstore.DefaultPrefix+"job/old.service/object", string(object), kv.SetOptions{})
		u, err := r.Unit(ctx, "old.service")
		if err := errors.Join(err, err1, err2, err3, err4); err != nil || u.Options.AllowFrom != nil || (u.Options.Routes != nil) != strings.Contains(options, "Expose") {
			t.Errorf("a stored unit with %q: got %+v, %v, want its options without AllowFrom", options, u.Options, err)
		}
	}
}

func TestOnlyOneMachineHasTheLeaseOfAUnit(t *testing.T) {
	ctx, r := t.Context(), recordstore.New(openStore(t), recordstore.Config{})
	lease := func(id, identity string) *recordstore.UnitLease {
		return r.UnitLease("db.service", record.Machine{ID: id, Identity: identity, Facts: map[string]string{"hostname": id}})
	}
	first, restarted, clone, other := lease("m1", "a"), lease("m1", "a"), lease("m1", "b"), lease("m2", "c")
	keep := func(l *recordstore.UnitLease, holder string) {
		t.Helper()
		err := l.Keep(ctx, time.Minute)
		if held, _ := errors.AsType[*recordstore.LeaseHeldError](err); (err == nil) != (holder == "") || err != nil && (held == nil || held.Machine != holder) {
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
