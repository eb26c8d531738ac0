package deploy_test

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/deploy/appdir"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/builds"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// workshop is a world whose API builds. The machine m3 has the architecture arm64 once mix has run. An image depends
// on the Dockerfile, the flags, and the files whose names end in .src. A Dockerfile with FAIL fails.
type workshop struct {
	*fakecluster.World
	dir     string
	server  *api.Server
	records kv.Store
	builds  []string // "NAME ARCH FILE... FLAG..."
	base    int      // version of the base in the registry; a pull takes it
	pulled  int
	lost    bool // no machine has the built images
}

func inWorkshop(t *testing.T, test func(w *workshop)) {
	fakecluster.Run(t, func(world *fakecluster.World) {
		w := &workshop{World: world, records: memory.New(), dir: filepath.Join(t.TempDir(), "shop")}
		w.serve(w)
		w.restart("amd64")
		test(w)
	})
}

func (w *workshop) serve(builder backend.Builder) {
	var err error
	w.server, err = api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(w.Registry), Backend: backend.Sources{Images: w.World, Builder: builder}})
	w.OK(err)
	w.Client, err = w.server.Client(api.ClientConfig{})
	w.OK(err)
	w.Cleanup(w.Client.Close)
}

func (w *workshop) restart(archOfM3 string) {
	w.Configure = func(c *agent.Config) {
		c.Machine.Facts["arch"] = "amd64"
		if c.Machine.ID == "m3" {
			c.Machine.Facts["arch"] = archOfM3
		}
	}
	for _, id := range []string{"m1", "m2", "m3"} {
		w.PowerOn(id)
	}
	time.Sleep(3 * time.Second)
}

func (w *workshop) Build(ctx context.Context, b unit.Build, files io.Reader, output io.Writer) (unit.Image, error) {
	if b.Pull {
		w.pulled = w.base
	}
	sum := sha256.New()
	fmt.Fprint(sum, b.Arch, b.Dockerfile, b.Flags, w.pulled)
	words := []string{b.Image, b.Arch}
	for archive := tar.NewReader(files); ; {
		h, err := archive.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err == nil && strings.HasSuffix(h.Name, ".src") {
			_, err = io.Copy(sum, archive)
		}
		if err != nil {
			return unit.Image{}, err
		}
		words = append(words, h.Name)
	}
	if _, err := io.Copy(io.Discard, files); err != nil {
		return unit.Image{}, err
	}
	w.builds = append(w.builds, strings.Join(append(words, b.Flags...), " "))
	fmt.Fprint(output, "STEP 1\r\n\x1b[1mSTEP\x1b[0m 2")
	if strings.Contains(string(b.Dockerfile), "FAIL") {
		return unit.Image{}, errors.New("exit status 1")
	}
	id := strings.ReplaceAll(fmt.Sprintf("%x", sum.Sum(nil)), "b", "0") // an image with "bad" in it exits
	w.lost = false
	return unit.Image{ID: id, IDs: map[string]string{b.Arch: id}}, builds.AddSource(ctx, w.records, id, b.Source)
}

func (w *workshop) BuildSources(ctx context.Context, ids []string) (all map[string][]string, err error) {
	all = map[string][]string{}
	for _, id := range ids {
		if err == nil && !w.lost {
			all[id], err = builds.Sources(ctx, w.records, id)
		}
	}
	return all, err
}

func (w *workshop) write(files ...string) {
	for pair := range slices.Chunk(files, 2) {
		name := filepath.Join(w.dir, pair[0])
		w.OK(errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(pair[1]), 0o644)))
	}
}

func (w *workshop) plan(o deploy.PlanOptions) (*deploy.Plan, error) {
	dir, err := appdir.Read(w.Context(), w.dir, appdir.Options{})
	if err != nil {
		return nil, err
	}
	plan, err := deploy.NewPlan(w.Context(), w.Client, dir.Folder, o)
	if err == nil {
		plan.Warnings = append(plan.Warnings, dir.Warnings...)
	}
	return plan, err
}

