package deploy_test

import (
	"testing"
	"time"

	"github.com/strakeproject/strake/unit"
)

const withNewPath = "\n  db: {image: db:1, volumes: ['/srv/a:/a']}"

func TestANewPathIsRefusedWhileAMachineGivesNoAnswer(t *testing.T) {
	simulate(t, func(w *world) {
		w.locked(func() { w.inspection = &inspection{volumes: map[string][]string{"db:1": nil}, silent: "m3"} })
		w.want(w.up(withNewPath), `shop.quadlets: line \d+: /srv/a is not created, because m3 may have it \(timeout\): apply again when m3 is back, .*`)
		w.locked(func() { w.inspection.silent = "" })
		w.want(w.planned(withNewPath), `.*/srv/a exists on no machine, so it is created.* \[start shop-db.container\]`)
	})
}

func TestAServiceThatWaitsForItsPathHindersNoPlan(t *testing.T) {
	simulate(t, func(w *world) {
		w.locked(func() {
			w.paths["/srv/a"] = ""
			w.inspection = &inspection{volumes: map[string][]string{"db:1": nil}, found: map[string]unit.VolumePresence{"m2 /srv/a": {IsUnmounted: true}}}
		})
		w.want(w.up(withNewPath), ".*/srv/a does not exist.*")
		time.Sleep(time.Minute)
		w.locked(func() { w.inspection.silent = "m3" })
		w.want(w.planned(withNewPath), `\[.*/srv/a is not created.*\] \[.*\]`)
		w.locked(func() { w.inspection = &inspection{volumes: w.inspection.volumes} })
		w.want(w.planned(withNewPath), `.*/srv/a exists on no machine, so it is created.* \[replace shop-db.container\]`)
	})
}
