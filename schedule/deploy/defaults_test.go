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
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
)

const plainCache = "[Container]\nImage=registry.example/cache\n"

func TestTheNextApplyShowsAndWritesANewDefault(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.StoreAsBefore("cache.container", plainCache, record.Launched)
		const folder = "-- cache.container --\n" + plainCache
		plan, err := w.PlanFor(folder)
		w.OK(err)
		w.Want(plan.Warnings, `\[cache.container: its private ports now admit only .*\]`)
		w.Want(plan.Diff(plan.Changes[0]), `(?s).*\+ ?Admit=own.*`)
		_, err = w.CarryOut(w.Context(), plan, nil)
		w.OK(err)
		for _, again := range []string{folder, "-- cache.container --\n" + w.StoredText("cache.container")} {
			out, err := w.Apply(fakecluster.Files(again), deploy.PlanOptions{})
			if out != "" || err != nil {
				t.Errorf("apply of\n%s\ngot %q and %v, want no change", again, out, err)
			}
		}
	})
}

func TestTheInstancesOfATemplateGetItsNewDefault(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.StoreAsBefore("cache@.container", plainCache, record.Inactive)
		w.StoreAsBefore("cache@a.container", plainCache, record.Launched)
		folder := fakecluster.Files("-- cache@.container --\n" + plainCache)
		_, err := w.Apply(folder, deploy.PlanOptions{})
		w.OK(err)
		w.Want(w.StoredText("cache@a.container"), `(?s).*Admit=own.*`)
		out, err := w.Apply(folder, deploy.PlanOptions{})
		w.OK(err)
		w.Want(out, "")
	})
}

func TestANewDefaultIsNoConflictForAnUpload(t *testing.T) {
	path := filepath.Join(t.TempDir(), "cache.container")
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.OK(os.WriteFile(path, []byte(plainCache), 0o644))
		w.StoreAsBefore("cache.container", plainCache, record.Inactive)
		replace := deploy.UploadOptions{Replace: []record.State{record.Inactive}}
		for i, step := range []struct {
			options deploy.UploadOptions
			want    deploy.Outcome
		}{{want: deploy.Same}, {replace, deploy.Stored}, {want: deploy.Same}, {replace, deploy.Same}} {
			got, err := deploy.Upload(w.Context(), w.Client, path, step.options)
			if got.Outcome != step.want || err != nil {
				t.Errorf("step %d: got %q and %v, want %q", i, got.Outcome, err, step.want)
			}
		}
		w.Want(w.StoredText("cache.container"), `(?s).*Admit=own.*`)
	})
}

type levelBeforeDefaults struct{}

func (levelBeforeDefaults) Level() int { return 0 }

func TestAnOlderClusterGetsNoDefaults(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(recordstore.New(w.Store, recordstore.Config{Level: levelBeforeDefaults{}})), Backend: backend.Sources{Images: w}})
		w.OK(err)
		listener := fakecluster.NewPipes(w.Context())
		go server.Serve(w.Context(), listener)
		w.Client, err = api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.Dial})
		w.OK(err)
		defer w.Client.Close()
		folder := fakecluster.Files("-- cache.container --\n" + plainCache)
		u, _, err := deploy.ReadUnit(w.Context(), w.Client, folder, "cache.container")
		w.OK(err)
		w.OK(w.Client.PutUnit(w.Context(), api.NewUnit(u.Name, u.File, record.Launched)))
		if got := w.StoredText("cache.container"); got != plainCache || u.File.String() != plainCache {
			t.Errorf("got %q from the server and %q from ReadUnit, want %q", got, u.File, plainCache)
		}
	})
}

func TestAClientWithoutDefaultsGetsThemFromTheServer(t *testing.T) {
	const project = "services: {db: {image: db, restart: always, ports: ['5432:5432'], volumes: [rows:/rows]}}\nvolumes: {rows: {}}"
	const defaults = `(?s).*\nPrivatePorts=yes\nAdmit=own\nPool=auto\n.*`
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.GuardData()
		w.OK(applyProject(w, "shop", project, deploy.PlanOptions{}))
		before := everything(w)
		w.OK(errors.Join(putRaw(w, "shop", project), commitRaw(w, "shop", project, nil)))
		time.Sleep(time.Minute)
		w.Want(everything(w), regexp.QuoteMeta(before))

		u := readProject(w, "program", project).Units[0]
		w.OK((*registry.Registry)(w.Registry).CreateUnit(w.Context(), u.Name, u.File, record.Inactive))
		w.OK(errors.Join(putRaw(w, "unit", project), commitRaw(w, "release", project, nil)))
		time.Sleep(time.Minute)
		for _, name := range []string{"shop", "program", "unit", "release"} {
			w.Want(w.StoredText(name+"-db.container"), defaults)
		}
		plan, err := deploy.NewPlan(w.Context(), w.Client, readProject(w, "release", project), deploy.PlanOptions{})
		w.OK(err)
		w.Want(plan.Changes, `\[\]`)
	})
}

func TestTheToolsOfFleetSeeTheirOwnFile(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.GuardData()
		server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(w.Registry)})
		w.OK(err)
		for name, text := range map[string]string{
			"plain.service": "[Service]\nExecStart=/db\nStateDirectory=plain\n",
			"rules.service": "[X-Fleet]\nConflicts=web*\nBackup=all\n\n[Service]\nExecStart=/db\nStateDirectory=rules\n",
		} {
			w.OK(w.Client.PutUnit(w.Context(), api.NewUnit(name, w.Parse(text), record.Inactive)))
			w.Want(w.StoredText(name), ".*Pool=auto.*")
			request := httptest.NewRequest(http.MethodGet, "/fleet/v1/units/"+name, nil)
			request.Header.Set("User-Agent", "google-api-go-client/0.5")
			response := httptest.NewRecorder()
			server.ServeHTTP(response, request)
			var seen api.Unit
			w.OK(json.Unmarshal(response.Body.Bytes(), &seen))
			f, err := seen.File()
			w.OK(err)
			w.Want(f, regexp.QuoteMeta(text))
		}
	})
}