// expect applies the folder, and compares the builds and then the changes. It returns the warnings.
func (w *workshop) expect(o deploy.PlanOptions, want ...string) (warnings string) {
	w.Helper()
	w.builds = nil
	plan, err := w.plan(o)
	w.OK(err)
	if w.builds != nil {
		w.Errorf("the plan has built %q", w.builds)
	}
	w.OK(plan.Apply(w.Context(), w.Client, deploy.WaitOptions{}))
	got := w.builds
	for _, c := range plan.Changes {
		got = append(got, c.String())
	}
	if !slices.Equal(got, want) {
		w.Errorf("got  %q\nwant %q", got, want)
	}
	return fmt.Sprint(plan.Warnings)
}

func (w *workshop) stored(name string) *unit.File {
	w.Helper()
	u, err := w.Client.Unit(w.Context(), name)
	w.OK(err)
	f, err := u.File()
	w.OK(err)
	return f
}

var plain deploy.PlanOptions

func TestAPlanNamesTheLinesThatPodmanBuildsOtherwise(t *testing.T) {
	inWorkshop(t, func(w *workshop) {
		w.write("compose.yaml", "services: {web: {build: app}}", "app/Dockerfile", "FROM a\nCOPY --link a b\nCOPY --parents a b\nRUN <<END\ntrue\nEND")
		plan, err := w.plan(plain)
		w.OK(err)
		w.Want(plan.Warnings, `\[app/Dockerfile: line 3: Podman 5.4 refuses --parents: write one COPY for each folder\]`)
	})
}

func TestAnUnchangedContextBuildsAndRestartsNothing(t *testing.T) {
	inWorkshop(t, func(w *workshop) {
		w.write("compose.yaml", "services: {web: {build: {context: app, args: {LICENSE: hunter2}}}}",
			"app/Dockerfile", "FROM a", "app/.dockerignore", "*.pem\nnode_modules\n.dockerignore\nDockerfile", "app/a.src", "1",
			"app/deploy.pem", "top secret", "app/node_modules/big", strings.Repeat("x", 20<<20), "app/node_modules/x.service", "")
		const build = "localhost/shop-web amd64 a.src --build-arg=LICENSE=hunter2"
		w.expect(plain, build, "start shop-web.container")
		text := w.stored("shop-web.container").String()
		if strings.Contains(text, "X-File shop-web.build") || strings.Contains(text, "X-File app") || strings.Contains(text, "hunter2") || !strings.Contains(text, "Own=localhost/shop-web amd64=") {
			t.Errorf("the unit is\n%s", text)
		}

		w.dir = filepath.Join(t.TempDir(), "shop")
		w.write("compose.yaml", "services: {web: {build: {context: app, args: {LICENSE: hunter2}}}}",
			"app/Dockerfile", "FROM a", "app/.dockerignore", "*.pem\nnode_modules\n.dockerignore\nDockerfile", "app/a.src", "1", "app/new.pem", "")
		w.expect(plain)

		t.Log("a file that the image lacks is built once, and restarts nothing")
		w.write("app/README", "")
		const withReadme = "localhost/shop-web amd64 README a.src --build-arg=LICENSE=hunter2"
		w.expect(plain, withReadme)
		w.expect(plain)

		t.Log("an edit of the service keeps the image")
		w.write("compose.yaml", "services: {web: {user: '7', build: {context: app, args: {LICENSE: hunter2}}}}")
		w.expect(plain, "replace shop-web.container")

		t.Log("only a pull takes a new base")
		pull := deploy.PlanOptions{Pull: true}
		w.expect(pull, withReadme)
		w.base++
		w.expect(plain)
		w.expect(pull, withReadme, "replace shop-web.container")
		w.expect(plain)

		t.Log("a lost image is built again")
		w.lost = true
		w.expect(plain, withReadme)

		t.Log("after an undo, the folder comes back")
		w.write("app/a.src", "2")
		w.expect(plain, withReadme, "replace shop-web.container")
		w.OK(w.UndoRollouts("shop-web.container"))
		time.Sleep(time.Minute)
		w.expect(plain, withReadme, "replace shop-web.container")
	})
}

