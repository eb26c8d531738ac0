package deploy_test

import (
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/unit/compose"
)

// readAndPrune is a deploy tool that states no name. It returns the warnings and the changes as lines.
func (w *world) readAndPrune(dir fs.FS) (string, error) {
	folder, err := deploy.Read(dir)
	w.ok(err)
	plan, err := deploy.NewPlan(w.Context(), w.client, folder, deploy.PlanOptions{Prune: true})
	if err != nil {
		return "", err
	}
	return w.carryOut(w.Context(), plan, nil)
}

func (w *world) wantPruned(dir fs.FS, want string) {
	w.Helper()
	out, err := w.readAndPrune(dir)
	w.ok(err)
	w.want(out, want)
}

func (w *world) onDisk(name, text string) string {
	dir := filepath.Join(w.TempDir(), name)
	w.ok(os.CopyFS(dir, files(text)))
	return dir
}

func asQuadlets(application, image string, services []string) (text string) {
	for _, s := range services {
		text += fmt.Sprintf("-- %s-%s.container --\n[Container]\nImage=%s\n", application, s, image)
	}
	return text
}

func asProject(w *world, application, image string, services ...string) fs.FS {
	text := "-- compose.yaml --\nname: " + application + "\nservices:\n"
	for _, s := range services {
		text += fmt.Sprintf("  %s: {image: %s}\n", s, image)
	}
	project, err := compose.Load(w.Context(), w.onDisk("checkout", text), compose.Options{})
	w.ok(err)
	return project.FS()
}

func TestAToolThatStatesNoNameKeepsOtherApplications(t *testing.T) {
	const spared = `(warning: \S+: not pruned[^\n]*\n)*`
	for kind, folder := range map[string]func(w *world, application, image string, services ...string) fs.FS{
		"compose": asProject,
		"disk": func(w *world, application, image string, services ...string) fs.FS {
			return os.DirFS(w.onDisk(application, asQuadlets(application, image, services)))
		},
		"memory": func(_ *world, application, image string, services ...string) fs.FS {
			return files(asQuadlets(application, image, services))
		},
	} {
		t.Run(kind, func(t *testing.T) {
			simulate(t, func(w *world) {
				w.wantPruned(folder(w, "shop", "v1", "db", "web"), "start shop-db.container\nstart shop-web.container\n")
				w.wantPruned(folder(w, "blog", "v1", "web"), spared+"start blog-web.container\n")
				w.wantPruned(folder(w, "shop", "v2", "web"), spared+"replace shop-web.container\ndestroy shop-db.container\n")

				out, err := w.apply(folder(w, "wiki", "v1", "web"), deploy.PlanOptions{Application: "wiki", Prune: true})
				w.ok(err)
				w.want(out, "start wiki-web.container\n")
			})
		})
		t.Run(kind+" with units that have no application", func(t *testing.T) {
			simulate(t, func(w *world) {
				for _, name := range []string{"shop", "blog"} {
					_, err := w.apply(folder(w, name, "v1", "db", "web"), deploy.PlanOptions{})
					w.ok(err)
				}
				starts := w.countStarts()
				w.wantPruned(folder(w, "shop", "v1", "db", "web"), `(warning: blog-\S+: not pruned[^\n]*\n){2}`)
				w.want(w.countStarts() == starts, "true")
				w.wantPruned(folder(w, "shop", "v1", "web"), spared+"destroy shop-db.container\n")
				w.wantPruned(folder(w, "blog", "v2", "db", "web"), spared+"replace blog-db.container\nreplace blog-web.container\n")
			})
		})
	}
}

//go:embed testdata/embedded/shop
var embeddedShop embed.FS

//go:embed testdata/embedded/blog
var embeddedBlog embed.FS

func TestEmbeddedFoldersAreApplications(t *testing.T) {
	simulate(t, func(w *world) {
		blog, err := fs.Sub(embeddedBlog, "testdata/embedded/blog")
		w.ok(err)
		w.wantPruned(embeddedShop, "start shop.service\n")
		w.wantPruned(blog, "start blog.service\n")
		w.wantPruned(embeddedShop, "")
		w.want(fmt.Sprint(deploy.Applications(w.Context(), w.client)), `map\[deploy.test/blog/blog.service:\S+ deploy.test/shop.service:\S+ <nil>`)
	})
}

func TestAGeneratedNameIsNotUsedTwice(t *testing.T) {
	simulate(t, func(w *world) {
		w.wantPruned(files(asQuadlets("x", "v1", []string{"a", "b"})), "start.*")
		w.wantPruned(files(asQuadlets("x", "v1", []string{"b"})), "destroy x-a.container\n")
		w.wantPruned(files(asQuadlets("x", "v1", []string{"a"})), "warning: x-b.container: not pruned.*\nstart x-a.container\n")
	})
}

func TestDirectoriesWithOneNameAndNoCommonUnitAreTwoApplications(t *testing.T) {
	simulate(t, func(w *world) {
		const spared = `(warning: \S+: not pruned[^\n]*\n)+`
		dir := func(application string, services ...string) fs.FS {
			return os.DirFS(w.onDisk("deploy", asQuadlets(application, "v1", services)))
		}
		w.wantPruned(dir("shop", "db", "web"), "start.*")
		w.wantPruned(dir("blog", "db", "web"), spared+"start blog-db.container\nstart blog-web.container\n")
		w.wantPruned(dir("blog", "web"), spared+"destroy blog-db.container\n")
		w.wantPruned(dir("shop", "web"), spared+"destroy shop-db.container\n")
		w.want(fmt.Sprint(deploy.Applications(w.Context(), w.client)), `map\[deploy:\[shop-web.container\] deploy/2:\[blog-web.container\]\] <nil>`)
	})
}

