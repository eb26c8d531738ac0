package deploy_test

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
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
	w.ok(w.reg.CreateUnit(w.Context(), name, f, desired))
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

func (levelBeforeDefaults) Level() int { return 0 }

func TestAnOlderClusterGetsNoDefaults(t *testing.T) {
	simulate(t, func(w *world) {
		server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(recordstore.New(w.store, recordstore.Config{Level: levelBeforeDefaults{}})), Backend: backend.Sources{Images: w}})
		w.ok(err)
		listener := newPipes(w.Context())
		go server.Serve(w.Context(), listener)
		w.client, err = api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.dial})
		w.ok(err)
		defer w.client.Close()
		folder := files("-- cache.container --\n" + plainCache)
		u, _, err := deploy.ReadUnit(w.Context(), w.client, folder, "cache.container")
		w.ok(err)
		w.ok(w.client.PutUnit(w.Context(), api.NewUnit(u.Name, u.File, record.Launched)))
		if got := w.storedText("cache.container"); got != plainCache || u.File.String() != plainCache {
			t.Errorf("got %q from the server and %q from ReadUnit, want %q", got, u.File, plainCache)
		}
	})
}

func TestAClientWithoutDefaultsGetsThemFromTheServer(t *testing.T) {
	const project = "services: {db: {image: db, restart: always, ports: ['5432:5432'], volumes: [rows:/rows]}}\nvolumes: {rows: {}}"
	const defaults = `(?s).*\nPrivatePorts=yes\nAdmit=own\nPool=auto\n.*`
	simulate(t, func(w *world) {
		w.guardData()
		w.ok(w.applyProject("shop", project, deploy.PlanOptions{}))
		before := w.everything()
		w.ok(errors.Join(w.putRaw("shop", project), w.commitRaw("shop", project, nil)))
		time.Sleep(time.Minute)
		w.want(w.everything(), regexp.QuoteMeta(before))

		u := w.readProject("program", project).Units[0]
		w.ok((*registry.Registry)(w.reg).CreateUnit(w.Context(), u.Name, u.File, record.Inactive))
		w.ok(errors.Join(w.putRaw("unit", project), w.commitRaw("release", project, nil)))
		time.Sleep(time.Minute)
		for _, name := range []string{"shop", "program", "unit", "release"} {
			w.want(w.storedText(name+"-db.container"), defaults)
		}
		plan, err := deploy.NewPlan(w.Context(), w.client, w.readProject("release", project), deploy.PlanOptions{})
		w.ok(err)
		w.want(plan.Changes, `\[\]`)
	})
}

func TestTheToolsOfFleetSeeTheirOwnFile(t *testing.T) {
	simulate(t, func(w *world) {
		w.guardData()
		server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(w.reg)})
		w.ok(err)
		for name, text := range map[string]string{
			"plain.service": "[Service]\nExecStart=/db\nStateDirectory=plain\n",
			"rules.service": "[X-Fleet]\nConflicts=web*\nBackup=all\n\n[Service]\nExecStart=/db\nStateDirectory=rules\n",
		} {
			w.ok(w.client.PutUnit(w.Context(), api.NewUnit(name, w.parse(text), record.Inactive)))
			w.want(w.storedText(name), ".*Pool=auto.*")
			request := httptest.NewRequest(http.MethodGet, "/fleet/v1/units/"+name, nil)
			request.Header.Set("User-Agent", "google-api-go-client/0.5")
			response := httptest.NewRecorder()
			server.ServeHTTP(response, request)
			var seen api.Unit
			w.ok(json.Unmarshal(response.Body.Bytes(), &seen))
			f, err := seen.File()
			w.ok(err)
			w.want(f, regexp.QuoteMeta(text))
		}
	})
}