func TestAFailedBuildChangesNothing(t *testing.T) {
	inWorkshop(t, func(w *workshop) {
		w.write("compose.yaml", "services: {a: {build: a}, b: {build: b}}", "a/Dockerfile", "FROM a", "b/Dockerfile", "FROM b")
		w.expect(plain, "localhost/shop-a amd64 Dockerfile", "localhost/shop-b amd64 Dockerfile", "start shop-a.container", "start shop-b.container")
		before := w.stored("shop-a.container").String() + w.CountStarts()

		w.write("compose.yaml", "services: {a: {build: {context: a, args: [KEY=hunter2]}}, b: {build: b}, c: {image: c}}", "b/Dockerfile", "FAIL")
		plan, err := w.plan(plain)
		w.OK(err)
		shown := fmt.Sprint(plan.Builds, plan.Diff(deploy.Change{Unit: "shop-a.container"}))
		if want := "[build localhost/shop-a for amd64 from ./a (1 kB) build localhost/shop-b for amd64 from ./b (1 kB)]The image localhost/shop-a would be built.\n"; shown != want {
			t.Errorf("got %q, want %q", shown, want)
		}
		var lines []string
		err = plan.Apply(w.Context(), w.Client, deploy.WaitOptions{Report: func(e deploy.Event) { lines = append(lines, e.BuildOutput) }})
		const want = "shop-b.build: the build of localhost/shop-b for amd64 has failed, so nothing was changed: exit status 1"
		if _, ok := errors.AsType[*deploy.BuildError](err); !ok || err.Error() != want || strings.Join(lines, ",") != ",STEP 1,STEP 2,,STEP 1,STEP 2" {
			t.Errorf("got the error %v after %q", err, lines)
		}

		w.write("b/Dockerfile", "FROM b2")
		plan, err = w.plan(plain)
		w.OK(err)
		w.write("b/late.src", "")
		if err := plan.Apply(w.Context(), w.Client, deploy.WaitOptions{}); err == nil || !strings.Contains(err.Error(), "the files have changed") {
			t.Errorf("after an edit since the plan, got the error %v", err)
		}
		units, err := w.Client.Units(w.Context())
		if after := w.stored("shop-a.container").String() + w.CountStarts(); after != before || len(units) != 2 {
			t.Errorf("got %d units, the error %v, and\n%s\nwant\n%s", len(units), err, after, before)
		}
	})
}

func TestBuildsHaveDockersMeaning(t *testing.T) {
	for name, c := range map[string]struct {
		files []string
		want  []string
	}{
		"context outside the folder": {
			[]string{"compose.yaml", "services: {web: {build: {context: .., dockerfile: shop/My.file, target: run}}}", "My.file", "FROM a", "../a.src", "", "../.dockerignore", "shop"},
			[]string{"localhost/shop-web amd64 .dockerignore a.src --target=run", "start shop-web.container"},
		},
		"ignore file of a Dockerfile": {
			[]string{"compose.yaml", "services: {web: {build: .}}", "Dockerfile", "FROM a", ".dockerignore", "a.src", ".containerignore", "a.src", "Dockerfile.dockerignore", "*\n!a.src", "a.src", ""},
			[]string{"localhost/shop-web amd64 a.src", "start shop-web.container"},
		},
		"inline Dockerfile, and arguments with any text": {
			[]string{"compose.yaml", `services: {web: {build: {dockerfile_inline: "FROM a\nRUN b", network: host, args: {A: "1 \"2\"\n$$x 5% \\n", B: "", UNSET: }}}}`},
			[]string{"localhost/shop-web amd64 compose.yaml --build-arg=A=1 \"2\"\n$x 5% \\n --build-arg=B= --network=host", "start shop-web.container"},
		},
		"one context, and one image, for several services": {
			[]string{"compose.yaml", "services: {a: {build: app, image: app}, b: {build: app}, c: {image: app}, d: {image: d, network_mode: 'service:a'}}", "app/Dockerfile", "FROM a"},
			[]string{"localhost/shop-a amd64 Dockerfile", "start shop-a.container", "start shop-b.container", "start shop-c.container", "start shop-d.container"},
		},
		"an image that a registry has": {
			[]string{"compose.yaml", "services: {web: {build: app, image: acme/app}}", "app/Dockerfile", "FROM a"},
			[]string{"start shop-web.container"},
		},
		"Quadlet files": {
			[]string{
				"web.container", "[Unit]\nAfter=app-build.service\n[Container]\nImage=app.build", "job.container", "[Container]\nImage=localhost/app",
				"app.build", "[Build]\nImageTag=localhost/app\nFile=src/Containerfile\nSetWorkingDirectory=file\nPodmanArgs=--build-arg A=1\nLabel=a=b c=d",
				"src/Containerfile", "FROM a\nCOPY . .", "src/.containerignore", "*.pem", "src/a.pem", "",
			},
			[]string{"localhost/app amd64 .containerignore Containerfile --label=a=b --label=c=d --build-arg=A=1", "start job.container", "start web.container"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorkshop(t, func(w *workshop) {
				w.write(c.files...)
				w.expect(plain, c.want...)
				w.expect(plain)
				units, err := w.Client.Units(w.Context())
				if text := fmt.Sprint(units); err != nil || strings.Contains(text, ".build") || strings.Contains(text, "build.service") {
					t.Errorf("got the error %v, and the units %s", err, text)
				}
			})
		})
	}
}