func TestAStatedNameKeepsAnotherProjectThatHasNoApplication(t *testing.T) {
	simulate(t, func(w *world) {
		for _, name := range []string{"shop", "blog"} {
			_, err := w.apply(asProject(w, name, "v1", "db", "web"), deploy.PlanOptions{})
			w.ok(err)
		}
		w.folderName = "blog"
		out, err := w.apply(asProject(w, "blog", "v1", "web"), deploy.PlanOptions{Application: "blog", Prune: true})
		w.ok(err)
		w.want(out, `(warning: shop-\S+: not pruned[^\n]*\n){2}destroy blog-db.container\n`)
	})
}

func TestPruneKeepsToItsApplication(t *testing.T) {
	simulate(t, func(w *world) {
		_, err := w.apply(asProject(w, "shop-staging", "v1", "web"), deploy.PlanOptions{})
		w.ok(err)
		w.deploy(asQuadlets("shop", "v1", []string{"tool"}))
		w.folderName = "blog"
		w.deploy(asQuadlets("blog", "v1", []string{"web"}))
		w.folderName = "shop"
		w.deploy(asQuadlets("shop", "v1", []string{"db", "web"}))
		out, err := w.apply(files(asQuadlets("shop", "v1", []string{"web"})), deploy.PlanOptions{Prune: true})
		w.ok(err)
		w.want(out, `(warning: shop-(staging-web|tool).container: not pruned, because it belongs to no application[^\n]*\n){2}destroy shop-db.container\n`)
	})
}

func TestASparedUnitGetsNoSecondWriter(t *testing.T) {
	simulate(t, func(w *world) {
		const database = ".container --\n[Container]\nImage=db\nVolume=rows:/rows"
		w.wantPruned(files("-- db"+database), "start db.container\n")
		_, err := w.readAndPrune(files("-- pg" + database))
		w.want(err, "pg.container: line 3: rows has the data .* db.container still writes it: if it is obsolete, destroy db.container first.*")
	})
}

func TestAPlanRefusesToSkipAComposeFileThatRuns(t *testing.T) {
	const side = "-- side.service --\n[Service]\nExecStart=/bin/side\n"
	for _, application := range []string{"shop", ""} {
		for _, file := range []string{"-- compose.yaml --", "-- .env --\nexport COMPOSE_FILE='stack.yml'"} {
			simulate(t, func(w *world) {
				_, err := w.apply(asProject(w, "shop", "v1", "web"), deploy.PlanOptions{Application: application})
				w.ok(err)
				dir := w.onDisk("shop", side+file)
				folder, err := deploy.ReadDir(dir)
				w.ok(err)
				_, errStated := deploy.NewPlan(w.Context(), w.client, folder, deploy.PlanOptions{Prune: true})
				_, errInferred := w.readAndPrune(os.DirFS(dir))
				if !errors.Is(errStated, deploy.ErrSkippedCompose) || !errors.Is(errInferred, deploy.ErrSkippedCompose) {
					w.Errorf("%q in %q: got %v and %v, want ErrSkippedCompose", file, application, errStated, errInferred)
				}
				renamed := w.onDisk("shop-v2", side+"-- compose.yaml --\nname: 'shop' # a comment")
				if _, err := w.readAndPrune(os.DirFS(renamed)); !errors.Is(err, deploy.ErrSkippedCompose) {
					w.Errorf("in %q: got %v for a renamed checkout, want ErrSkippedCompose", application, err)
				}
				w.wantPruned(os.DirFS(w.onDisk("blog", side+file)), `warning: \S+: skipped, because.*\nstart side.service\n`)
			})
		}
	}
}

func TestAFolderPrunesAWholeApplicationOnlyWithItsName(t *testing.T) {
	simulate(t, func(w *world) {
		w.folderName = "blog"
		w.deploy("-- wordpress.service --\n[Service]\nExecStart=/bin/php")
		ghost := files("-- ghost.service --\n[Service]\nExecStart=/bin/node")
		_, err := w.apply(ghost, deploy.PlanOptions{Prune: true})
		w.want(err, "the folder shares no unit with the application blog.*add --name blog.*")
		out, err := w.apply(ghost, deploy.PlanOptions{Prune: true, Application: "blog"})
		w.ok(err)
		w.want(out, "start ghost.service\ndestroy wordpress.service\n")
	})
}

func TestARenamedUnitIsToldOfItsDataWithAndWithoutPrune(t *testing.T) {
	const folder = "-- %s.container --\n[Container]\nImage=x\nContainerName=%[1]s\nVolume=./data:/data\n-- data/a --\na"
	// Without a given name, the new folder shares no unit with the old one, and may be another application.
	for _, application := range []string{"notes", ""} {
		for _, prune := range []bool{false, true} {
			t.Run(fmt.Sprintf("name=%s,prune=%v", application, prune), func(t *testing.T) {
				simulate(t, func(w *world) {
					w.folderName = "notes"
					apply := func(name string) string {
						dir := os.DirFS(w.onDisk("notes", fmt.Sprintf(folder, name)))
						out, err := w.apply(dir, deploy.PlanOptions{Application: application, Prune: prune, StartEmpty: true})
						w.ok(err)
						return out
					}
					apply("notes")
					w.want(apply("wiki"), `.*wiki.container: line 4: ./data starts with only .* add Data=./data:notes.container/data to .*`)
				})
			})
		}
	}
}
