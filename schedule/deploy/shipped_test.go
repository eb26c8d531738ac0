package deploy_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/deploy/appdir"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
)

// shippers have a unit that ships the given files into ./data.
var shippers = map[string]func(w *fakecluster.World, shipped string) deploy.Folder{
	"app.container": func(w *fakecluster.World, shipped string) deploy.Folder {
		folder, err := deploy.Read(fakecluster.Files("-- app.container --\n[Container]\nImage=db\nVolume=./data:/data\n" + shipped))
		w.OK(err)
		return folder
	},
	"shop-app.container": func(w *fakecluster.World, shipped string) deploy.Folder {
		project := "-- compose.yaml --\nservices:\n  app: {image: 'db:1', restart: always, volumes: ['./data:/data']}\n"
		dir, err := appdir.Read(w.Context(), w.OnDisk("shop", project+shipped), appdir.Options{})
		w.OK(err)
		return dir.Folder
	},
}

// writeOver lets each machine answer that a container has written a file that a folder ships.
func writeOver(w *fakecluster.World, folder deploy.Folder, name, file string) {
	stored, err := w.Registry.Unit(w.Context(), name)
	w.OK(err)
	found := fakecluster.Presences{}
	for _, u := range folder.Units {
		question := quadlet.ShippedFiles(u.Unit, stored.Profile.Volumes[0])[file]
		found[stored.Machine+" "+question] = unit.VolumePresence{HasConflict: question != ""}
	}
	w.HaveFiles(found, "")
}

func TestAnOverwriteIsForOneDeploy(t *testing.T) {
	for name, read := range shippers {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.Log(name)
			apply := func(shipped string, o deploy.PlanOptions) (summary string, overwrites bool) {
				plan, err := deploy.NewPlan(w.Context(), w.Client, read(w, shipped), o)
				if err != nil {
					return fmt.Sprint(unit.FileErrors(err)), false
				}
				w.OK(plan.Apply(w.Context(), w.Client, deploy.WaitOptions{}))
				stored, err := w.Registry.Unit(w.Context(), name)
				w.OK(err)
				return fmt.Sprint(plan.Warnings, plan.Changes), stored.File.Overwrites()
			}
			const first, laptop, later = "-- data/a --\n1", "-- data/a --\n1\n-- data/db --\nlaptop", "-- data/a --\n2\n-- data/db --\nlaptop"
			w.HaveFiles(nil, "")
			apply(first, deploy.PlanOptions{})
			writeOver(w, read(w, laptop), name, "db")
			for i, step := range []struct {
				shipped        string
				options        deploy.PlanOptions
				want           string
				wantOverwrites bool
			}{
				{laptop, deploy.PlanOptions{}, "[data/db: a container has made or changed this file on m1: take your file out", false},
				{laptop, deploy.PlanOptions{Overwrite: true}, "/.kept] [replace " + name + "]", true},
				{laptop, deploy.PlanOptions{}, "] []", true},
				{laptop, deploy.PlanOptions{Overwrite: true}, "] []", true},
				{later, deploy.PlanOptions{}, "] [replace " + name + "]", false},
			} {
				got, overwrites := apply(step.shipped, step.options)
				if !strings.Contains(got, step.want) || overwrites != step.wantOverwrites {
					t.Errorf("step %d: got %s, overwrites %t, want %s, %t", i, got, overwrites, step.want, step.wantOverwrites)
				}
				if overwrites {
					w.HaveFiles(nil, "")
				}
			}
		})
	}
}