func TestAnImageThatNoRegistryHasIsBuilt(t *testing.T) {
	inWorkshop(t, func(w *workshop) {
		w.write("compose.yaml", "services: {web: {build: app, image: acme/app}, job: {image: acme/app}}", "app/Dockerfile", "FROM a")
		w.Locked(func() { w.IsDown = true })
		plan, err := w.plan(plain)
		w.OK(err)
		w.Locked(func() { w.IsDown = false })
		w.OK(plan.Apply(w.Context(), w.Client, deploy.WaitOptions{}))
		w.write("app/a.src", "1")
		w.expect(plain, "localhost/shop-web amd64 Dockerfile a.src", "replace shop-job.container", "replace shop-web.container")
	})
}

func TestABaseFromAnotherServiceIsBuiltFirst(t *testing.T) {
	inWorkshop(t, func(w *workshop) {
		w.write("compose.yaml", "services: {web: {build: web}, base: {build: base, image: acme/base, profiles: [tools]}}",
			"web/Dockerfile", "FROM acme/base", "base/Dockerfile", "FROM a")
		for _, text := range []string{"1", "2"} {
			w.write("base/a.src", text)
			plan, err := w.plan(plain)
			w.OK(err)
			w.builds = nil
			w.OK(plan.Apply(w.Context(), w.Client, deploy.WaitOptions{}))
			const want = "localhost/shop-base amd64 Dockerfile a.src, localhost/shop-web amd64 Dockerfile --build-context=acme/base=container-image://"
			if got := strings.Join(w.builds, ", "); !strings.HasPrefix(got, want) || len(got) != len(want)+64 || len(plan.Changes) != 1 {
				t.Errorf("got %s and %v, want %sID", got, plan.Changes, want)
			}
		}
		w.expect(plain)
	})
}

func TestAMixedClusterBuildsForEachArchitectureThatAUnitNeeds(t *testing.T) {
	inWorkshop(t, func(w *workshop) {
		w.write("compose.yaml", "services: {a: {build: a}, b: {build: b, platform: linux/amd64}}", "a/Dockerfile", "FROM a", "b/Dockerfile", "FROM b")
		w.expect(plain, "localhost/shop-a amd64 Dockerfile", "localhost/shop-b amd64 Dockerfile", "start shop-a.container", "start shop-b.container")
		w.restart("arm64")
		w.expect(plain, "localhost/shop-a arm64 Dockerfile", "replace shop-a.container")
		if ids := w.stored("shop-a.container").Images()["localhost/shop-a"].IDs; len(ids) != 2 || ids["amd64"] == ids["arm64"] {
			t.Errorf("the unit has the IDs %v", ids)
		}
		w.restart("amd64")
		w.expect(plain)
		w.write("compose.yaml", "services: {c: {build: b, platform: linux/riscv64}}")
		if _, err := w.plan(plain); err == nil || !strings.Contains(err.Error(), "no machine with Podman meets its platform") {
			t.Errorf("got the error %v", err)
		}
	})
}

