package deploy_test

import (
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"testing"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/unit/compose"
)

// readAndPrune is a deploy tool that states no name. It returns the warnings and the changes as lines.
func readAndPrune(w *fakecluster.World, dir fs.FS) (string, error) {
	folder, err := deploy.Read(dir)
	w.OK(err)
	plan, err := deploy.NewPlan(w.Context(), w.Client, folder, deploy.PlanOptions{Prune: true})
	if err != nil {
		return "", err
	}
	return w.CarryOut(w.Context(), plan, nil)
}

func wantPruned(w *fakecluster.World, dir fs.FS, want string) {
	w.Helper()
	out, err := readAndPrune(w, dir)
	w.OK(err)
	w.Want(out, want)
}

func asQuadlets(application, image string, services []string) (text string) {
	for _, s := range services {
		text += fmt.Sprintf("-- %s-%s.container --\n[Container]\nImage=%s\n", application, s, image)
	}
	return text
}

func asProject(w *fakecluster.World, application, image string, services ...string) fs.FS {
	text := "-- compose.yaml --\nname: " + application + "\nservices:\n"
	for _, s := range services {
		text += fmt.Sprintf("  %s: {image: %s}\n", s, image)
	}
	project, err := compose.Load(w.Context(), w.OnDisk("checkout", text), compose.Options{})
	w.OK(err)
	return project.FS()
}

func TestAToolThatStatesNoNameKeepsOtherApplications(t *testing.T) {
	const spared = `(warning: \S+: not pruned[^\n]*\n)*`
	for kind, folder := range map[string]func(w *fakecluster.World, application, image string, services ...string) fs.FS{
		"compose": asProject,
		"disk": func(w *fakecluster.World, application, image string, services ...string) fs.FS {
			return os.DirFS(w.OnDisk(application, asQuadlets(application, image, services)))
		},
		"memory": func(_ *fakecluster.World, application, image string, services ...string) fs.FS {
			return fakecluster.Files(asQuadlets(application, image, services))
		},
	} {
		t.Run(kind, func(t *testing.T) {
			fakecluster.Run(t, func(w *fakecluster.World) {
				wantPruned(w, folder(w, "shop", "v1", "db", "web"), "start shop-db.container\nstart shop-web.container\n")
				wantPruned(w, folder(w, "blog", "v1", "web"), spared+"start blog-web.container\n")
				wantPruned(w, folder(w, "shop", "v2", "web"), spared+"replace shop-web.container\ndestroy shop-db.container\n")

				out, err := w.Apply(folder(w, "wiki", "v1", "web"), deploy.PlanOptions{Application: "wiki", Prune: true})
				w.OK(err)
				w.Want(out, "start wiki-web.container\n")
			})
		})
		t.Run(kind+" with units that have no application", func(t *testing.T) {
			fakecluster.Run(t, func(w *fakecluster.World) {
				for _, name := range []string{"shop", "blog"} {
					_, err := w.Apply(folder(w, name, "v1", "db", "web"), deploy.PlanOptions{})
					w.OK(err)
				}
				starts := w.CountStarts()
				wantPruned(w, folder(w, "shop", "v1", "db", "web"), `(warning: blog-\S+: not pruned[^\n]*\n){2}`)
				w.Want(w.CountStarts() == starts, "true")
				wantPruned(w, folder(w, "shop", "v1", "web"), spared+"destroy shop-db.container\n")
				wantPruned(w, folder(w, "blog", "v2", "db", "web"), spared+"replace blog-db.container\nreplace blog-web.container\n")
			})
		})
	}
}

//go:embed testdata/embedded/shop
var embeddedShop embed.FS

//go:embed testdata/embedded/blog
var embeddedBlog embed.FS

func TestEmbeddedFoldersAreApplications(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		blog, err := fs.Sub(embeddedBlog, "testdata/embedded/blog")
		w.OK(err)
		wantPruned(w, embeddedShop, "start shop.service\n")
		wantPruned(w, blog, "start blog.service\n")
		wantPruned(w, embeddedShop, "")
		w.Want(fmt.Sprint(deploy.Applications(w.Context(), w.Client)), `map\[deploy.test/blog/blog.service:\S+ deploy.test/shop.service:\S+ <nil>`)
	})
}

func TestAGeneratedNameIsNotUsedTwice(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		wantPruned(w, fakecluster.Files(asQuadlets("x", "v1", []string{"a", "b"})), "start.*")
		wantPruned(w, fakecluster.Files(asQuadlets("x", "v1", []string{"b"})), "destroy x-a.container\n")
		wantPruned(w, fakecluster.Files(asQuadlets("x", "v1", []string{"a"})), "warning: x-b.container: not pruned.*\nstart x-a.container\n")
	})
}

func TestDirectoriesWithOneNameAndNoCommonUnitAreTwoApplications(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		const spared = `(warning: \S+: not pruned[^\n]*\n)+`
		dir := func(application string, services ...string) fs.FS {
			return os.DirFS(w.OnDisk("deploy", asQuadlets(application, "v1", services)))
		}
		wantPruned(w, dir("shop", "db", "web"), "start.*")
		wantPruned(w, dir("blog", "db", "web"), spared+"start blog-db.container\nstart blog-web.container\n")
		wantPruned(w, dir("blog", "web"), spared+"destroy blog-db.container\n")
		wantPruned(w, dir("shop", "web"), spared+"destroy shop-db.container\n")
		w.Want(fmt.Sprint(deploy.Applications(w.Context(), w.Client)), `map\[deploy:\[shop-web.container\] deploy/2:\[blog-web.container\]\] <nil>`)
	})
}

