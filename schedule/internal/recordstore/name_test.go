package recordstore_test

import (
	"errors"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

func TestMachinesAreFoundByNameIDOrPrefix(t *testing.T) {
	names := record.Names{
		"a1": {Name: "m1"}, "a12": {Name: "m2"}, "b1": {}, "db7": {Name: "web"}, "e1": {Name: "db"},
		"b2": {Name: "m3", Down: true}, "f1": {Name: "m1", Down: true}, "f2": {Name: "a12", Down: true},
	}
	for text, want := range map[string]string{
		"m2":    "a12",
		"a1":    "a1",  // a whole ID beats a prefix
		"a12":   "a12", // and a name
		"b":     "b1",  // a machine that is down takes no prefix away
		"m1":    "a1",  // nor a name
		"m3":    "b2",
		"f1...": "f1",
		"db...": "db7",
		"db":    "found more than one machine for db: web (db7), db (e1)",
		"f":     "found more than one machine for f: m1 (f1), a12 (f2)",
		"m":     "machine does not exist",
		"m2...": "machine does not exist",
		"...":   "machine does not exist",
		"":      "machine does not exist",
	} {
		got, err := names.Find(text)
		if err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("Find(%q): got %q, want %q", text, got, want)
		}
	}
}

func TestNameIsTheHostNameOrTheShortIDAsText(t *testing.T) {
	for host, want := range map[string]string{"m2": "m2", "grün": "grün", "": "01234567", "a\n\x1b[2J": `"a\n\x1b[2J"`} {
		m := record.Machine{ID: "0123456789abcdef", Facts: map[string]string{"hostname": host}}
		if got := m.Name(); got != want {
			t.Errorf("host name %q: got %s, want %s", host, got, want)
		}
	}
}

func TestNameIsWrittenOnceAndOutlivesTheRegistration(t *testing.T) {
	ctx, store := t.Context(), openStore(t)
	r := recordstore.New(store, recordstore.Config{})
	named := func(name string) record.Machine {
		return record.Machine{ID: "0123456789", Identity: "x", Facts: map[string]string{"hostname": name}}
	}
	written := func() uint64 {
		ev, err := store.Get(ctx, recordstore.DefaultPrefix+"machines/0123456789/name", kv.GetOptions{})
		if err != nil {
			t.Fatal(err)
		}
		return ev.Node.ModifiedIndex
	}
	check := func(after string, err error, want record.NamedMachine) {
		t.Helper()
		names, readErr := r.Names(ctx)
		if got := names["0123456789"]; err != nil || readErr != nil || got != want {
			t.Fatalf("after %s: got %+v, %v, want %+v", after, got, errors.Join(err, readErr), want)
		}
	}
	_, err := r.Join(ctx, named("m1"), "first", time.Minute)
	check("Join", err, record.NamedMachine{Name: "m1"})
	first := written()
	reg, err := r.Join(ctx, named("m1"), "second", time.Minute)
	check("a restart", err, record.NamedMachine{Name: "m1"})
	if err := reg.Heartbeat(ctx); err != nil || written() != first {
		t.Errorf("a restart and a heartbeat: got %v and a write at %d, want only the write at %d", err, written(), first)
	}
	check("Update and Leave", errors.Join(reg.Update(ctx, named("m2")), reg.Leave(ctx)), record.NamedMachine{Name: "m2", Down: true})
	if o, err := r.Overview(ctx); err != nil || o.MachineName("0123456789") != "m2" || len(o.Machines) != 0 {
		t.Errorf("Overview: got %q, %v, %v, want m2 and no machines", o.MachineName("0123456789"), o.Machines, err)
	}
	check("ForgetName", r.ForgetName(ctx, "0123456789"), record.NamedMachine{})
}

func TestTheStatusTellsALostMachineFromOneWithItsName(t *testing.T) {
	ctx, r := t.Context(), recordstore.New(openStore(t), recordstore.Config{})
	for _, id := range []string{"old", "new"} {
		reg, err := r.Join(ctx, record.Machine{ID: id, Identity: id, Facts: map[string]string{"hostname": "m1"}}, id, time.Minute)
		if err == nil && id == "old" {
			err = reg.Leave(ctx)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	o, err := r.Overview(ctx)
	if got, want := o.MachineName("old")+", "+o.MachineName("new"), "m1 (former), m1"; err != nil || got != want {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
	names, err := r.Names(ctx)
	if got, want := names.Of("old")+", "+names.Of("new"), "m1 (former), m1"; err != nil || got != want {
		t.Errorf("Names: got %q, %v, want %q", got, err, want)
	}
}