func TestInstancesGetTheImageOfTheirTemplate(t *testing.T) {
	inWorkshop(t, func(w *workshop) {
		w.write("web@.container", "[Container]\nImage=app.build", "app.build", "[Build]\nImageTag=localhost/app\nSetWorkingDirectory=./src", "src/Dockerfile", "FROM a")
		w.expect(plain, "localhost/app amd64 Dockerfile", "submit web@.container")
		scale := func(n int) {
			plan, err := deploy.NewScalePlan(w.Context(), w.Client, deploy.Scale{Template: "web", Instances: n})
			w.OK(err)
			w.OK(plan.Apply(w.Context(), w.Client, deploy.WaitOptions{}))
		}
		scale(1)
		w.expect(plain)
		w.write("src/a.src", "1")
		w.expect(plain, "localhost/app amd64 Dockerfile a.src", "replace web@1.container", "submit web@.container")
		scale(2)
		w.expect(plain)
		if first, second := w.stored("web@1.container"), w.stored("web@2.container"); first.Hash() != second.Hash() || len(second.Images()) != 1 {
			t.Errorf("got\n%s\nand\n%s", first, second)
		}

		t.Log("an undo gives the template the previous image")
		built := w.stored("web@.container").Images()
		w.write("src/a.src", "undone")
		w.expect(plain, "localhost/app amd64 Dockerfile a.src", "replace web@1.container", "replace web@2.container", "submit web@.container")
		w.OK(w.UndoRollouts("web@1.container", "web@2.container"))
		if got := w.stored("web@.container").Images(); !got.Has(built) {
			w.Errorf("got the images %v, want %v", got, built)
		}
	})
}

func TestAClusterThatCannotBuildOnceGetsTheContextInTheUnit(t *testing.T) {
	inWorkshop(t, func(w *workshop) {
		w.serve(nil)
		w.write("compose.yaml", "services: {web: {build: {context: app, args: [LICENSE=hunter2]}}}", "app/Dockerfile", "FROM alpine", "app/a.pem", "top secret",
			"app/.dockerignore", "*.pem\nbig", "app/big", strings.Repeat("x", 2<<20))
		plan, err := w.plan(plain)
		w.OK(err)
		if text := plan.Diff(plan.Changes[0]); strings.Contains(text, "hunter2") || !strings.Contains(text, "--build-arg=LICENSE=(hidden)") {
			t.Errorf("the diff is\n%s", text)
		}
		w.expect(plain, "start shop-web.container")
		f := w.stored("shop-web.container")
		if text := f.String(); strings.Contains(text, "top secret") || !strings.Contains(text, "FROM alpine") || !strings.Contains(text, "docker.io/library/alpine") {
			t.Errorf("the unit is\n%s", text)
		}
		w.write("app/large", strings.Repeat("x", 2<<20))
		if _, err := w.plan(plain); err == nil || !strings.Contains(err.Error(), "once all machines run this version") {
			t.Errorf("with a large context, got the error %v", err)
		}
		w.OK(os.Remove(w.dir + "/app/large"))

		t.Log("an earlier version has stored the ignored files, too")
		main, files := f.SplitFiles()
		files["app/a.pem"] = "top secret"
		f, err = main.WithFiles(files)
		w.OK(err)
		w.OK(w.Client.PutUnit(w.Context(), api.NewUnit("shop-web.container", f, record.Launched)))
		time.Sleep(time.Minute)
		w.expect(plain)
		w.serve(w)
		if warnings := w.expect(plain); !strings.Contains(warnings, "each machine still builds") {
			t.Errorf("got the warnings %s", warnings)
		}
		w.write("app/a.src", "1")
		w.expect(plain, "localhost/shop-web amd64 .dockerignore Dockerfile a.src --build-arg=LICENSE=hunter2", "replace shop-web.container")
	})
}

