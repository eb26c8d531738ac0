package deploy_test

import (
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/backend"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

const plainCache = "[Container]\nImage=registry.example/cache\n"

// storeAsBefore stores a file as an earlier release did: without defaults.
func (w *world) storeAsBefore(name, text string, desired record.State) {
	f, err := unit.Parse([]byte(text))
	w.ok(err)
	w.ok(w.client.PutUnit(w.Context(), api.NewUnit(name, f, desired)))
}

func (w *world) storedText(name string) string {
	u, err := w.client.Unit(w.Context(), name)
	w.ok(err)
	f, err := u.File()
	w.ok(err)
	return f.String()
}

func TestTheNextApplyShowsAndWritesANewDefault(t *testing.T) {
	simulate(t, func(w *world) {
		w.storeAsBefore("cache.container", plainCache, record.Launched)
		const folder = "-- cache.container --\n" + plainCache
		plan, err := w.planFor(folder)
		w.ok(err)
		w.want(plan.Warnings, `\[cache.container: its private ports now admit only .*\]`)
		w.want(plan.Diff(plan.Changes[0]), `(?s).*\+ ?Admit=own.*`)
		_, err = w.carryOut(w.Context(), plan, nil)
		w.ok(err)
		for _, again := range []string{folder, "-- cache.container --\n" + w.storedText("cache.container")} {
			out, err := w.apply(files(again), deploy.PlanOptions{})
			if out != "" || err != nil {
				t.Errorf("apply of\n%s\ngot %q and %v, want no change", again, out, err)
			}
		}
	})
}

func TestTheInstancesOfATemplateGetItsNewDefault(t *testing.T) {
	simulate(t, func(w *world) {
		w.storeAsBefore("cache@.container", plainCache, record.Inactive)
		w.storeAsBefore("cache@a.container", plainCache, record.Launched)
		folder := files("-- cache@.container --\n" + plainCache)
		_, err := w.apply(folder, deploy.PlanOptions{})
		w.ok(err)
		w.want(w.storedText("cache@a.container"), `(?s).*Admit=own.*`)
		out, err := w.apply(folder, deploy.PlanOptions{})
		w.ok(err)
		w.want(out, "")
	})
}

func TestANewDefaultIsNoConflictForAnUpload(t *testing.T) {
	path := filepath.Join(t.TempDir(), "cache.container")
	simulate(t, func(w *world) {
		w.ok(os.WriteFile(path, []byte(plainCache), 0o644))
		w.storeAsBefore("cache.container", plainCache, record.Inactive)
		replace := deploy.UploadOptions{Replace: []record.State{record.Inactive}}
		for i, step := range []struct {
			options deploy.UploadOptions
			want    deploy.Outcome
		}{{want: deploy.Same}, {replace, deploy.Stored}, {want: deploy.Same}, {replace, deploy.Same}} {
			got, err := deploy.Upload(w.Context(), w.client, path, step.options)
			if got.Outcome != step.want || err != nil {
				t.Errorf("step %d: got %q and %v, want %q", i, got.Outcome, err, step.want)
			}
		}
		w.want(w.storedText("cache.container"), `(?s).*Admit=own.*`)
	})
}

type levelBeforeDefaults struct{}

func (levelBeforeDefaults) Level() int { return 6 }

func TestAnOlderClusterGetsNoDefaults(t *testing.T) {
	simulate(t, func(w *world) {
		server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(recordstore.New(w.store, recordstore.Config{Level: levelBeforeDefaults{}})), Backend: backend.Sources{Images: w}})
		w.ok(err)
		listener := pipes{w.Context(), make(chan net.Conn)}
		go server.Serve(w.Context(), listener)
		w.client, err = api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.dial})
		w.ok(err)
		defer w.client.Close()
		folder := files("-- cache.container --\n" + plainCache)
		_, err = w.apply(folder, deploy.PlanOptions{})
		w.ok(err)
		u, _, err := deploy.ReadUnit(w.Context(), w.client, folder, "cache.container")
		w.ok(err)
		if got := w.storedText("cache.container"); got != plainCache || u.File.String() != plainCache {
			t.Errorf("got %q from apply and %q from ReadUnit, want %q", got, u.File, plainCache)
		}
	})
}