func TestAStatedNameKeepsAnotherProjectThatHasNoApplication(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		for _, name := range []string{"shop", "blog"} {
			_, err := w.Apply(asProject(w, name, "v1", "db", "web"), deploy.PlanOptions{})
			w.OK(err)
		}
		w.FolderName = "blog"
		out, err := w.Apply(asProject(w, "blog", "v1", "web"), deploy.PlanOptions{Application: "blog", Prune: true})
		w.OK(err)
		w.Want(out, `(warning: shop-\S+: not pruned[^\n]*\n){2}destroy blog-db.container\n`)
	})
}

func TestPruneKeepsToItsApplication(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		_, err := w.Apply(asProject(w, "shop-staging", "v1", "web"), deploy.PlanOptions{})
		w.OK(err)
		w.Deploy(asQuadlets("shop", "v1", []string{"tool"}))
		w.FolderName = "blog"
		w.Deploy(asQuadlets("blog", "v1", []string{"web"}))
		w.FolderName = "shop"
		w.Deploy(asQuadlets("shop", "v1", []string{"db", "web"}))
		out, err := w.Apply(fakecluster.Files(asQuadlets("shop", "v1", []string{"web"})), deploy.PlanOptions{Prune: true})
		w.OK(err)
		w.Want(out, `(warning: shop-(staging-web|tool).container: not pruned, because it belongs to no application[^\n]*\n){2}destroy shop-db.container\n`)
	})
}

func TestASparedUnitGetsNoSecondWriter(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		const database = ".container --\n[Container]\nImage=db\nVolume=rows:/rows"
		wantPruned(w, fakecluster.Files("-- db"+database), "start db.container\n")
		_, err := readAndPrune(w, fakecluster.Files("-- pg"+database))
		w.Want(err, "pg.container: line 3: rows has the data .* db.container still writes it: if it is obsolete, destroy db.container first.*")
	})
}

func TestAPlanRefusesToSkipAComposeFileThatRuns(t *testing.T) {
	const side = "-- side.service --\n[Service]\nExecStart=/bin/side\n"
	for _, application := range []string{"shop", ""} {
		for _, file := range []string{"-- compose.yaml --", "-- .env --\nexport COMPOSE_FILE='stack.yml'"} {
			fakecluster.Run(t, func(w *fakecluster.World) {
				_, err := w.Apply(asProject(w, "shop", "v1", "web"), deploy.PlanOptions{Application: application})
				w.OK(err)
				dir := w.OnDisk("shop", side+file)
				folder, err := deploy.ReadDir(dir)
				w.OK(err)
				_, errStated := deploy.NewPlan(w.Context(), w.Client, folder, deploy.PlanOptions{Prune: true})
				_, errInferred := readAndPrune(w, os.DirFS(dir))
				if !errors.Is(errStated, deploy.ErrSkippedCompose) || !errors.Is(errInferred, deploy.ErrSkippedCompose) {
					w.Errorf("%q in %q: got %v and %v, want ErrSkippedCompose", file, application, errStated, errInferred)
				}
				renamed := w.OnDisk("shop-v2", side+"-- compose.yaml --\nname: 'shop' # a comment")
				if _, err := readAndPrune(w, os.DirFS(renamed)); !errors.Is(err, deploy.ErrSkippedCompose) {
					w.Errorf("in %q: got %v for a renamed checkout, want ErrSkippedCompose", application, err)
				}
				wantPruned(w, os.DirFS(w.OnDisk("blog", side+file)), `warning: \S+: skipped, because.*\nstart side.service\n`)
			})
		}
	}
}

func TestAFolderPrunesAWholeApplicationOnlyWithItsName(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.FolderName = "blog"
		w.Deploy("-- wordpress.service --\n[Service]\nExecStart=/bin/php")
		ghost := fakecluster.Files("-- ghost.service --\n[Service]\nExecStart=/bin/node")
		_, err := w.Apply(ghost, deploy.PlanOptions{Prune: true})
		w.Want(err, "the folder shares no unit with the application blog.*add --name blog.*")
		out, err := w.Apply(ghost, deploy.PlanOptions{Prune: true, Application: "blog"})
		w.OK(err)
		w.Want(out, "start ghost.service\ndestroy wordpress.service\n")
	})
}

func TestARenamedUnitIsToldOfItsDataWithAndWithoutPrune(t *testing.T) {
	const folder = "-- %s.container --\n[Container]\nImage=x\nContainerName=%[1]s\nVolume=./data:/data\n-- data/a --\na"
	// Without a given name, the new folder shares no unit with the old one, and may be another application.
	for _, application := range []string{"notes", ""} {
		for _, prune := range []bool{false, true} {
			t.Run(fmt.Sprintf("name=%s,prune=%v", application, prune), func(t *testing.T) {
				fakecluster.Run(t, func(w *fakecluster.World) {
					w.FolderName = "notes"
					apply := func(name string) string {
						dir := os.DirFS(w.OnDisk("notes", fmt.Sprintf(folder, name)))
						out, err := w.Apply(dir, deploy.PlanOptions{Application: application, Prune: prune, StartEmpty: true})
						w.OK(err)
						return out
					}
					apply("notes")
					w.Want(apply("wiki"), `.*wiki.container: line 4: ./data starts with only .* add Data=./data:notes.container/data to .*`)
				})
			})
		}
	}
}