func TestABuildFileThatDependsOnItsMachineStaysInTheUnit(t *testing.T) {
	inWorkshop(t, func(w *workshop) {
		w.write("web.container", "[Container]\nImage=app.build", "app.build", "[Build]\nImageTag=localhost/app\nSetWorkingDirectory=unit\nSecret=id=a,src=/root/a",
			"Containerfile", "FROM a", ".containerignore", "*.pem\nContainerfile", "a.pem", "top secret")
		warnings := w.expect(plain, "start web.container")
		text := w.stored("web.container").String()
		if !strings.Contains(warnings, "app.build: line 4: Secret= depends on the machine") || strings.Contains(text, "top secret") || !strings.Contains(text, "FROM a") {
			t.Errorf("got the warnings %s, and the unit\n%s", warnings, text)
		}
	})
}

func TestABuildThatCannotWorkIsRefusedEarly(t *testing.T) {
	inWorkshop(t, func(w *workshop) {
		w.write("app/Dockerfile", "FROM shop-b", "b/Dockerfile", "FROM shop-a", "wide/Dockerfile", "F\x00R\x00", "bad/Dockerfile", "FROM a", "bad/.dockerignore", "a\n[z", "../other/Dockerfile", "FROM a")
		w.OK(os.Symlink("../other", w.dir+"/link"))
		for services, want := range map[string]string{
			"a: {build: 'https://example.com/app.git'}":     "line 1: service a: build: the context https://example.com/app.git is no folder",
			"a: {build: {context: app, dockerfile: Other}}": "app/Other does not exist",
			"a: {build: {context: app, ssh: [default]}}":    "docker save IMAGE | fleetctl image load",
			"a: {build: app}, b: {build: b}":                "the builds need each other as a base",
			"a: {build: wide}":                              "wide/Dockerfile: the file is not in UTF-8",
			"a: {build: bad}":                               "bad/.dockerignore: line 2",
			"a: {build: link}":                              "link is a link to ../other",
		} {
			w.write("compose.yaml", "services: {"+services+"}")
			if _, err := w.plan(plain); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s gives the error %v, want %q", services, err, want)
			}
		}
	})
}

func TestOnlyAnAdminBuilds(t *testing.T) {
	store := memory.New()
	defer store.Close()
	w := &workshop{World: &fakecluster.World{T: t, Registry: recordstore.New(store, recordstore.Config{})}}
	w.serve(w)
	for _, role := range []api.Role{api.RoleRead, api.RoleOperate} {
		request := httptest.NewRequest(http.MethodPost, "/fleet/v1/builds", strings.NewReader(`{"image": "a", "arch": "amd64"}`+"\n"))
		response := httptest.NewRecorder()
		w.server.ServeHTTP(response, request.WithContext(api.WithCaller(t.Context(), api.Caller{Name: "ann", Role: role})))
		if response.Code != http.StatusForbidden || w.builds != nil {
			t.Errorf("the role %s gets status %d, and has built %q", role, response.Code, w.builds)
		}
	}
}

func TestTheRecordOfABuildGoesWithItsImage(t *testing.T) {
	inWorkshop(t, func(w *workshop) {
		w.write("compose.yaml", "services: {web: {build: app}}", "app/Dockerfile", "FROM a")
		w.expect(plain, "localhost/shop-web amd64 Dockerfile", "start shop-web.container")
		w.OK(builds.AddSource(w.Context(), w.records, strings.Repeat("0", 64), "unused"))
		for _, id := range []string{"m1", "m2", "m3"} {
			w.Daemons[id]()
		}
		time.Sleep(25 * time.Hour)
		w.OK(builds.Collect(w.Context(), w.records, w.KeptOwnImages))
		dir, err := w.records.Get(w.Context(), "/_coreos.com/strake/builds", kv.GetOptions{})
		if n := len(dir.Node.Nodes); n != 1 || err != nil {
			t.Errorf("got %d records and the error %v, want 1", n, err)
		}
	})
}
