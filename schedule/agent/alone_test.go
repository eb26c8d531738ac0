package agent_test

import (
	"bytes"
	"encoding/base64"
	"os"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

func bootAlone(w *fakecluster.World, id string) {
	w.PowerOff(id)
	w.SetCut(id, true)
	w.PowerOn(id)
	time.Sleep(time.Minute)
}

func TestAMachineAloneRunsWhatNoOtherCanTake(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableDisks()
		secret := []byte("open sesame!")
		w.OK(w.Registry.SetSecret(w.Context(), "password", secret))
		w.Deploy(fakecluster.OnM1("free", "") + fakecluster.OnM1("all", "Global=true") + fakecluster.OnM1("id", "MachineID=m1\nSecrets=password") + fakecluster.OnM1("pin", "Pin=first") +
			fakecluster.OnM1("peer", "MachineOf=id.service") + fakecluster.OnM1("app", "[Unit]\nRequires=db.service") +
			"-- db.container --\n[Container]\nImage=db\nVolume=db:/data\n[X-Fleet]\nPrefer=hostname=m1\n")
		all := `\[all.service app.service db.container free.service id.service peer.service pin.service\]`
		w.Want(w.ActiveOn("m1"), all)
		before, err := os.Stat(w.Disk + "/m1")
		w.OK(err)

		starts := w.CountStarts()
		w.PowerOn("m1")
		time.Sleep(time.Minute)
		if now, _ := os.Stat(w.Disk + "/m1"); !now.ModTime().Equal(before.ModTime()) || starts != w.CountStarts() {
			t.Errorf("a restart of the daemon has written the file, or started units: %s", w.CountStarts())
		}
		if text, _ := os.ReadFile(w.Disk + "/m1"); bytes.Contains(text, secret) || bytes.Contains(text, base64.StdEncoding.AppendEncode(nil, secret)) {
			t.Error("the file has the secret in plain text")
		}

		w.SetCut("m1", true)
		w.PowerOn("m1")
		time.Sleep(time.Minute)
		w.Want(w.ActiveOn("m1"), all)

		bootAlone(w, "m1")
		w.Want(w.ActiveOn("m1"), `\[all.service app.service db.container id.service peer.service pin.service\]`)
		got, _ := os.ReadFile(w.RunDir("m1") + "/secrets/password")
		w.Want(string(got), string(secret))

		starts = w.CountStarts()
		w.OK(w.Client.DestroyUnit(w.Context(), "pin.service"))
		w.SetCut("m1", false)
		time.Sleep(time.Minute)
		w.Want(w.ActiveOn("m1"), `\[all.service app.service db.container id.service peer.service\]`)
		if got := w.CountStarts(); got != starts {
			t.Errorf("starts after the return of the quorum: got %s, want %s", got, starts)
		}
	})
}

func TestABootWithAQuorumIgnoresTheSavedUnits(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableDisks()
		w.Deploy(fakecluster.OnM1("id", "MachineID=m1"))
		w.PowerOff("m1")
		w.OK(w.Client.DestroyUnit(w.Context(), "id.service"))
		w.PowerOn("m1")
		time.Sleep(time.Minute)
		bootAlone(w, "m1")
		w.Want(w.CountStarts(), `map\[id.service:1\]`)
	})
}

func TestAConfirmedStopHoldsInABootAlone(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableDisks()
		w.Deploy(fakecluster.OnM1("pin", "Pin=first"))
		for _, id := range []string{"m1", "m2", "m3"} {
			w.StartDaemon(id, false)
		}
		w.OK(w.Registry.AddMove(w.Context(), record.Move{Units: []string{"pin.service"}, Cause: record.MoveDrain, From: "m1", To: "m2", Phase: record.MoveStopping}))
		time.Sleep(5 * time.Second)
		moves, err := w.Registry.Moves(w.Context())
		w.OK(err)
		w.Want(moves[0].Done, "true")
		bootAlone(w, "m1")
		w.Want(w.ActiveOn("m1"), `\[\]`)
	})
}

func TestAPowerOffHandsOverAfterTheStop(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) { // noteStart fails if the unit runs twice
		w.EnableDisks()
		w.Deploy(fakecluster.OnM1("web", "[X-Model]\nStopTime=30s") + fakecluster.OnM1("id", "MachineID=m1"))
		begin := time.Now()
		w.OK(w.Machines["m1"].Agent.PreparePowerOff(w.Context()))
		w.Want(time.Since(begin).Round(time.Second), "3[0-3]s")
		w.Want(w.Where("web.service"), "m[23]")
		bootAlone(w, "m1")
		w.Want(w.ActiveOn("m1"), `\[id.service\]`)
	})
}
