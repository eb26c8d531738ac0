package recordstore

import (
	"strings"
	"testing"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestUnitIsReportedWithItsFile(t *testing.T) {
	store := memory.New()
	defer store.Close()
	r := New(store, Config{})
	f, err := unit.Parse([]byte("[Service]\nExecStart=/bin/true\n"))
	if err != nil {
		t.Fatal(err)
	}
	if err := r.CreateUnit(t.Context(), "a.service", f, record.Loaded); err != nil {
		t.Fatal(err)
	}
	object, err := store.Get(t.Context(), r.keys.object("a.service"), kv.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	c := newCache(r, Scope{Machine: "m1"})
	reported := func() bool { return len(c.changes.units) > 0 }

	c.applyWatched(t, kv.Event{Action: kv.ActionCreate, Node: object.Node})
	if reported() || len(c.files) > 0 {
		t.Errorf("not scheduled: reported %v with %d files", reported(), len(c.files))
	}
	// A local write has no unit file.
	here := kv.Event{Action: kv.ActionCreate, Node: kv.Node{Key: r.keys.scheduled("a.service"), Value: "m1"}}
	c.update(nil, func() { c.apply(here) })
	if reported() {
		t.Error("scheduled here: the unit is reported before its file is there")
	}
	c.applyWatched(t, here)
	if u, err := c.unit("a.service"); !reported() || err != nil || u.Machine != "m1" {
		t.Errorf("with its file: reported %v, got %+v, %v", reported(), u, err)
	}
	clear(c.changes.units)
	here.Node.Value = "m2"
	c.applyWatched(t, here)
	c.removeUnusedFiles()
	if !reported() || len(c.files) != 0 {
		t.Errorf("moved away: reported %v, %d files are kept", reported(), len(c.files))
	}
}

// applyWatched applies an event as the watch does.
func (c *Cache) applyWatched(t *testing.T, ev kv.Event) {
	t.Helper()
	files, err := c.filesAfter(t.Context(), ev)
	if err != nil {
		t.Fatal(err)
	}
	c.update(files, func() { c.apply(ev) })
}

// A cache must accept any keys and values, and must be empty after their removal.
func FuzzCacheSurvivesAnyKeys(f *testing.F) {
	f.Add("job/a.service/object", `{"Name":"a.service","UnitHash":[1,2,3]}`)
	f.Add("job/a.service/object\njob/a.service/target", "m1")
	f.Add("job/a.service", "a file where a directory should be")
	f.Add("states/a.service/m1", `{"unitHash":"e98140114e2c37758189ccbd33500b5f270a4d01"}`)
	f.Add("machines/m1/object\nmachines/m1/metadata/k", `{"ID":"m1","PublicIP":"x"}`)
	f.Add("lease/engine-leader\n", "m1")
	store := memory.New()
	f.Cleanup(func() { store.Close() })
	r := New(store, Config{})
	f.Fuzz(func(t *testing.T, paths, value string) {
		for _, scope := range []Scope{{}, {States: true}, {Machine: "m1"}} {
			c := newCache(r, scope)
			var nodes []kv.Node
			for path := range strings.Lines(paths) {
				n := kv.Node{Key: kv.Join(string(r.keys), strings.TrimSpace(path)), Value: value}
				nodes = append(nodes, n)
				c.applyWatched(t, kv.Event{Action: kv.ActionSet, Node: n})
			}
			c.Units()
			c.Machines()
			for _, n := range nodes {
				c.applyWatched(t, kv.Event{Action: kv.ActionDelete, Node: kv.Node{Key: n.Key}})
			}
			c.removeUnusedFiles()
			if n := len(c.records.units) + len(c.records.machines) + len(c.records.states) + len(c.files) + len(c.units) + len(c.machines); n != 0 {
				t.Errorf("scope %+v: %d records are left after all of %q with %q are removed", scope, n, paths, value)
			}
		}
	})
}
