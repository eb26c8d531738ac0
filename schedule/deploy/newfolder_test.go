package deploy_test

import (
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/unit"
)

const withNewPath = "\n  db: {image: db:1, volumes: ['/srv/a:/a']}"

func TestANewPathIsRefusedWhileAMachineGivesNoAnswer(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Locked(func() {
			w.Inspection = &fakecluster.Inspection{Volumes: map[string][]string{"db:1": nil}, Silent: "m3"}
		})
		w.Want(w.Up(withNewPath), `shop.quadlets: line \d+: /srv/a is not created, because m3 may have it \(timeout\): apply again when m3 is back, .*`)
		w.Locked(func() { w.Inspection.Silent = "" })
		w.Want(planned(w, withNewPath), `.*/srv/a exists on no machine, so it is created.* \[start shop-db.container\]`)
	})
}

func TestAServiceThatWaitsForItsPathHindersNoPlan(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Locked(func() {
			w.Paths["/srv/a"] = ""
			w.Inspection = &fakecluster.Inspection{Volumes: map[string][]string{"db:1": nil}, Found: map[string]unit.VolumePresence{"m2 /srv/a": {IsUnmounted: true}}}
		})
		w.Want(w.Up(withNewPath), ".*/srv/a does not exist.*")
		time.Sleep(time.Minute)
		w.Locked(func() { w.Inspection.Silent = "m3" })
		w.Want(planned(w, withNewPath), `\[.*/srv/a is not created.*\] \[.*\]`)
		w.Locked(func() { w.Inspection = &fakecluster.Inspection{Volumes: w.Inspection.Volumes} })
		w.Want(planned(w, withNewPath), `.*/srv/a exists on no machine, so it is created.* \[replace shop-db.container\]`)
	})
}
